//! Takes whose decisions reach the client late or never.
#![cfg(target_os = "linux")]

use std::fs;
use std::path::PathBuf;

use bts_cluster::{Cluster, in_memory};
use bts_core::message::ReplyBody;
use bts_core::replica::{Input, Outgoing, Outputs, Replica};
use bts_core::time::Time;
use bts_replica::StateMachine;

use crate::shell_tasks::step;
use crate::site::Site;

/// A replica that tells clients nothing about their take requests while the directory `gate`
/// exists. It creates a file there when it withholds an answer.
struct Reticent {
    replica: Replica,
    gate: PathBuf,
}

impl StateMachine for Reticent {
    fn handle(&mut self, now: Time, input: Input, out: &mut Outputs) {
        self.replica.handle(now, input, out);
        out.send.retain(|outgoing| {
            let is_about_take = matches!(outgoing, Outgoing::Client(_, reply)
                if matches!(reply.body, ReplyBody::Voted | ReplyBody::Won | ReplyBody::Removed { .. }));
            !is_about_take || fs::write(self.gate.join("withheld"), "").is_err()
        });
    }

    fn deadline(&self) -> Option<(Time, &'static str)> {
        self.replica.deadline()
    }

    fn stream_next(&self, peer: bts_core::ids::ReplicaId) -> u64 {
        self.replica.stream_next(peer)
    }

    fn replica(&self) -> Option<&Replica> {
        Some(&self.replica)
    }
}

#[test]
fn undecided_take_waits_or_saves_its_tuple() {
    let mut site = Site::create(in_memory(4, &["alice", "bob"]));
    let gate = site.file("gate");
    let started = Cluster::open_with(site.path(), 4, move |_, replica| {
        let gate = gate.clone();
        Box::new(Reticent { replica, gate })
    });
    site.threads = Some(started.expect("settings"));
    // The hasty take waits five seconds for its decision, which outlasts the patient one's timeout.
    let script = r#"printf '[timeouts]\noperation_ms = 4000\n' >> ../bob.toml; seq 20000 > large
        bts out '("patient", 1)' '("hasty", 2)'; bts out '("large")' '("stopped")' --file large; bts out '("swapped", 3)'; mkdir ../gate
        take() { bts take "$@" > printed 2> log & w=$!; t=$1; eventually '[ $(bts count "$t") = 0 ]'; kill $w; eventually 'grep bts-taken log'; }
        bob take '("patient", _)' > patient & patient=$!; eventually 'test -e ../gate/withheld'
        take '("hasty", _)'; hasty=$w; code grep hasty log; mv log first
        take '("large", _)' --field 1; kill $w; code wait $w; take '("stopped", _)'; code wait $hasty
        bts swap '("swapped", _)' '("new")' 2>/dev/null & swap=$!; eventually 'bts rdp "(\"new\")"'; kill $swap; code wait $swap
        mv ../gate .; wait $patient; cat patient; code wait $w; bts count '("stopped", _)'
        cd ../state/bts/taken; stat -c %a * | uniq; cmp *.field "$OLDPWD/large"; sort *.tuples"#;
    let printed = r#"code 1
code 130
code 130
code 130
("patient", 1)
code 130
1
600
("hasty", 2)
("large", x"")
("swapped", 3)
"#;
    step(&site, script, printed);
}
