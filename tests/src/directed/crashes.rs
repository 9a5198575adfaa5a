//! Clients that crash in the middle of an operation.

use super::Schedule;
use crate::sim::cluster::{Cluster, out, swap, take, template, tuple};

pub(super) const ALL: &[Schedule] = schedules![a1_b2_clients_may_die_after_any_message];

/// Maximum number of messages before a client crashes. None of its operations needs more.
const MESSAGES: usize = 40;

/// A client crashes after each possible number of messages. Its operation has taken effect
/// completely or not at all, and no other client waits for it.
fn a1_b2_clients_may_die_after_any_message() {
    for operation in 0..3 {
        for delivered in 0..MESSAGES {
            let mut c = Cluster::new(4, 1, &[3]);
            let [one, dying] = c.clients();
            c.out(one, tuple("old 1"));
            c.silence_after(dying, delivered);
            let op = match operation {
                0 => out(tuple("old 2")),
                1 => take(template("old *"), false),
                _ => swap(template("old *"), false, tuple("new 1")),
            };
            c.start(dying, op);
            c.run_ms(40);
            c.crash_client(dying);
            for words in ["old *", "new *", "old *", "new *"] {
                c.rdp(one, template(words));
                c.inp(one, template(words));
            }
            c.check_history();
        }
    }
}
