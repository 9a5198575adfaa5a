//! The state machine that moves a replica from one configuration to the next.
//!
//! ```text
//! Serving --approvals or wishes--> Stopping --snapshot--> Stopped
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
use super::change::{Cause, Transition, Transitions};
use super::effects::{
    Action, ChangeReply, ChangeRequest, Condition, Input, Outputs, StoppedStatus,
};
use super::files::{Download, DownloadProgress, FileName, FileOp, Files};
use super::snapshot::sign_snapshot;
use super::snapshots::{Snapshots, Successors};
use crate::codec;
use crate::configuration::{Configuration, ConfigurationError, ConfigurationId};
use crate::crypto::sign::{Kind, Signer};
use crate::hash::{Digest, FileId};
use crate::ids::{PublicKey, ReplicaId};
use crate::time::{Span, Time};
use crate::verified::Verifier;

/// Pause between a reply and the next request. It is short, because clients wait until the change is complete.
const POLL_PAUSE: Span = Span::from_millis(20);
/// Time after which an unanswered request is repeated. A replica on standby also polls at this interval.
const REPEAT_AFTER: Span = Span::from_millis(250);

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
    store_bytes: u64,
    condition: Condition,
}

/// The stored data from which a reconfigurer starts.
#[derive(Clone, Debug, Default)]
pub struct Stored {
    /// The transitions, in the order of their generations.
    pub transitions: Vec<Transition>,
    pub status: Option<StoppedStatus>,
    /// The newest generation for which a write-ahead log exists. Generation 0 can start without a log.
    pub newest_store: u64,
}

#[derive(Debug)]
enum Phase {
    /// The replica runs.
    Serving,
    /// The reconfigurer waits until the driver has stopped the replica.
    Stopping(Box<Cause>),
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
    agreement: Agreement,
    snapshots: Snapshots,
}

/// A replica that this one polls.
#[derive(Debug, Default)]
struct Source {
    /// When the next request is due.
    due: Time,
    download: Option<Download>,
}

impl Reconfigurer {
    /// Starts in the newest configuration that is known: `given`, or the one after the last stored transition. `store_bytes` is
    /// the limit of the replica's store, from which the limits on fetched snapshots follow (R-9.3).
    pub fn new(
        key: SigningKey,
        given: Arc<Configuration>,
        stored: Stored,
        store_bytes: u64,
    ) -> Result<Self, ConfigurationError> {
        let mut machine = Self {
            key,
            verifier: Verifier::new(Arc::clone(&given)),
            transitions: Transitions::default(),
            approvals: Approvals::default(),
            phase: Phase::Standby,
            sources: BTreeMap::new(),
            store_bytes,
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
        let with_snapshot = |status: StoppedStatus| {
            let header = machine.verifier.snapshot::<FileId>(status.snapshot.clone());
            Some((status, *header.ok()?.1))
        };
        match stored.status.and_then(with_snapshot) {
            Some((status, snapshot)) => machine.resume(status, snapshot),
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

    /// Handles an input, and adds its effects to `out`.
    pub fn handle(&mut self, now: Time, input: Input, files: &dyn Files, out: &mut Outputs) {
        match input {
            Input::Request(from, request) => {
                let answer = self.on_request(from, request, out);
                return out.actions.push(answer);
            }
            Input::Reply(from, reply) => self.on_reply(now, (from, reply), files, out),
            Input::Stopped(snapshot) => self.on_stopped(snapshot),
            Input::Condition(condition) => self.on_condition(condition),
            Input::Tick => {}
        }
        self.agree(now, files, out);
        self.start_if_fetched(files, out);
        self.poll(now, out);
    }

    /// Returns when the reconfigurer wants an [`Input::Tick`].
    pub fn deadline(&self) -> Option<Time> {
        self.sources.values().map(|source| source.due).min()
    }

    fn on_request(&mut self, from: PublicKey, request: ChangeRequest, out: &mut Outputs) -> Action {
        let is_peer = self.configuration().replica_of(&from).is_some();
        let is_operator = self.configuration().policy().operators.contains(&from);
        Action::Reply(match request {
            _ if self.is_serving() && self.condition.has_lost_records => ChangeReply::Refused(
                "it has lost records, so it cannot take part in a change".into(),
            ),
            ChangeRequest::Status(configuration) => self.status(configuration, is_peer),
            ChangeRequest::Approve(of, cause)
                if self.is_serving() && of == self.configuration().id() =>
            {
                self.on_approve(from, *cause, out)
            }
            ChangeRequest::Approve(of, _) => self.status(of, is_peer),
            ChangeRequest::Fetch { file, offset } if is_peer || is_operator => {
                return Action::ReplyPart { file, offset };
            }
            ChangeRequest::Renew(of) if is_operator => {
                self.approvals.is_renewal_requested |= of == self.configuration().id();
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
            Phase::Stopping(_) | Phase::Stopped(_) => ChangeReply::Stopped(None),
            Phase::Fetching(_) | Phase::Standby => ChangeReply::Waiting,
        }
    }

    /// Counts approvals or wishes, and stops when there are enough.
    fn on_approve(&mut self, from: PublicKey, received: Cause, out: &mut Outputs) -> ChangeReply {
        match self.approvals.count(&self.verifier, from, received) {
            Ok(Count::TooFew(given)) => self.serving(given as u16),
            Ok(Count::Enough(cause)) => {
                self.phase = Phase::Stopping(cause);
                self.sources.clear();
                out.actions.push(Action::Stop);
                ChangeReply::Stopped(None)
            }
            Err(invalid) => ChangeReply::Refused(invalid.to_string()),
        }
    }

    /// A serving replica polls all replicas while it wishes for a renewal (R-9.10).
    fn on_condition(&mut self, condition: Condition) {
        self.condition = condition;
        let is_asked = self.approvals.is_renewal_requested && condition.allows_renewal;
        let wishes = (condition.wants_renewal || is_asked) && !condition.has_lost_records;
        if self.is_serving() && wishes == self.sources.is_empty() {
            let current = Arc::clone(self.configuration());
            self.poll_only(current.keys().iter().filter(|_| wishes));
        }
    }

    fn on_stopped(&mut self, snapshot: FileId) {
        if let Phase::Stopping(cause) = &self.phase {
            let status = StoppedStatus {
                cause: Cause::clone(cause),
                snapshot: sign_snapshot(&self.signer(), snapshot),
                ballots: Ballots::default(),
            };
            self.resume(status, snapshot);
        }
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
            } => return self.on_part(now, from, (file, offset), &bytes, files),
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
                    stopped.snapshots.on_announced(status.snapshot);
                    stopped.snapshots.update(files);
                    stopped.agreement.on_ballots(sender, status.ballots);
                }
            }
            ChangeReply::Stopped(None)
            | ChangeReply::Serving { .. }
            | ChangeReply::Waiting
            | ChangeReply::Refused(_) => {}
        }
        let is_downloading = |it: &Source| it.download.is_some();
        // During a download, this is the reply to a repeated request from before it.
        if is_refusal || !self.sources.get(&from).is_some_and(is_downloading) {
            let file = self.file_to_fetch(from, files).filter(|_| !is_refusal);
            self.ask_next(now, from, file);
        }
    }

    /// Plans the next request to a source: for this file at once, or for its status after a pause.
    fn ask_next(&mut self, now: Time, from: PublicKey, file: Option<FileId>) {
        let pause = match self.phase {
            _ if file.is_some() => Span::from_millis(0),
            Phase::Serving | Phase::Standby => REPEAT_AFTER,
            _ => POLL_PAUSE,
        };
        if let Some(source) = self.sources.get_mut(&from) {
            (source.due, source.download) = (now + pause, file.map(Download::new));
        }
    }

    /// Returns the file to fetch from a source.
    fn file_to_fetch(&mut self, from: PublicKey, files: &dyn Files) -> Option<FileId> {
        let downloads = self.sources.values().flat_map(|it| &it.download);
        let underway: Vec<_> = downloads.map(|it| it.file).collect();
        let sender = self.configuration().replica_of(&from);
        match &mut self.phase {
            Phase::Fetching(state) => {
                state.update(files);
                state.next(files, &underway)
            }
            Phase::Stopped(stopped) => {
                let sender = (sender?, stopped.agreement.proposed_by(sender?));
                stopped.snapshots.file_to_fetch(sender, files, &underway)
            }
            Phase::Serving | Phase::Stopping(_) | Phase::Standby => None,
        }
    }

    fn on_part(
        &mut self,
        now: Time,
        from: PublicKey,
        position: (Digest, u64),
        part: &[u8],
        files: &dyn Files,
    ) {
        let Some(source) = self.sources.get_mut(&from) else {
            return;
        };
        let is_expected = |it: &mut Download| (it.file.hash, it.offset()) == position;
        let Some(download) = source.download.take_if(is_expected) else {
            return;
        };
        let file = download.file;
        match download.with_part(part) {
            DownloadProgress::Incomplete(rest) => (source.due, source.download) = (now, Some(rest)),
            DownloadProgress::Failed => self.ask_next(now, from, None),
            DownloadProgress::Complete(bytes) => {
                files.write(file, &bytes);
                let next = self.file_to_fetch(from, files);
                self.ask_next(now, from, next);
            }
        }
    }

    /// Starts the replica once it has the initial state, and deletes all other archives (R-9.6).
    fn start_if_fetched(&mut self, files: &dyn Files, out: &mut Outputs) {
        if let Phase::Fetching(state) = &mut self.phase {
            state.update(files);
            if state.is_complete() {
                out.files.extend(keep_only(state.archive, files));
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
        out.files.extend(keep_only(state, files));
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
        stopped.snapshots.doublings = stopped.agreement.doublings();
        stopped.snapshots.update(files);
        let mut successors = Successors {
            snapshots: &mut stopped.snapshots,
            cause: &stopped.status.cause,
            files,
        };
        let decided = stopped.agreement.advance(now, &mut successors);
        if stopped.status.ballots != stopped.agreement.own {
            stopped.status.ballots = stopped.agreement.own.clone();
            let bytes = codec::encode(&stopped.status);
            out.files.push(FileOp::Write(FileName::Status, bytes));
        }
        if let Some(transition) = decided {
            self.on_transition(transition, files, out);
        }
    }

    /// Sends the requests that are due.
    fn poll(&mut self, now: Time, out: &mut Outputs) {
        let (current, signer) = (self.configuration().id(), self.signer());
        for (key, source) in self.sources.iter_mut().filter(|(_, it)| it.due <= now) {
            let request = match (&source.download, &self.phase) {
                (Some(download), _) => ChangeRequest::Fetch {
                    file: download.file.hash,
                    offset: download.offset(),
                },
                (None, Phase::Stopped(it)) => {
                    ChangeRequest::Approve(current, Box::new(it.status.cause.clone()))
                }
                (None, Phase::Serving) => {
                    let wish = signer.sign(Kind::Renewal, codec::encode(&()));
                    ChangeRequest::Approve(current, Box::new(Cause::Renewal(vec![wish])))
                }
                (None, _) => ChangeRequest::Status(current),
            };
            source.due = now + REPEAT_AFTER;
            out.actions.push(Action::Send(*key, request));
        }
    }

    /// Enters a configuration. The phase becomes `Fetching` if the configuration has an initial state and contains this replica,
    /// and otherwise `Standby`.
    fn enter(&mut self, next: Arc<Configuration>) {
        let previous = std::mem::replace(&mut self.verifier, Verifier::new(Arc::clone(&next)));
        self.approvals.on_next_generation();
        let genesis = next.genesis().filter(|_| self.me().is_some());
        let fetching = genesis.map(|genesis| Phase::Fetching(Fetch::new(genesis.state)));
        self.phase = fetching.unwrap_or(Phase::Standby);
        // At first, only replicas of the previous configuration have the initial state.
        let holders = genesis.map(|_| previous.configuration().keys());
        self.poll_only(next.keys().iter().chain(holders.unwrap_or_default()));
    }

    fn serve(&mut self) {
        self.phase = Phase::Serving;
        self.sources.clear();
    }

    /// Begins or continues the agreement. The replica polls itself too, like any other.
    fn resume(&mut self, status: StoppedStatus, snapshot: FileId) {
        let ending = Arc::clone(self.configuration());
        let me = self
            .me()
            .expect("only a replica of the configuration stops");
        let agreement = Agreement::new(&ending, me, self.key.clone(), status.ballots.clone());
        self.phase = Phase::Stopped(Box::new(Stopped {
            status,
            agreement,
            snapshots: Snapshots::new(&ending, snapshot, self.store_bytes),
        }));
        self.poll_only(ending.keys().iter());
    }

    fn poll_only<'a>(&mut self, keys: impl Iterator<Item = &'a PublicKey>) {
        self.sources = keys.map(|key| (*key, Source::default())).collect();
    }

    fn signer(&self) -> Signer {
        Signer::new(self.key.clone(), *self.configuration().signing_context())
    }

    fn me(&self) -> Option<ReplicaId> {
        self.configuration().replica_of(&self.public_key())
    }

    fn public_key(&self) -> PublicKey {
        PublicKey(self.key.verifying_key().to_bytes())
    }
}
