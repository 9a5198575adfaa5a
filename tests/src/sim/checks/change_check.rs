//! Checks the changes of the configuration for violations of these invariants:
//!
//! * Correct replicas stop only for an approved full change or a wished checkpoint, and a restart
//!   does not undo that.
//! * No stop is both given up and completed, and faulty replicas alone cannot make the others give
//!   up.
//! * Correct replicas fetch no snapshot that exceeds their stores, and discard none of a correct
//!   replica.
//! * An initial state has every acknowledged entry that was not taken, and none that was removed or
//!   is forbidden.
//! * An initial state keeps nothing old that no present or recent version needs.
//! * Correct replicas give one prepare vote per ballot, and none against a value that may have been
//!   decided.
//! * `f+1` correct replicas can supply the decided state.
//! * All processes accept the same transition for each configuration, and its change was approved
//!
//! * A write needs a quorum of one configuration, and only excluded clients get the refusal
//!   `Excluded`.

use std::collections::BTreeSet;
use std::sync::Arc;

use bts_core::client::Outcome;
use bts_core::codec;
use bts_core::configuration::Configuration;
use bts_core::content::{EntryPayload, TakeRequest};
use bts_core::crypto::sign::SignedBytes;
use bts_core::generation::Generation;
use bts_core::ids::{Lsn, PublicKey, ReplicaId, VersionId};
use bts_core::message::Refused;
use bts_core::reconfiguration::{ChangeReply, Resumption, Snapshot, SnapshotHeader, Transition};
use bts_core::replica::Record;
use bts_core::verified::Verifier;
use bts_test_signing::archives::{MemoryFiles, Merged};

use crate::kit::node::Node;
use crate::sim::world::World;

impl World {
    /// Checks that a replica stops only if operators have approved a change of this configuration.
    pub(crate) fn check_stop(&mut self, id: ReplicaId, ending: &Configuration) {
        let check = &self.changes.check;
        let mut approved = check.approved.iter();
        let is_approved =
            approved.any(|change| change.after == ending.terms() && !change.is_light(ending));
        if !is_approved
            && !check
                .checkpoint_wishes
                .contains(&ending.initial_generation())
        {
            self.violation(format!("{id} stops without an approved full change"));
        }
    }

    /// Checks that a restart does not undo the stop of a replica.
    pub(crate) fn check_restart(&mut self, id: ReplicaId) {
        let serves = self.configuration_of(Node::Replica(id));
        let stop = self.node(id).host.reconfigurer.stop();
        if serves.is_some_and(|configuration| {
            self.changes
                .check
                .has_stopped(id, (configuration.generation().number, stop))
        }) {
            self.violation(format!("{id} serves again after it has stopped"));
        }
    }

    /// Checks what a correct reconfigurer has stored and discarded.
    pub(crate) fn check_host(&mut self, id: ReplicaId) {
        let host = &self.replicas[&id].host;
        if host.liar.is_some() {
            return;
        }
        let discarded = &host.reconfigurer.report().discarded;
        let mut correct = self
            .replicas
            .values()
            .filter(|node| node.correct && node.host.liar.is_none());
        if correct.any(|node| discarded.contains(&node.host.key)) {
            self.violation(format!("{id} discards the snapshot of a correct replica"));
        } else if host.archives.bytes() > self.setup.store_bytes {
            self.violation(format!("the archives of {id} exceed its store"));
        } else if !discarded.is_empty() {
            self.observer.coverage.mark("snapshot discarded");
        }
    }

    /// Checks a resumption that a process accepts.
    pub(crate) fn check_resumption(&mut self, id: ReplicaId, resumption: &Resumption) {
        let generation = self
            .node(id)
            .host
            .reconfigurer
            .configuration()
            .generation()
            .number;
        let (check, stop) = (&mut self.changes.check, (generation, resumption.stop));
        check.given_up.insert(stop);
        if check.completed.contains(&stop) {
            self.violation(format!("{id} gives up a stop that was completed"));
        } else if !check.hard.contains(&generation) {
            self.violation(format!("{id} gives up without a reason"));
        }
        self.observer.coverage.mark("stop given up");
    }

    /// Checks the reply of a correct reconfigurer.
    pub(crate) fn check_reply(
        &mut self,
        id: ReplicaId,
        current: &Configuration,
        reply: &ChangeReply,
    ) {
        let ChangeReply::Stopped(Some(status)) = reply else {
            return;
        };
        if status.starts > 3 {
            self.changes.check.hard.insert(current.generation().number);
        }
        let agreements = &mut self.changes.check.agreements;
        let stop = status
            .wishes
            .after
            .as_ref()
            .map_or(0, |after| after.stop + 1);
        let agreement = agreements
            .entry((current.generation().number, stop))
            .or_default();
        let has_stopped = status.starts > 0;
        let snapshot = has_stopped.then(|| agreement.snapshots.insert(id, status.snapshot.clone()));
        let earlier = snapshot.flatten();
        let checked = if earlier.is_none_or(|earlier| earlier == status.snapshot) {
            agreement.on_ballots(id, &status.ballots, current.size())
        } else {
            Err("announces two snapshots")
        };
        if let Err(why) = checked {
            self.violation(format!("the stopped replica {id} {why}"));
        }
        if let Some((_, Some(_))) = status.ballots.promise {
            self.observer.coverage.mark("successor prepared earlier");
        }
    }

    /// Checks the outcome of an operation against the configuration of its client.
    pub(crate) fn check_outcome(&mut self, client: usize, outcome: &Outcome) {
        let node = &self.clients[client];
        let own = &node.configuration;
        let is_right = match outcome {
            _ if own.genesis().is_none() => true,
            _ if !own.policy().admits(&node.identity.key) => {
                *outcome == Outcome::Refused(Refused::Excluded)
            }
            Outcome::Refused(Refused::Excluded) => false,
            Outcome::Refused(Refused::TooOld) => own.generation().number >= 2,
            Outcome::Written(id, _) => self.may_hold(own, id) >= own.size().quorum(),
            _ => true,
        };
        if !is_right {
            let number = own.number();
            self.violation(format!(
                "c{client} gets {outcome:?} in configuration {number}"
            ));
        }
    }

    /// Checks a transition that a process accepts. If no process has accepted it before, the next
    /// configuration becomes [`World::configuration`].
    pub(crate) fn check_transition(&mut self, by: Node, transition: &Transition) {
        if self.has_too_many_faults {
            return;
        }
        let (check, change) = (&mut self.changes.check, transition.change());
        let successor = transition.successor.clone();
        let stop = (transition.generation.saturating_sub(1), transition.stop);
        check.completed.insert(stop);
        let checked = match check.decided.insert(transition.generation, successor) {
            _ if check.given_up.contains(&stop) => {
                Err("completes a stop that was given up".to_owned())
            }
            Some(earlier) if earlier == transition.successor => Ok(()),
            Some(_) => Err("differs from that of another process".to_owned()),
            None if change.is_none_or(|change| check.approved.contains(change)) => {
                self.end_configuration(transition)
            }
            None => Err("was not approved".to_owned()),
        };
        if let Err(why) = checked {
            let number = transition.generation;
            self.violation(format!("the transition of {by} to {number} {why}"));
        }
    }

    fn end_configuration(&mut self, transition: &Transition) -> Result<(), String> {
        let next = transition
            .configuration(&self.configuration)
            .map_err(|why| why.to_string())?;
        transition
            .verify(&self.configuration)
            .map_err(|why| why.to_string())?;
        if self.changes.hardship.is_some() {
            self.changes.check.hard.insert(transition.generation);
        }
        let Some(genesis) = transition.successor.genesis else {
            return self.end_lightly(transition, next);
        };
        let floor = (next.generation().key_floor, self.now_us());
        self.contents.floors.push(floor);
        let ending = std::mem::replace(&mut self.configuration, Arc::new(next));
        let state = genesis.state;
        let hosts = self.replicas.iter().map(|(id, node)| (*id, &node.host));
        let hosts = hosts.filter(|(_, host)| host.liar.is_none());
        let mut holders = hosts.filter(|(_, host)| host.archives.has_archive(state));
        let (holder, host) = (holders.nth(ending.size().faults()))
            .ok_or("names a state that too few correct replicas have")?;
        let records = numbered(host.archives.initial_records(&self.configuration));
        let known = self.observer.decided().count();
        // A take request may win in the merge, and be forgotten at once.
        let unforgotten = self
            .merged(&ending, transition)
            .ok_or("names snapshots that cannot be merged")?;
        self.note_contents(holder, &unforgotten);
        self.observer.on_records(self.moment, holder, &unforgotten);
        let (next, check) = (&self.configuration, &self.changes.check);
        let rivals = check
            .approved
            .iter()
            .filter(|change| change.after == ending.terms());
        let is_new = |key| ending.replica_of(key).is_none();
        let mut liars = self
            .replicas
            .values()
            .filter(|node| node.host.liar.is_some());
        let headers = &transition.successor.snapshots;
        let has_lie = liars.any(|liar| headers.iter().any(|header| header.signer == liar.host.key));
        let marks = [
            ("snapshot of a faulty replica merged", has_lie),
            ("configuration changed", transition.change().is_some()),
            ("checkpoint made", transition.change().is_none()),
            (
                "key forgotten",
                next.generation().key_floor > ending.generation().key_floor,
            ),
            (
                "recovered by a merge",
                self.observer.decided().count() > known,
            ),
            ("replica added", next.keys().iter().any(is_new)),
            ("f changed", next.size().faults() != ending.size().faults()),
            ("two changes compete", rivals.count() > 1),
        ];
        for (mark, _) in marks.into_iter().filter(|(_, is_met)| *is_met) {
            self.observer.coverage.mark(mark);
        }
        check_forgotten(self.configuration.generation(), &records)?;
        self.check_entries(&records)
    }

    fn end_lightly(&mut self, transition: &Transition, next: Configuration) -> Result<(), String> {
        let ending = std::mem::replace(&mut self.configuration, Arc::new(next));
        if transition.change().is_none() {
            self.begin_backup();
            return Ok(());
        }
        self.observer.coverage.mark("light change");
        // Simulated light changes only add clients, or demote operators.
        let (next, mut expected) = (&self.configuration, ending.policy().clone());
        expected.clients.extend(&next.policy().clients);
        expected.operators = &expected.operators & &next.policy().operators;
        if (next.keys(), next.size(), next.policy()) == (ending.keys(), ending.size(), &expected) {
            Ok(())
        } else {
            Err("keeps the state, although its change is not light".into())
        }
    }

    /// Returns the records of the merge behind a transition, before anything is forgotten.
    fn merged(
        &self,
        ending: &Arc<Configuration>,
        transition: &Transition,
    ) -> Option<Vec<(Lsn, Record)>> {
        let files = MemoryFiles::default();
        for node in self.replicas.values() {
            (files.0.borrow_mut()).extend(node.host.archives.0.borrow().clone());
        }
        let name = |header: &SignedBytes| {
            let SnapshotHeader { manifest, .. } = codec::decode_payload(&header.payload).ok()?;
            Some((ending.replica_of(&header.signer)?, manifest))
        };
        let named: Option<Vec<_>> = transition.successor.snapshots.iter().map(name).collect();
        let verifier = Verifier::new(Arc::clone(ending));
        let snapshots = Snapshot::read_all(&verifier, &named?, &files).ok()?;
        let merged = Merged::of(
            &verifier,
            &snapshots.iter().collect::<Vec<_>>(),
            &[],
            &files,
        )
        .ok()?;
        Some(numbered(merged.unforgotten(ending).records))
    }

    /// Returns how many replicas of a configuration may have acknowledged an entry.
    fn may_hold(&self, within: &Configuration, id: &VersionId) -> usize {
        let is_taken = self.observer.decided_on(id).is_some();
        let may_hold = |member: &&ReplicaId| {
            let node = &self.replicas[member];
            let mut log = node
                .disk
                .durable()
                .iter()
                .filter_map(|(_, record)| entry_in(record));
            let holds = node.host.newest_store == within.initial_generation()
                && log.any(|entry| entry.1 == *id);
            holds
                || is_taken
                || !node.correct
                || node.lost
                || node.host.newest_store > within.initial_generation()
        };
        self.members(within).iter().filter(may_hold).count()
    }

    fn check_entries(&self, state: &[(Lsn, Record)]) -> Result<(), String> {
        let mut present = BTreeSet::new();
        for (writer, id) in state.iter().filter_map(|(_, record)| entry_in(record)) {
            if self.observer.decided_on(&id).is_some() {
                return Err(format!("revives {id}"));
            }
            // Simulated changes add only clients that never write, so the first policy suffices for
            // this check.
            if !self.first.policy().may_insert(&writer, id.space()) {
                return Err(format!("adds {id}, which the policy forbids"));
            }
            present.insert(id);
        }
        let sent = self.observer.sent_entries().iter().map(|entry| &entry.id);
        let mut missing = sent.filter(|id| !present.contains(id) && self.is_acknowledged(id));
        let lost = missing.find(|id| self.observer.decided_on(id).is_none());
        lost.map_or(Ok(()), |id| Err(format!("loses {id}")))
    }
}

/// Checks that an initial state has no needless decision of an old take request, and no needless
/// tombstone of an old tuple.
fn check_forgotten(generation: Generation, state: &[(Lsn, Record)]) -> Result<(), String> {
    let take_in = |(_, record): &(Lsn, Record)| match record {
        Record::Decided(decision) => {
            codec::decode_payload::<TakeRequest>(&decision.take.payload).ok()
        }
        _ => None,
    };
    let takes: Vec<_> = state.iter().filter_map(take_in).collect();
    for take in takes
        .iter()
        .filter(|take| generation.is_old(take.generation))
    {
        if take.replacement.is_none() || takes.iter().any(|other| other.id == take.id.next()) {
            return Err(format!("keeps the old decision about {}", take.id));
        }
    }
    for (_, record) in state {
        let Record::Collected(session, ranges) = record else {
            continue;
        };
        let is_swapped = |seq| {
            takes
                .iter()
                .any(|take| (take.id.origin(), take.id.seq().0) == (&session.creator, seq))
        };
        if ranges
            .iter()
            .any(|(first, _)| *first < generation.first_recent_seq().0 && !is_swapped(*first))
        {
            return Err(format!("keeps old tombstones of {session:?}"));
        }
    }
    Ok(())
}

fn numbered(records: Vec<Record>) -> Vec<(Lsn, Record)> {
    (1..).map(Lsn).zip(records).collect()
}

/// Returns the author and the id of the entry in a record.
pub(crate) fn entry_in(record: &Record) -> Option<(PublicKey, VersionId)> {
    let Record::Entry(signed, _) = record else {
        return None;
    };
    let EntryPayload { id, .. } = codec::decode_payload(&signed.payload).ok()?;
    Some((signed.signer, id))
}
