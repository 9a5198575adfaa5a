//! The state machine that moves a replica from one configuration to the next.
//!
//! ```text
//! Serving --wishes--> Stopping --snapshot--> Stopped --resumption--> Serving
//!
//! any phase --transition--> Fetching --initial state--> Serving     if the replica is in the next configuration
//!                           Standby                                 otherwise
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use ed25519_dalek::SigningKey;

use super::agreement::{Agreement, Ballots};
use super::approvals::{Approvals, Count};
use super::archive::{Fetch, keep_only};
use super::attempt::{Attempt, Outcomes};
use super::change::{
    InvalidChange, Resumption, SignedChange, StopOutcome, Transition, Transitions,
};
use super::effects::{
    Action, ChangeReply, ChangeRequest, Condition, Input, Obstacle, Outputs, StopReport,
    StoppedStatus, Wishes,
};
use super::files::{FileName, FileOp, Files, PART_BYTES_MAX};
use super::snapshot::sign_snapshot;
use super::snapshots::Snapshots;
use super::source::{REPEAT_AFTER, Source};
use super::wishes::NextStop;
use crate::codec;
use crate::configuration::{Configuration, ConfigurationError, ConfigurationId};
use crate::hash::{Digest, FileId};
use crate::ids::{PublicKey, ReplicaId};
use crate::time::{Span, Time};
use crate::verified::Verifier;

/// Pause between a reply and the next request. It is short, because clients wait until the change is complete.
const POLL_PAUSE: Span = Span::from_millis(20);
/// A replica gives up if it starts more often during one stop. The merge may be what kills it, and each start renews the budget.
const STARTS_MAX: u8 = 3;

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
    /// Whether an operator has asked for a renewal of the current generation.
    is_renewal_requested: bool,
    condition: Condition,
    report: StopReport,
}

/// The stored data from which a reconfigurer starts.
#[derive(Clone, Debug, Default)]
pub struct Stored {
    /// The transitions, in the order of their generations.
    pub transitions: Vec<Transition>,
    pub status: Option<StoppedStatus>,
    pub resumption: Option<Resumption>,
    /// The newest generation for which a write-ahead log exists. Generation 0 can start without a log.
    pub newest_store: u64,
}

#[derive(Debug)]
enum Phase {
    /// The replica runs.
    Serving,
    /// The reconfigurer waits until the driver has stopped the replica.
    Stopping,
    /// The replica takes part in the agreement.
    Stopped(Box<Stopped>),
    /// The replica fetches the initial state.
    Fetching(Fetch),
    /// The replica does not belong to the configuration. It passes on transitions and files.
    Standby,
}

#[derive(Debug)]
struct Stopped {
    /// The status that is on disk.
    status: StoppedStatus,
    starts: u8,
    agreement: Agreement,
    attempt: Attempt,
}

impl Reconfigurer {
    /// Starts in the newest configuration that is known: `given`, or the one after the last stored transition.
    pub fn new(
        key: SigningKey,
        given: Arc<Configuration>,
        stored: Stored,
    ) -> Result<Self, ConfigurationError> {
        let mut machine = Self {
            key,
            verifier: Verifier::new(Arc::clone(&given)),
            transitions: Transitions::default(),
            approvals: Approvals::default(),
            phase: Phase::Standby,
            sources: BTreeMap::new(),
            stop: NextStop::new(&given, None),
            is_renewal_requested: false,
            report: StopReport::default(),
            condition: Condition::default(),
        };
        machine.enter(given);
        for transition in stored.transitions {
            if transition.generation() > machine.configuration().generation().number {
                machine.enter(Arc::new(transition.configuration(machine.configuration())?));
            }
            machine.transitions.add(transition);
        }
        let generation = machine.configuration().generation().number;
        // The stored resumption and status may belong to an earlier generation or stop.
        let after = stored
            .resumption
            .filter(|it| it.verify(machine.configuration()).is_ok());
        machine.stop = NextStop::new(machine.configuration(), after);
        if let Some(change) = stored
            .status
            .as_ref()
            .and_then(|it| it.wishes.change.clone())
        {
            let _ = machine.count_approvals(machine.public_key(), change);
        }
        match stored
            .status
            .filter(|it| machine.stop.count(it.wishes.signed.clone()))
        {
            Some(status) => machine.join_agreement(status),
            None if machine.me().is_some() && stored.newest_store == generation => {
                machine.serve();
            }
            None => {}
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

    pub fn report(&self) -> &StopReport {
        &self.report
    }

    /// Returns the number of the current or next stop within the generation.
    pub fn stop(&self) -> u64 {
        self.stop.number
    }

    /// Handles an input, and adds its effects to `out`.
    pub fn handle(&mut self, now: Time, input: Input, files: &dyn Files, out: &mut Outputs) {
        match input {
            Input::Request(from, request) => {
                let answer = self.on_request(now, (from, request), files, out);
                self.update_wish(now);
                return out.actions.push(answer);
            }
            Input::Reply(from, reply) => self.on_reply(now, (from, reply), files, out),
            Input::Stopped {
                snapshot,
                store_bytes,
            } => self.on_stopped(snapshot, store_bytes),
            Input::Condition(condition) => self.condition = condition,
            Input::Tick => {}
        }
        self.agree(now, files, out);
        self.start_if_fetched(files, out);
        self.update_wish(now);
        self.poll(now, out);
    }

    /// Returns when the reconfigurer wants an [`Input::Tick`].
    pub fn deadline(&self) -> Option<Time> {
        self.sources.values().map(|source| source.due).min()
    }

    fn on_request(
        &mut self,
        now: Time,
        (from, request): (PublicKey, ChangeRequest),
        files: &dyn Files,
        out: &mut Outputs,
    ) -> Action {
        let current = self.configuration().id();
        let is_peer = self.configuration().replica_of(&from).is_some();
        let is_operator = self.configuration().policy().operators.contains(&from);
        Action::Reply(match request {
            _ if self.is_serving() && self.condition.has_lost_records => ChangeReply::Refused(
                "it has lost records, so it cannot take part in a change".into(),
            ),
            ChangeRequest::Approve(..) if !is_operator => {
                ChangeReply::Refused(InvalidChange::NotAnOperator(from).to_string())
            }
            ChangeRequest::Approve(of, change) if of == current => self.on_approve(from, *change),
            ChangeRequest::Wish(of, wishes) if of == current && is_peer => {
                self.on_wishes(now, (from, *wishes), files, out)
            }
            ChangeRequest::Status(of)
            | ChangeRequest::Approve(of, _)
            | ChangeRequest::Wish(of, _) => self.status(of, is_peer),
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
            ChangeRequest::Renew(of) if is_operator => {
                self.is_renewal_requested |= of == current;
                self.status(of, is_peer)
            }
            ChangeRequest::Fetch { .. } | ChangeRequest::Renew(_) => {
                ChangeReply::Refused("only operators may make a backup".into())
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
        match &self.phase {
            _ if configuration != self.configuration().id() => ChangeReply::Waiting,
            Phase::Serving => self.serving(0),
            Phase::Stopped(it) if is_peer => {
                ChangeReply::Stopped(Some(Box::new(it.status.clone())))
            }
            Phase::Stopping | Phase::Stopped(_) => ChangeReply::Stopped(None),
            Phase::Fetching(_) | Phase::Standby => ChangeReply::Waiting,
        }
    }

    fn on_approve(&mut self, from: PublicKey, change: SignedChange) -> ChangeReply {
        match self.count_approvals(from, change) {
            Err(invalid) => ChangeReply::Refused(invalid.to_string()),
            Ok(_) if !self.is_serving() => self.status(self.configuration().id(), false),
            Ok(Count::TooFew(given)) => self.serving(given as u16),
            Ok(_) if self.condition.lacks_capacity => ChangeReply::Approved(Some(Obstacle::NoRoom)),
            Ok(_) => ChangeReply::Approved(self.report.given_up),
        }
    }

    /// A new change ends the pause between attempts, because it may be the repair.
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

    /// Counts the wishes that a peer shows, and stops when there are enough (R-9.1).
    fn on_wishes(
        &mut self,
        now: Time,
        (from, wishes): (PublicKey, Wishes),
        files: &dyn Files,
        out: &mut Outputs,
    ) -> ChangeReply {
        let resumed = wishes.after.as_ref().map(|it| it.stop);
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
            .filter(|it| Some(it.stop) > resumed)
        {
            return ChangeReply::Resumed(later.clone());
        }
        if self.is_serving() && self.stop.count(wishes.signed) {
            self.phase = Phase::Stopping;
            self.sources.clear();
            out.actions.push(Action::Stop);
        }
        self.status(self.configuration().id(), true)
    }

    /// A serving replica polls all replicas while it wishes for a stop.
    fn update_wish(&mut self, now: Time) {
        let Some(me) = self.me().filter(|_| self.is_serving()) else {
            return;
        };
        let condition = self.condition;
        let has_cause = condition.wants_renewal
            || self.is_renewal_requested
            || self.approvals.approved.is_some();
        let is_able =
            condition.allows_stop && !condition.lacks_capacity && !condition.has_lost_records;
        if !has_cause || !is_able || now < self.stop.not_before {
            self.sources.clear();
        } else if self.sources.is_empty() {
            self.stop.wish(me, &self.key);
            let current = Arc::clone(self.configuration());
            self.poll_only(current.keys().iter());
        }
    }

    fn on_stopped(&mut self, snapshot: Option<FileId>, store_bytes: u64) {
        if let Phase::Stopping = self.phase {
            let signer = self.stop.signer(&self.key);
            self.join_agreement(StoppedStatus {
                wishes: self.stop.shown(self.approvals.approved.clone()),
                snapshot: snapshot.map(|it| sign_snapshot(&signer, it)),
                store_bytes,
                starts: 0,
                ballots: Ballots::default(),
            });
        }
    }

    /// Moves on to the next stop, and lets a stopped replica serve again (R-9.14). Ignores old and invalid resumptions.
    fn on_resumption(
        &mut self,
        now: Time,
        resumption: Resumption,
        files: &dyn Files,
        out: &mut Outputs,
    ) {
        let is_stopping = matches!(self.phase, Phase::Stopping);
        if is_stopping
            || resumption.stop < self.stop.number
            || resumption.verify(self.configuration()).is_err()
        {
            return;
        }
        let stored = FileOp::Write(FileName::Resumption, codec::encode(&resumption));
        self.stop = NextStop::new(self.configuration(), Some(resumption));
        if let Phase::Stopped(stopped) = &self.phase {
            let Stopped {
                status, attempt, ..
            } = &**stopped;
            let obstacle = attempt.obstacle();
            // Peers may still fetch the initial state. On slow links, the next attempt continues with the fetched chunks.
            let state = self.configuration().genesis().map(|it| it.state);
            let fetched = attempt
                .snapshots
                .admitted()
                .filter(|_| obstacle == Obstacle::OutOfTime);
            let kept = fetched.chain(state).filter(|it| files.has(*it));
            out.files.extend(keep_only(kept, files));
            out.actions.push(Action::Resume);
            if status.wishes.change == self.approvals.approved {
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

    fn on_reply(
        &mut self,
        now: Time,
        (from, reply): (PublicKey, ChangeReply),
        files: &dyn Files,
        out: &mut Outputs,
    ) {
        let is_refusal = matches!(reply, ChangeReply::Refused(_));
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
                if let (Phase::Stopped(stopped), Some(sender)) = (&mut self.phase, sender) {
                    if let Some(header) = &status.snapshot {
                        stopped.attempt.snapshots.announce(header);
                    }
                    stopped.agreement.on_ballots(sender, status.ballots);
                }
            }
            ChangeReply::Stopped(None)
            | ChangeReply::Serving { .. }
            | ChangeReply::Waiting
            | ChangeReply::Approved(_)
            | ChangeReply::Refused(_) => {}
        }
        let Some(source) = self.sources.get_mut(&from) else {
            return;
        };
        source.on_status(now);
        let begun = source.file().filter(|it| !files.has(*it));
        let file = begun.or_else(|| self.file_to_fetch(from, files));
        self.ask_next(now, from, file.filter(|_| !is_refusal));
    }

    /// Plans the next request to a source: for this file at once, or for its status after a pause.
    fn ask_next(&mut self, now: Time, from: PublicKey, file: Option<FileId>) {
        let pause = match self.phase {
            Phase::Serving | Phase::Standby => REPEAT_AFTER,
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
            Phase::Stopped(stopped) => stopped.file_to_fetch(sender?, files, &underway),
            Phase::Serving | Phase::Stopping | Phase::Standby => None,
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
        let Some((file, bytes)) = source.and_then(|it| it.on_part(now, position, part)) else {
            return;
        };
        files.write(file, &bytes);
        if files.has(file) {
            let next = self.file_to_fetch(from, files);
            return self.ask_next(now, from, next);
        }
        match &mut self.phase {
            Phase::Stopped(stopped) => stopped.attempt.give_up(Obstacle::NoRoom),
            // The snapshots make room for the decided state.
            Phase::Fetching(state) => {
                let kept = state.manifest.as_ref().map(|_| state.archive);
                out.files.extend(keep_only(kept, files));
            }
            Phase::Serving | Phase::Stopping | Phase::Standby => {}
        }
    }

    /// Starts the replica once it has the initial state, and deletes all other archives (R-9.6).
    fn start_if_fetched(&mut self, files: &dyn Files, out: &mut Outputs) {
        if let Phase::Fetching(state) = &mut self.phase {
            state.update(files);
            if state.is_complete() {
                out.files.extend(keep_only([state.archive], files));
                out.actions.push(Action::Start);
                self.serve();
            }
        }
    }

    /// Moves on to the next configuration (R-9.5). Returns false if the transition is invalid, or does not end the current
    /// configuration.
    fn on_transition(
        &mut self,
        transition: Transition,
        files: &dyn Files,
        out: &mut Outputs,
    ) -> bool {
        let Ok(next) = transition.verify(self.configuration()) else {
            return false;
        };
        let (name, state) = (
            FileName::Transition(transition.generation()),
            transition.successor.genesis.state,
        );
        out.files
            .push(FileOp::Write(name, codec::encode(&transition)));
        out.files.extend(keep_only([state], files));
        if transition.change().is_some() {
            self.approvals = Approvals::default();
        }
        out.actions
            .push(Action::Enter(Box::new(transition.clone())));
        let needless = self.transitions.add(transition).map(FileName::Transition);
        out.files.extend(needless.map(FileOp::Delete));
        self.enter(Arc::new(next));
        true
    }

    /// Continues the agreement, and stores the new promises and votes of this replica.
    fn agree(&mut self, now: Time, files: &dyn Files, out: &mut Outputs) {
        let Phase::Stopped(stopped) = &mut self.phase else {
            return;
        };
        let attempt = &mut stopped.attempt;
        attempt.update(now, &stopped.agreement, &self.approvals.approved, files);
        let decided = stopped
            .agreement
            .advance(now, &mut Outcomes { attempt, files });
        let ending = self.verifier.configuration();
        let discarded = attempt.snapshots.discarded.iter();
        self.report
            .discarded
            .extend(discarded.filter_map(|it| ending.key_of(*it)));
        if stopped.status.ballots != stopped.agreement.own
            || stopped.status.starts != stopped.starts
        {
            stopped.status.starts = stopped.starts;
            stopped.status.ballots = stopped.agreement.own.clone();
            let bytes = codec::encode(&stopped.status);
            out.files.push(FileOp::Write(FileName::Status, bytes));
        }
        let stop = self.stop.number;
        match decided {
            Some((StopOutcome::Successor(successor), certificate)) => {
                let transition = Transition {
                    ended: ending.genesis(),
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

    /// Sends the requests that are due.
    fn poll(&mut self, now: Time, out: &mut Outputs) {
        let current = self.configuration().id();
        let for_status = || match self.phase {
            Phase::Serving | Phase::Stopping | Phase::Stopped(_) => {
                let wishes = self.stop.shown(self.approvals.approved.clone());
                ChangeRequest::Wish(current, Box::new(wishes))
            }
            Phase::Fetching(_) | Phase::Standby => ChangeRequest::Status(current),
        };
        for (key, source) in self.sources.iter_mut().filter(|(_, it)| it.due <= now) {
            let request = source.ask(now).unwrap_or_else(for_status);
            out.actions.push(Action::Send(*key, request));
        }
    }

    /// Enters a configuration. The phase becomes `Fetching` if the configuration has an initial state and contains this replica,
    /// and otherwise `Standby`.
    fn enter(&mut self, next: Arc<Configuration>) {
        let previous = std::mem::replace(&mut self.verifier, Verifier::new(Arc::clone(&next)));
        self.stop = NextStop::new(&next, None);
        self.is_renewal_requested = false;
        self.report.given_up = None;
        self.report
            .discarded
            .retain(|key| next.replica_of(key).is_some());
        let genesis = next.genesis().filter(|_| self.me().is_some());
        let fetching = genesis.map(|genesis| Phase::Fetching(Fetch::new(genesis.state)));
        self.phase = fetching.unwrap_or(Phase::Standby);
        // At first, only replicas of the previous configuration have the initial state.
        let holders = genesis.map(|_| previous.configuration().keys());
        self.poll_only(next.keys().iter().chain(holders.unwrap_or_default()));
    }

    fn serve(&mut self) {
        self.phase = Phase::Serving;
        // The last report was about the replica that has stopped.
        self.condition = Condition::default();
        self.sources.clear();
    }

    /// Begins or continues the agreement. The replica polls itself too, like any other.
    fn join_agreement(&mut self, status: StoppedStatus) {
        let ending = Arc::clone(self.configuration());
        let me = self
            .me()
            .expect("only a replica of the configuration stops");
        let agreement = Agreement::new(
            &ending,
            self.stop.number,
            me,
            self.key.clone(),
            status.ballots.clone(),
        );
        let of_stop = Arc::clone(self.stop.verifier.configuration());
        let snapshots = Snapshots::new(of_stop, me, status.store_bytes);
        let mut attempt = Attempt::new(&ending, self.stop.number, snapshots);
        match &status.snapshot {
            Some(header) => drop(attempt.snapshots.announce(header)),
            None => attempt.give_up(Obstacle::NoRoom),
        }
        let starts = status.starts.saturating_add(1);
        if starts > STARTS_MAX {
            attempt.give_up(Obstacle::Restarts);
        }
        self.phase = Phase::Stopped(Box::new(Stopped {
            starts,
            status,
            agreement,
            attempt,
        }));
        self.poll_only(ending.keys().iter());
    }

    fn poll_only<'a>(&mut self, keys: impl Iterator<Item = &'a PublicKey>) {
        self.sources = keys.map(|key| (*key, Source::default())).collect();
    }

    fn me(&self) -> Option<ReplicaId> {
        self.configuration().replica_of(&self.public_key())
    }

    fn public_key(&self) -> PublicKey {
        PublicKey(self.key.verifying_key().to_bytes())
    }
}

impl Stopped {
    /// Returns a file to fetch from a replica: one of its own snapshot, or of a snapshot in the value that it has proposed.
    fn file_to_fetch(
        &mut self,
        from: ReplicaId,
        files: &dyn Files,
        underway: &[FileId],
    ) -> Option<FileId> {
        if self.attempt.has_given_up() {
            return None;
        }
        let proposed = match self.agreement.proposed_by(from) {
            Some(StopOutcome::Successor(successor)) => self.attempt.choice_of(successor),
            Some(StopOutcome::Resume) | None => None,
        };
        let snapshots = &mut self.attempt.snapshots;
        snapshots.update(files);
        let mut wanted = [from].into_iter().chain(proposed.into_iter().flatten());
        wanted.find_map(|of| snapshots.file_to_fetch(of, files, underway))
    }
}
