//! Ends of sessions. Replicas give no more first votes to an ended session. Only a client with the same key can end a
//! session, and a correct client does not end that of another running process.

use bts_core::client::{Op, Outcome};
use bts_core::ids::Session;
use bts_core::message::{ClientBody, PeerMessage, Refused};
use bts_core::time::Span;

use super::Schedule;
use super::attackers::{MaliciousClient, cluster_with_liar, send_as_faulty};
use crate::kit::node::{Node, replica};
use crate::sim::cluster::{Cluster, take, template, tuple};
use crate::sim::setup::{Setup, public};

pub(super) const ALL: &[Schedule] = schedules![
    f1_living_sibling,
    f3_end_of_another,
    f5_goes_on_after_its_end
];

fn cluster() -> Cluster {
    let mut setup = Setup::fault_free(4, 1);
    setup.limits.session_lingers = Span::from_micros(0);
    Cluster::of(setup, &[])
}

/// Two replicas lose their connections to a process. Another process with the same key then ends all sessions of crashed
/// processes. The session of the first process must survive.
fn f1_living_sibling() {
    let mut c = cluster();
    let [living, writer] = c.clients();
    let sibling = c.sibling(living);
    c.out(writer, tuple("job 1"));
    // The replicas keep the decision that this client won as long as the replacement is present.
    let swapped = c.swapp(living, template("job *"), tuple("doing 1"));
    assert!(swapped.is_some());
    for number in [0, 1] {
        c.cut(Node::Client(living), replica(number));
        c.world.reset((Node::Client(living), replica(number)));
    }
    c.run_ms(100);
    let end = c.start(sibling, Op::End { own: false });
    assert_eq!(c.finish(end), Outcome::Ended);
    c.heal();
    c.run_ms(100);
    let found = c.inp(living, template("doing *"));
    assert!(found.is_some(), "a running session was ended");
    c.check_history();
}

/// A malicious client signs the end of another key's session. The client sends it to all replicas, and a faulty replica relays it.
fn f3_end_of_another() {
    let mut c = cluster_with_liar(&[]);
    let victim = c.client();
    c.out(victim, tuple("job 1"));
    let [mut malicious] = MaliciousClient::join(&mut c);
    let of = public(&c.world.setup.client_key(victim));
    let end = malicious.forge.end(of, Session(victim as u64 + 1));
    send_as_faulty(&mut c, &[0, 1, 2], &PeerMessage::EndSession(end.clone()));
    malicious.ask(&mut c, &[0, 1, 2, 3], &ClientBody::EndSession(end));
    c.run_ms(50);
    assert!(c.inp(victim, template("job *")).is_some());
    c.check_history();
}

/// A process ends its session, and then tries to take an entry.
fn f5_goes_on_after_its_end() {
    let mut c = cluster();
    let [client, writer] = c.clients();
    c.out(writer, tuple("job 1"));
    let end = c.start(client, Op::End { own: true });
    assert_eq!(c.finish(end), Outcome::Ended);
    c.run_ms(100);
    let after = c.start(client, take(template("job *"), false));
    let refused = Outcome::Refused(Refused::SessionEnded);
    assert_eq!(c.finish(after), refused, "nobody votes for it any more");
    assert!(c.inp(writer, template("job *")).is_some());
    c.check_history();
}
