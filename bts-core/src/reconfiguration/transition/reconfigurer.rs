//! The state machine that moves a replica from one configuration to the next.
//!
//! ```text
//! Serving --full wishes--> Stopping --snapshot--> Stopped --resumption or light transition--> Serving
//!
//! any phase --full transition--> Fetching --initial state--> Serving     if the replica is in the next configuration
//!                                Standby                                 otherwise
//!
//! start with a cluster file that skips transitions --> Verifying --> Fetching or Standby
//! ```
//!
//! A *wish* is a replica's signed vote to stop. A replica joins the agreement when it has stopped.
//! After light wishes it joins earlier, and keeps serving.

use std::collections::BTreeMap;
use std::sync::Arc;

use ed25519_dalek::SigningKey;

use super::agreement::Agreement;
use super::ancestry::{Ancestry, Verdict};
use super::approvals::{Approvals, Count};
use super::attempt::{MergeAttempt, Outcomes};
use super::dissent::{Abstention, Dissent, is_inconclusive};
use super::effects::{
    Action, ChangeReply, ChangeRequest, Condition, Input, Obstacle, Outputs, StopReport,
    StoppedStatus, Wish, Wishes,
};
use super::light::LightValues;
use super::source::{REPEAT_AFTER, Source};
use super::start::{LogState, Preparation, Start, StartError, Stored};
use super::wishes::NextStop;
use crate::codec;
use crate::configuration::{Configuration, ConfigurationId};
use crate::consensus::certificate::QuorumCertificate;
use crate::crypto::sign::{SignedBytes, Signer};
use crate::hash::{Digest, FileId};
use crate::ids::{DiskId, PublicKey, ReplicaId};
use crate::message::PauseCause;
use crate::peer_wals::WalView;
use crate::reconfiguration::change::{
    InvalidChange, Resumption, SignedChange, StopOutcome, Transition, Transitions,
};
use crate::reconfiguration::state::archive::{Fetch, keep_only};
use crate::reconfiguration::state::exchange::Snapshots;
use crate::reconfiguration::state::files::{FileName, FileOp, Files, PART_BYTES_MAX};
use crate::reconfiguration::state::snapshot::sign_snapshot;
use crate::time::{Span, Time};
use crate::verified::Verifier;

/// Pause between a reply and the next request. It is short, because clients wait until the change
/// is complete.
const POLL_PAUSE: Span = Span::from_millis(20);
/// Crash-loop limit: a replica gives up a stop during which it starts more often than this. The
/// merge may be the cause of the crashes, and each start renews the budget.
const STARTS_MAX: u8 = 3;
/// A replica that is catching up delays its wish at most this long, so that nobody can prevent a
/// change by slowing it down.
const CATCH_UP_MAX: Span = Span::from_millis(60_000);

/// Moves one replica through the configurations of its cluster.
#[derive(Debug)]
pub struct Reconfigurer {
    key: SigningKey,
    /// The verifier for the current configuration.
    verifier: Verifier,
    transitions: Transitions,
    approvals: Approvals,
    phase: Phase,
    sources: BTreeMap<PublicKey, Source>,
    stop: NextStop,
    /// The replica's part in the agreement of the current stop, once it has joined.
    part: Option<Box<Part>>,
    /// Whether an operator has asked to end the current generation for a backup.
    is_backup_requested: bool,
    /// The header of the snapshot for the last backup, and the configuration that began with that
    /// backup. Survives light changes.
    saved: Option<(ConfigurationId, SignedBytes)>,
    condition: Condition,
    /// Since when the replica has had a reason to stop.
    wants_stop_since: Option<Time>,
    report: StopReport,
    /// The id of the disk, if it was prepared for a repair.
    prepared_disk: Option<DiskId>,
    wals: Option<WalView>,
    dissent: Option<Dissent>,
    /// The configuration at the start, until it is stored. `None` if the stored configuration
    /// implies it.
    unstored: Option<Arc<Configuration>>,
}

#[derive(Debug)]
enum Phase {
    /// The replica runs.
    Serving,
    /// The reconfigurer waits until the driver has stopped the replica.
    Stopping,
    /// The replica computes the next initial state, and agrees on it.
    Stopped(Box<MergeAttempt>),
    /// The replica fetches the transitions between its data and its cluster file.
    Verifying(Ancestry),
    /// The replica fetches the initial state.
    Fetching(Fetch),
    /// The replica abstains, or does not belong to the configuration. A non-member still serves
    /// transitions and files.
    Standby,
}

#[derive(Debug)]
struct Part {
    status: StoppedStatus,
    /// The status that is on disk. Peers see only this status.
    stored: Option<StoppedStatus>,
    agreement: Agreement,
}

impl Reconfigurer {
    /// Starts in the newest configuration that is known: `given`, or the one after the last stored
    /// transition. Fails if the stored data does not fit this configuration (R-9.18).
    pub fn new(
        key: SigningKey,
        given: Arc<Configuration>,
        stored: Stored,
        files: &dyn Files,
    ) -> Result<Self, StartError> {
        let me = PublicKey(key.verifying_key().to_bytes());
        let Start {
            current,
            previous,
            behind,
        } = stored.check(me, &given, files)?;
        let mut machine = Self {
            key,
            verifier: Verifier::new(Arc::clone(&given)),
            transitions: Transitions::default(),
            approvals: Approvals::default(),
            phase: Phase::Standby,
            sources: BTreeMap::new(),
            stop: NextStop::new(&given, None),
            part: None,
            is_backup_requested: false,
            saved: None,
            report: StopReport::default(),
            condition: Condition::default(),
            wants_stop_since: None,
            prepared_disk: None,
            wals: None,
            dissent: None,
            unstored: None,
        };
        match &stored.log {
            LogState::Prepared(Preparation::Repair(disk)) => machine.prepared_disk = Some(*disk),
            LogState::Begun(log) => machine.wals = log.view(),
            LogState::Prepared(_) | LogState::Missing => {}
        }
        for transition in &stored.transitions {
            machine.transitions.add(transition.clone());
        }
        machine.enter(Arc::clone(&current), &previous);
        if let Some(dissent) = stored.dissent {
            machine.abstain(dissent);
            return Ok(machine);
        }
        if let Some(reached) = behind {
            machine.phase = Phase::Verifying(Ancestry::new(reached));
            machine.poll_only(current.keys().iter().filter(|key| **key != me));
            return Ok(machine);
        }
        machine.unstored = Some(current).filter(|current| !stored.implies(current));
        // The log of generation 0 begins empty.
        let has_log = stored.newest_store() == machine.configuration().initial_generation();
        // The stored resumption and status may belong to an earlier generation or stop.
        let after = stored
            .resumption
            .filter(|resumption| resumption.verify(machine.configuration()).is_ok());
        machine.stop = NextStop::new(machine.configuration(), after);
        if let Some(change) = stored
            .status
            .as_ref()
            .and_then(|status| status.wishes.change.clone())
        {
            let _ = machine.count_approvals(machine.public_key(), change);
        }
        if machine.me().is_some() && has_log {
            machine.serve();
        }
        if let Some(status) = stored.status {
            machine.stop.add(status.wishes.signed.clone());
            if machine.stop.is_wished(Wish::Full) || machine.stop.is_wished(Wish::Light) {
                machine.join_agreement(status);
            }
        }
        Ok(machine)
    }

    pub fn configuration(&self) -> &Arc<Configuration> {
        self.verifier.configuration()
    }

    /// Returns whether the driver should run the replica.
    pub fn is_serving(&self) -> bool {
        matches!(self.phase, Phase::Serving)
    }

    /// Returns whether the reconfigurer has asked the driver to stop the replica, and waits for the
    /// snapshot.
    pub fn is_stopping(&self) -> bool {
        matches!(self.phase, Phase::Stopping)
    }

    /// Returns why the replica does not serve, if it belongs to the configuration.
    pub fn pause_cause(&self) -> Option<PauseCause> {
        let is_change = match self.phase {
            Phase::Serving | Phase::Verifying(_) | Phase::Standby => return None,
            Phase::Stopping | Phase::Stopped(_) => self.approvals.approved.is_some(),
            Phase::Fetching(_) => {
                let ended = self.configuration().generation().number.saturating_sub(1);
                let last = self.transitions.after(ended);
                last.is_none_or(|last| last.change().is_some())
            }
        };
        Some(if is_change {
            PauseCause::Change
        } else {
            PauseCause::Checkpoint
        })
    }

    /// Returns the initial generation whose pause the replica may attest. After this replica's
    /// commit vote, the replicas of the successor may start without its knowledge (R-8.20).
    pub(in crate::reconfiguration) fn attested_generation(&self) -> Option<u64> {
        let commit = self
            .part
            .as_ref()
            .and_then(|part| part.agreement.own.commit.as_ref());
        let may_have_ended = commit.is_some_and(|(.., outcome)| match outcome {
            StopOutcome::Successor(successor) => !successor.is_light(),
            StopOutcome::Resume => false,
        });
        let takes_part = !matches!(self.phase, Phase::Verifying(_) | Phase::Standby);
        (takes_part && !may_have_ended).then(|| self.configuration().initial_generation())
    }

    /// Returns whether the replica has a write-ahead log of the current initial state.
    pub(in crate::reconfiguration) fn has_log(&self) -> bool {
        matches!(
            self.phase,
            Phase::Serving | Phase::Stopping | Phase::Stopped(_)
        )
    }

    pub fn transitions(&self) -> &Transitions {
        &self.transitions
    }

    pub fn report(&self) -> &StopReport {
        &self.report
    }

    /// Returns why the replica takes no part, if operators must act.
    pub fn abstention(&self) -> Option<Abstention> {
        let dissent = self.dissent.clone().map(Abstention::Dissents);
        dissent.or(self.unrepaired_disk().map(Abstention::AwaitsRepair))
    }

    /// Notes what the supervisor knows about the logs. The driver passes the latest view before
    /// each input.
    pub fn observe(&mut self, wals: WalView) {
        self.wals = Some(wals);
    }

    /// Returns the number of the current or next stop within the generation.
    pub fn stop(&self) -> u64 {
        self.stop.number
    }

    /// Handles an input, and adds its effects to `out`.
    pub fn handle(&mut self, now: Time, input: Input, files: &dyn Files, out: &mut Outputs) {
        out.files.extend(self.unstored.take().as_deref().map(store));
        self.check_peers(out);
        match input {
            Input::Request(from, request) => {
                let answer = self.on_request(now, from, request, files, out);
                self.update_wish(now);
                return out.actions.push(answer);
            }
            _ if self.dissent.is_some() => return,
            Input::Reply(from, reply) if matches!(self.phase, Phase::Verifying(_)) => {
                self.verify_ancestry(now, from, reply, out)
            }
            Input::Reply(from, reply) => self.on_reply(now, from, reply, files, out),
            Input::Stopped {
                snapshot,
                store_bytes,
            } => self.on_stopped(snapshot, store_bytes, files, out),
            Input::Saved(snapshot) => self.on_saved(snapshot, files, out),
            Input::Condition(condition) => self.condition = condition,
            Input::Tick => {}
        }
        // A merge writes its files at once. A pending deletion, which was planned without these
        // files, would delete them.
        if !out.files.iter().any(|op| matches!(op, FileOp::KeepOnly(_))) {
            self.agree(now, files, out);
        }
        self.start_if_fetched(files, out);
        self.update_wish(now);
        self.poll(now, out);
    }

    /// Returns when the reconfigurer wants an [`Input::Tick`].
    pub fn deadline(&self) -> Option<Time> {
        self.sources.values().map(|source| source.due).min()
    }

    /// Dissents if too many peers have shown logs with missing records (R-9.19).
    fn check_peers(&mut self, out: &mut Outputs) {
        let wals = self.current_wals().filter(|_| self.dissent.is_none());
        if let Some(dissent) =
            wals.and_then(|wals| Dissent::after_handshakes(wals, self.configuration()))
        {
            self.begin_dissent(dissent, out);
        }
    }

    fn begin_dissent(&mut self, dissent: Dissent, out: &mut Outputs) {
        out.files
            .push(FileOp::Write(FileName::Dissent, codec::encode(&dissent)));
        out.actions.push(Action::Halt);
        self.abstain(dissent);
    }

    fn abstain(&mut self, dissent: Dissent) {
        self.dissent = Some(dissent);
        self.phase = Phase::Standby;
        self.part = None;
        self.sources.clear();
    }

    /// Returns the view of the logs, unless their generation has ended.
    fn current_wals(&self) -> Option<&WalView> {
        let generation = self.configuration().initial_generation();
        self.wals
            .as_ref()
            .filter(|wals| wals.generation == generation)
    }

    /// Returns the id of a disk that no change has named yet. The replica may have voted in any
    /// generation before that change.
    fn unrepaired_disk(&self) -> Option<DiskId> {
        let mut changes = self.transitions.iter().filter_map(Transition::change);
        self.prepared_disk
            .filter(|disk| !changes.any(|change| change.repairs.contains(disk)))
    }

    fn on_request(
        &mut self,
        now: Time,
        from: PublicKey,
        request: ChangeRequest,
        files: &dyn Files,
        out: &mut Outputs,
    ) -> Action {
        if let Some(abstention) = self.abstention() {
            return Action::Reply(ChangeReply::Abstains(abstention));
        }
        let current = self.configuration().id();
        let is_peer = self.configuration().replica_of(&from).is_some();
        let is_operator = self.configuration().policy().operators.contains(&from);
        Action::Reply(match request {
            _ if self.is_serving() && self.condition.has_lost_records => ChangeReply::Refused(
                "the replica lost records, so it cannot take part in a change".into(),
            ),
            ChangeRequest::Approve(..) | ChangeRequest::Approval(..) if !is_operator => {
                ChangeReply::Refused(InvalidChange::NotAnOperator(from).to_string())
            }
            ChangeRequest::Approve(of, change) if of == current => self.on_approve(from, *change),
            ChangeRequest::Approval(of, operator) if of == current => {
                ChangeReply::Approval(self.approvals.of(&operator).cloned().map(Box::new))
            }
            ChangeRequest::Wish(of, wishes) if of == current && is_peer => {
                self.on_wishes(now, from, *wishes, files, out)
            }
            ChangeRequest::Wish(of, _) => match self.transitions.next_after(of.generation) {
                Some(transition) => ChangeReply::Ended(Box::new(transition.clone())),
                None if of.generation < current.generation => {
                    ChangeReply::Refused("the transition of that generation is unknown".into())
                }
                None => self.status(of, is_peer),
            },
            ChangeRequest::Status(of)
            | ChangeRequest::Approve(of, _)
            | ChangeRequest::Approval(of, _) => self.status(of, is_peer),
            ChangeRequest::Fetch {
                file,
                offset,
                length,
            } if is_peer || is_operator => {
                let length = length.min(PART_BYTES_MAX);
                return Action::ReplyPart {
                    file,
                    offset,
                    length,
                };
            }
            ChangeRequest::Padding(length) if is_peer => ChangeReply::Part {
                file: Digest([0; 32]),
                offset: 0,
                bytes: vec![0; length.min(PART_BYTES_MAX) as usize],
            },
            ChangeRequest::Padding(_) | ChangeRequest::Estimate => ChangeReply::Refused(
                "the replica measures its links only for operators, and while it serves".into(),
            ),
            ChangeRequest::Backup(of) if is_operator => {
                self.is_backup_requested |= of == current;
                self.status(of, is_peer)
            }
            ChangeRequest::Snapshot(of) if is_operator => match &self.saved {
                Some((began, header)) if of == *began => ChangeReply::Snapshot(header.clone()),
                _ => self.status(of, is_peer),
            },
            ChangeRequest::Fetch { .. } | ChangeRequest::Backup(_) | ChangeRequest::Snapshot(_) => {
                ChangeReply::Refused(
                    "only operators may make a backup or download a snapshot".into(),
                )
            }
        })
    }

    fn serving(&self, approvals: u16) -> ChangeReply {
        let has_capacity = !self.condition.lacks_capacity;
        ChangeReply::Serving {
            approvals,
            has_capacity,
        }
    }

    fn status(&self, configuration: ConfigurationId, is_peer: bool) -> ChangeReply {
        if let Some(transition) = self.transitions.after(configuration.generation) {
            return ChangeReply::Ended(Box::new(transition.clone()));
        }
        if configuration != self.configuration().id() {
            return ChangeReply::Waiting;
        }
        if is_peer && let Some(stored) = self.part.as_ref().and_then(|part| part.stored.clone()) {
            return ChangeReply::Stopped(Some(Box::new(stored)));
        }
        match &self.phase {
            Phase::Serving => self.serving(0),
            Phase::Stopping | Phase::Stopped(_) => ChangeReply::Stopped(None),
            Phase::Verifying(_) | Phase::Fetching(_) | Phase::Standby => ChangeReply::Waiting,
        }
    }

    fn on_approve(&mut self, from: PublicKey, change: SignedChange) -> ChangeReply {
        match self.count_approvals(from, change) {
            Err(invalid) => ChangeReply::Refused(invalid.to_string()),
            Ok(_) if !self.is_serving() => self.status(self.configuration().id(), false),
            Ok(Count::TooFew(given)) => self.serving(given as u16),
            Ok(_) if !self.approvals.has_full_change() => ChangeReply::Approved(None),
            Ok(_) if self.condition.lacks_capacity => {
                ChangeReply::Approved(Some(Obstacle::DiskFull))
            }
            Ok(_) if self.waits_for_files() => ChangeReply::Approved(Some(Obstacle::CopyingFiles)),
            Ok(_) if self.report.given_up.is_some() => ChangeReply::Approved(self.report.given_up),
            Ok(_) if self.condition.is_catching_up => {
                ChangeReply::Approved(Some(Obstacle::CatchingUp))
            }
            Ok(_) => ChangeReply::Approved(None),
        }
    }

    /// A new change resets the backoff between attempts, because the change may be the repair.
    fn count_approvals(
        &mut self,
        from: PublicKey,
        change: SignedChange,
    ) -> Result<Count, InvalidChange> {
        let count = self.approvals.count(&self.verifier, from, change)?;
        if let Count::New = count {
            self.stop.not_before = Time::ZERO;
        }
        Ok(count)
    }

    /// Counts the wishes that a peer shows, and obeys them when there are enough (R-9.1, R-9.16).
    fn on_wishes(
        &mut self,
        now: Time,
        from: PublicKey,
        wishes: Wishes,
        files: &dyn Files,
        out: &mut Outputs,
    ) -> ChangeReply {
        let resumed = wishes.after.as_ref().map(|after| after.stop);
        if let Some(resumption) = wishes.after {
            self.on_resumption(now, resumption, files, out);
        }
        if let Some(change) = wishes.change {
            // Only a faulty replica shows an invalid change.
            let _ = self.count_approvals(from, change);
        }
        if let Some(later) = self
            .stop
            .after
            .as_ref()
            .filter(|after| Some(after.stop) > resumed)
        {
            return ChangeReply::Resumed(later.clone());
        }
        if self.is_serving() {
            self.stop.add(wishes.signed);
            self.obey_wishes(out);
        }
        self.status(self.configuration().id(), true)
    }

    fn obey_wishes(&mut self, out: &mut Outputs) {
        if self.stop.is_wished(Wish::Full) {
            self.phase = Phase::Stopping;
            self.sources.clear();
            out.actions.push(Action::Stop);
        } else if self.part.is_none() && self.stop.is_wished(Wish::Light) {
            self.join_agreement(self.new_status(None, 0));
        }
    }

    /// Returns whether the approved change could cut the replicas off from the last holders of a
    /// file (R-8.16).
    fn waits_for_files(&self) -> bool {
        let has_other_replicas = |approved: &SignedChange| {
            let next = approved.change.replicas.iter().map(|replica| &replica.key);
            !next.eq(self.configuration().keys())
        };
        self.condition.is_copying_files && self.approvals.approved.iter().any(has_other_replicas)
    }

    /// A serving replica polls all replicas while it has a wish.
    fn update_wish(&mut self, now: Time) {
        let Some(me) = self.me().filter(|_| self.is_serving()) else {
            return;
        };
        let condition = self.condition;
        let wants_light = self.approvals.light.is_some() || self.is_backup_requested;
        let wants_stop = (self.approvals.has_full_change() || condition.wants_checkpoint)
            && !condition.lacks_capacity
            && !self.waits_for_files()
            && now >= self.stop.not_before;
        let since = self.wants_stop_since.unwrap_or(now);
        self.wants_stop_since = wants_stop.then_some(since);
        let is_ready = !condition.is_catching_up || now >= since + CATCH_UP_MAX;
        let wants_full = wants_stop && (is_ready || self.stop.has_wish(Wish::Full, me));
        let is_able = condition.allows_stop && !condition.has_lost_records;
        if !is_able || !(wants_light || wants_full) {
            if self.part.is_none() {
                self.sources.clear();
            }
            return;
        }
        if wants_light {
            self.stop.wish(Wish::Light, me, &self.key);
        }
        if wants_full {
            self.stop.wish(Wish::Full, me, &self.key);
        }
        if self.sources.is_empty() {
            let current = Arc::clone(self.configuration());
            self.poll_only(current.keys().iter());
        }
    }

    fn on_stopped(
        &mut self,
        snapshot: Option<FileId>,
        store_bytes: u64,
        files: &dyn Files,
        out: &mut Outputs,
    ) {
        if let Phase::Stopping = self.phase {
            // Deletes the snapshot of a backup, to free disk space for the snapshots of the peers.
            if self.saved.take().is_some() {
                self.keep_state_and(snapshot, files, out);
            }
            self.join_agreement(self.new_status(snapshot, store_bytes));
        }
    }

    /// Returns the status with which the replica joins the agreement. The status keeps the votes
    /// that the replica cast while it served.
    fn new_status(&self, snapshot: Option<FileId>, store_bytes: u64) -> StoppedStatus {
        let signer = self.stop.signer(&self.key);
        let wal = self.current_wals().map(|wals| wals.own.clone());
        let ballots = self.part.as_ref().map(|part| part.agreement.own.clone());
        StoppedStatus {
            wishes: self.stop.shown(self.approvals.approved.clone()),
            snapshot: snapshot.map(|snapshot| sign_snapshot(&signer, snapshot, wal)),
            store_bytes,
            starts: 0,
            ballots: ballots.unwrap_or_default(),
            discarded: Vec::new(),
        }
    }

    /// Offers the snapshot of a backup to operators, and deletes the snapshot of the previous
    /// backup (R-9.12).
    fn on_saved(&mut self, snapshot: Option<FileId>, files: &dyn Files, out: &mut Outputs) {
        let context = *self.configuration().for_backup().signing_context();
        let signer = Signer::new(self.key.clone(), context);
        let began = self.configuration().id();
        self.saved = snapshot.map(|manifest| (began, sign_snapshot(&signer, manifest, None)));
        self.keep_state_and(snapshot, files, out);
    }

    /// Deletes all archives except these and the initial state, which peers may still fetch.
    fn keep_state_and(
        &self,
        others: impl IntoIterator<Item = FileId>,
        files: &dyn Files,
        out: &mut Outputs,
    ) {
        let state = self.configuration().genesis().map(|genesis| genesis.state);
        let kept = others
            .into_iter()
            .chain(state)
            .filter(|file| files.has(*file));
        out.files.extend(keep_only(kept, files));
    }

    /// Moves on to the next stop, and lets a stopped replica serve again (R-9.14). Ignores old and
    /// invalid resumptions.
    fn on_resumption(
        &mut self,
        now: Time,
        resumption: Resumption,
        files: &dyn Files,
        out: &mut Outputs,
    ) {
        if self.is_stopping()
            || resumption.stop < self.stop.number
            || resumption.verify(self.configuration()).is_err()
        {
            return;
        }
        let stored = FileOp::Write(FileName::Resumption, codec::encode(&resumption));
        self.stop = NextStop::new(self.configuration(), Some(resumption));
        let part = self.part.take();
        if let (Phase::Stopped(attempt), Some(part)) = (&self.phase, part) {
            let obstacle = attempt.obstacle();
            // On slow links, the next attempt continues with the fetched chunks.
            let fetched = attempt
                .snapshots
                .admitted()
                .filter(|_| obstacle == Obstacle::OutOfTime);
            self.keep_state_and(fetched, files, out);
            out.actions.push(Action::Resume);
            if part.status.wishes.change == self.approvals.approved {
                self.stop.back_off(now, attempt.took(now));
            }
            self.report.given_up = Some(obstacle);
            self.serve();
        } else if self.is_serving() {
            self.stop.back_off(now, Span::default());
            self.sources.clear();
        }
        out.files.push(stored);
    }

    /// Enters the configuration of the cluster file once its ancestry is settled (R-9.20).
    fn verify_ancestry(
        &mut self,
        now: Time,
        from: PublicKey,
        reply: ChangeReply,
        out: &mut Outputs,
    ) {
        let own = (self.public_key(), self.wals.as_ref());
        let target = Arc::clone(self.configuration());
        let Phase::Verifying(ancestry) = &mut self.phase else {
            return;
        };
        let generation = ancestry.generation();
        match ancestry.on_reply(now, (from, reply), own, &target) {
            None if ancestry.generation() == generation => return,
            None => return self.ask_next(now, from, None),
            Some(Verdict::Dissent(dissent)) => return self.begin_dissent(dissent, out),
            Some(Verdict::Proven) => {}
            Some(Verdict::Unproven) => out.files.push(FileOp::KeepCopy),
        }
        out.files.push(store(&target));
        self.enter(target, &[]);
    }

    fn on_reply(
        &mut self,
        now: Time,
        from: PublicKey,
        reply: ChangeReply,
        files: &dyn Files,
        out: &mut Outputs,
    ) {
        let is_refusal = matches!(reply, ChangeReply::Refused(_) | ChangeReply::Abstains(_));
        match reply {
            ChangeReply::Part {
                file,
                offset,
                bytes,
            } => return self.on_part(now, from, (file, offset), &bytes, files, out),
            ChangeReply::Resumed(resumption) => self.on_resumption(now, resumption, files, out),
            ChangeReply::Ended(transition) => {
                if self.on_transition(*transition, files, out) {
                    return;
                }
            }
            // The sender is faulty, and polling it would only cost time.
            ChangeReply::Stopped(Some(status)) if !status.has_legal_size() => {
                _ = self.sources.remove(&from)
            }
            ChangeReply::Stopped(Some(status)) => {
                let sender = self.configuration().replica_of(&from);
                if let Phase::Stopped(attempt) = &mut self.phase {
                    for header in status.snapshot.iter().chain(&status.discarded) {
                        attempt.snapshots.announce(header);
                    }
                }
                if let (Some(part), Some(sender)) = (&mut self.part, sender) {
                    part.agreement.on_ballots(sender, status.ballots);
                }
            }
            ChangeReply::Stopped(None)
            | ChangeReply::Serving { .. }
            | ChangeReply::Waiting
            | ChangeReply::Approved(_)
            | ChangeReply::Snapshot(_)
            | ChangeReply::Approval(_)
            | ChangeReply::Abstains(_)
            | ChangeReply::Estimate { .. }
            | ChangeReply::Refused(_) => {}
        }
        let Some(source) = self.sources.get_mut(&from) else {
            return;
        };
        source.on_status(now);
        let begun = source.file().filter(|file| !files.has(*file));
        let file = begun.or_else(|| self.file_to_fetch(from, files));
        self.ask_next(now, from, file.filter(|_| !is_refusal));
    }

    /// Plans the next request to a source: for this file at once, or for its status after a pause.
    fn ask_next(&mut self, now: Time, from: PublicKey, file: Option<FileId>) {
        let pause = match self.phase {
            Phase::Serving | Phase::Standby if self.part.is_none() => REPEAT_AFTER,
            _ => POLL_PAUSE,
        };
        if let Some(source) = self.sources.get_mut(&from) {
            source.plan(now, file, pause);
        }
    }

    /// Returns the file to fetch from a source.
    fn file_to_fetch(&mut self, from: PublicKey, files: &dyn Files) -> Option<FileId> {
        let underway: Vec<_> = self.sources.values().filter_map(Source::file).collect();
        let sender = self.configuration().replica_of(&from);
        match &mut self.phase {
            Phase::Fetching(state) => {
                state.update(files);
                state.next(files, &underway)
            }
            Phase::Stopped(attempt) => {
                let proposed = self.part.as_ref()?.agreement.proposed_by(sender?);
                attempt.file_to_fetch(sender?, proposed, files, &underway)
            }
            Phase::Serving | Phase::Stopping | Phase::Verifying(_) | Phase::Standby => None,
        }
    }

    fn on_part(
        &mut self,
        now: Time,
        from: PublicKey,
        position: (Digest, u64),
        part: &[u8],
        files: &dyn Files,
        out: &mut Outputs,
    ) {
        let source = self.sources.get_mut(&from);
        let Some((file, bytes)) = source.and_then(|source| source.on_part(now, position, part))
        else {
            return;
        };
        files.write(file, &bytes);
        if files.has(file) {
            let next = self.file_to_fetch(from, files);
            return self.ask_next(now, from, next);
        }
        match &mut self.phase {
            Phase::Stopped(attempt) => attempt.give_up(Obstacle::DiskFull),
            // Deletes the snapshots, to free disk space for the decided state.
            Phase::Fetching(state) => {
                let kept = state.manifest.as_ref().map(|_| state.archive);
                out.files.extend(keep_only(kept, files));
            }
            Phase::Serving | Phase::Stopping | Phase::Verifying(_) | Phase::Standby => {}
        }
    }

    /// Starts the replica once it has the initial state, and deletes all other archives (R-9.6).
    fn start_if_fetched(&mut self, files: &dyn Files, out: &mut Outputs) {
        if let Phase::Fetching(state) = &mut self.phase {
            state.update(files);
            if state.is_complete() {
                out.files.extend(keep_only([state.archive], files));
                out.files.push(store(self.configuration()));
                out.actions.push(Action::Start);
                self.serve();
            }
        }
    }

    /// Moves on to the next configuration (R-9.5). Returns false if the transition is invalid, if
    /// it does not end the current configuration, or if the replica cannot trust it.
    fn on_transition(
        &mut self,
        transition: Transition,
        files: &dyn Files,
        out: &mut Outputs,
    ) -> bool {
        // The driver has yet to answer `Action::Stop`. The sender shows the transition again.
        if let Phase::Stopping = self.phase {
            return false;
        }
        let Ok(next) = transition.verify(self.configuration()).map(Arc::new) else {
            return false;
        };
        let doubt = |wals| {
            Dissent::from_transition(&transition, self.public_key(), wals, self.configuration())
        };
        if let Some(dissent) = self.current_wals().and_then(doubt) {
            self.begin_dissent(dissent, out);
            return false;
        }
        // Only the transition that has ended the log shows whether the cluster still has its
        // records (R-9.19).
        if self.has_log() && transition.ended != self.configuration().genesis() {
            return false;
        }
        let is_doubtful =
            |wals| is_inconclusive(&transition, self.public_key(), wals, self.configuration());
        if self.current_wals().is_some_and(is_doubtful) {
            out.files.push(FileOp::KeepCopy);
        }
        let name = FileName::Transition(transition.generation);
        out.files
            .push(FileOp::Write(name, codec::encode(&transition)));
        let needless = self.transitions.add(transition.clone());
        out.files.extend(
            needless
                .into_iter()
                .map(FileName::Transition)
                .map(FileOp::Delete),
        );
        if transition.change().is_some() {
            self.approvals = Approvals::default();
        }
        // A light transition may follow a checkpoint that this replica has missed.
        let keeps_state = next.genesis() == self.configuration().genesis();
        let transition = Box::new(transition);
        match self.phase {
            Phase::Serving if keeps_state => self.continue_after(transition, &next, files, out),
            Phase::Stopped(_) if keeps_state => {
                out.actions.push(Action::Enter(transition));
                out.actions.push(Action::Resume);
                self.begin_generation(&next);
                self.keep_state_and([], files, out);
                self.serve();
            }
            _ => {
                let state = next.genesis().map(|genesis| genesis.state);
                out.files.extend(keep_only(state, files));
                out.actions.push(Action::Enter(transition));
                let ended = Arc::clone(self.configuration());
                self.enter(next, ended.keys());
            }
        }
        true
    }

    /// Lets the running replica continue after a light transition (R-9.16).
    fn continue_after(
        &mut self,
        transition: Box<Transition>,
        next: &Arc<Configuration>,
        files: &dyn Files,
        out: &mut Outputs,
    ) {
        let is_backup = transition.successor.is_backup();
        let saves = is_backup && !self.condition.lacks_capacity;
        if is_backup && !saves && self.saved.is_some() {
            self.keep_state_and([], files, out);
        }
        let saved = self.saved.take().filter(|_| !is_backup);
        out.actions.push(Action::Continue { transition, saves });
        let not_before = self.stop.not_before;
        self.begin_generation(next);
        self.stop.not_before = not_before;
        self.saved = saved;
        self.condition.allows_stop = false;
        self.sources.clear();
    }

    /// Continues the agreement, and stores the new promises and votes of this replica.
    fn agree(&mut self, now: Time, files: &dyn Files, out: &mut Outputs) {
        let Some(mut part) = self.part.take() else {
            return;
        };
        let decided = self.advance(now, &mut part.agreement, files);
        part.status.ballots.clone_from(&part.agreement.own);
        if let Phase::Stopped(attempt) = &self.phase {
            part.status.discarded = attempt.snapshots.discarded_headers();
        }
        if part.stored.as_ref() != Some(&part.status) {
            part.stored = Some(part.status.clone());
            let bytes = codec::encode(&part.status);
            out.files.push(FileOp::Write(FileName::Status, bytes));
        }
        self.part = Some(part);
        let stop = self.stop.number;
        match decided {
            Some((StopOutcome::Successor(successor), certificate)) => {
                let transition = Transition {
                    generation: self.configuration().generation().number + 1,
                    ended: self.configuration().genesis(),
                    stop,
                    successor: *successor,
                    certificate,
                };
                self.on_transition(transition, files, out);
            }
            Some((StopOutcome::Resume, certificate)) => {
                self.on_resumption(now, Resumption { stop, certificate }, files, out)
            }
            None => {}
        }
    }

    /// Takes the steps of the agreement with the values of the current phase. Returns the decision,
    /// if there is one.
    fn advance(
        &mut self,
        now: Time,
        agreement: &mut Agreement,
        files: &dyn Files,
    ) -> Option<(StopOutcome, QuorumCertificate)> {
        match &mut self.phase {
            Phase::Serving => {
                let wishes_stop = self.stop.has_wish(Wish::Full, self.me()?);
                let mut values = LightValues {
                    ending: &self.verifier,
                    change: self.approvals.light.as_ref(),
                    expects_stop: wishes_stop && agreement.doublings() == 0,
                };
                agreement.advance(now, &mut values)
            }
            Phase::Stopped(attempt) => {
                attempt.update(now, agreement, &self.approvals.approved, files);
                let decided = agreement.advance(now, &mut Outcomes { attempt, files });
                let ending = self.verifier.configuration();
                let discarded = attempt.snapshots.discarded.iter();
                let keys = discarded.filter_map(|replica| ending.key_of(*replica));
                self.report.discarded.extend(keys);
                decided
            }
            Phase::Stopping | Phase::Verifying(_) | Phase::Fetching(_) | Phase::Standby => None,
        }
    }

    /// Sends the requests that are due.
    fn poll(&mut self, now: Time, out: &mut Outputs) {
        let current = self.configuration().id();
        let for_status = || match &self.phase {
            Phase::Serving | Phase::Stopping | Phase::Stopped(_) => {
                let wishes = self.stop.shown(self.approvals.approved.clone());
                ChangeRequest::Wish(current, Box::new(wishes))
            }
            Phase::Verifying(ancestry) => ancestry.request(),
            Phase::Fetching(_) | Phase::Standby => ChangeRequest::Status(current),
        };
        for (key, source) in self
            .sources
            .iter_mut()
            .filter(|(_, source)| source.due <= now)
        {
            let request = source.ask(now).unwrap_or_else(for_status);
            out.actions.push(Action::Send(*key, request));
        }
    }

    /// Enters a configuration. The phase becomes `Fetching` if the configuration has an initial
    /// state and contains this replica, and otherwise `Standby`.
    /// At first, only the replicas of the `previous` configuration have the initial state.
    fn enter(&mut self, next: Arc<Configuration>, previous: &[PublicKey]) {
        self.begin_generation(&next);
        self.report.given_up = None;
        self.report
            .discarded
            .retain(|key| next.replica_of(key).is_some());
        let genesis = next.genesis().filter(|_| self.me().is_some());
        let fetching = genesis.map(|genesis| Phase::Fetching(Fetch::new(genesis.state)));
        self.phase = fetching.unwrap_or(Phase::Standby);
        let holders = genesis.map(|_| previous);
        self.poll_only(next.keys().iter().chain(holders.unwrap_or_default()));
    }

    fn begin_generation(&mut self, next: &Arc<Configuration>) {
        self.verifier = Verifier::new(Arc::clone(next));
        self.stop = NextStop::new(next, None);
        self.part = None;
        self.is_backup_requested = false;
        self.saved = None;
    }

    fn serve(&mut self) {
        self.phase = Phase::Serving;
        // The last report was about the replica that has stopped.
        self.condition = Condition::default();
        self.wants_stop_since = None;
        self.sources.clear();
    }

    /// Begins or continues the agreement. The replica also polls itself, like a peer.
    fn join_agreement(&mut self, mut status: StoppedStatus) {
        let ending = Arc::clone(self.configuration());
        let me = self
            .me()
            .expect("only a replica of the configuration agrees");
        let ballots = status.ballots.clone();
        let agreement = Agreement::new(&ending, self.stop.number, me, self.key.clone(), ballots);
        if self.stop.is_wished(Wish::Full) {
            let of_stop = Arc::clone(self.stop.verifier.configuration());
            let snapshots = Snapshots::new(of_stop, Some(me), status.store_bytes);
            let mut attempt = MergeAttempt::new(&ending, self.stop.number, snapshots);
            match &status.snapshot {
                Some(header) => drop(attempt.snapshots.announce(header)),
                None => attempt.give_up(Obstacle::DiskFull),
            }
            status.starts = status.starts.saturating_add(1);
            if status.starts > STARTS_MAX {
                attempt.give_up(Obstacle::Restarts);
            }
            self.phase = Phase::Stopped(Box::new(attempt));
        }
        self.part = Some(Box::new(Part {
            status,
            stored: None,
            agreement,
        }));
        self.poll_only(ending.keys().iter());
    }

    fn poll_only<'a>(&mut self, keys: impl Iterator<Item = &'a PublicKey>) {
        self.sources = keys.map(|key| (*key, Source::default())).collect();
    }

    /// Returns the index of the replica, unless it must stay on standby.
    fn me(&self) -> Option<ReplicaId> {
        let me = self.configuration().replica_of(&self.public_key());
        me.filter(|_| self.unrepaired_disk().is_none())
    }

    fn public_key(&self) -> PublicKey {
        PublicKey(self.key.verifying_key().to_bytes())
    }
}

fn store(configuration: &Configuration) -> FileOp {
    FileOp::Write(FileName::Configuration, codec::encode(configuration))
}
