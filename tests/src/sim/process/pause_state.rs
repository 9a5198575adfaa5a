//! What a process remembers while its replica does not serve, and what keeps it from serving again.

use std::collections::BTreeSet;

use bts_core::ids::ReplicaId;
use bts_core::reconfiguration::{ChangeReply, Input, PauseWitness};
use bts_core::replica::RemainingTtls;

use super::host::Host;
use crate::sim::environment::timing::Timing;

/// What a process remembers while its replica does not serve.
#[derive(Debug)]
pub(crate) struct Paused {
    pub(crate) witness: PauseWitness,
    pub(crate) ttls: RemainingTtls,
}

/// Inputs that reconfigurers do not get.
#[derive(Debug, Default)]
pub struct Hindrances {
    /// No stopped replica hears the ballots of another one, so no stop ends.
    pub hides_ballots: bool,
    /// These get nothing, and so never stop.
    pub deaf: BTreeSet<ReplicaId>,
    /// These give commit votes, but learn of no decision.
    pub uninformed: BTreeSet<ReplicaId>,
    /// These get no part of any file.
    pub starved: BTreeSet<ReplicaId>,
}

impl Paused {
    pub(crate) fn at_start(host: &Host, timing: &Timing, run: u64, now_us: u64) -> Self {
        Self {
            witness: PauseWitness::new(&host.reconfigurer, run, timing.local(now_us)),
            ttls: RemainingTtls::default(),
        }
    }
}

impl Hindrances {
    /// Returns what is left of an input for this process.
    pub(crate) fn pass(&self, to: ReplicaId, mut input: Input) -> Option<Input> {
        let is_uninformed = self.uninformed.contains(&to);
        let is_lost = match &mut input {
            Input::Reply(_, ChangeReply::Stopped(Some(status))) => {
                status.ballots.commit.take_if(|_| is_uninformed);
                self.hides_ballots
            }
            Input::Reply(_, ChangeReply::Ended(_)) => is_uninformed,
            Input::Reply(_, ChangeReply::Part { .. }) => self.starved.contains(&to),
            _ => false,
        };
        let is_foreign = matches!(input, Input::Request(..) | Input::Reply(..));
        let is_deaf = is_foreign && self.deaf.contains(&to);
        (!is_lost && !is_deaf).then_some(input)
    }
}
