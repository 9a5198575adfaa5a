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
use super::change::{Cause, Transition, Transitions};
use super::effects::{
    Action, ChangeReply, ChangeRequest, Condition, Input, Outputs, StoppedStatus,
};
use super::files::{Download, DownloadProgress, FileName, FileOp};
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
    snapshot_bytes_max: u64,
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
    Fetching {
        state: FileId,
        /// Whether the replica's own disk lacks the file, so that it must ask other replicas.
        is_remote: bool,
    },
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
            snapshot_bytes_max: u64::MAX,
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
        let is_current = |it: &StoppedStatus| {
            machine
                .verifier
                .snapshot::<FileId>(it.snapshot.clone())
                .is_ok()
        };
        match stored.status.filter(is_current) {
            Some(status) => machine.resume(status),
            None if machine.me().is_some() && stored.newest_store == generation => {
                machine.serve();
            }
            None => {}
        }
        Ok(machine)
    }

    /// Caps the limit on the size of fetched snapshots, which grows with the ballot timeout. The cap never lowers the limit below
    /// its value in the first ballot.
    #[must_use]
    pub fn with_snapshot_limit(mut self, bytes: u64) -> Self {
        self.snapshot_bytes_max = bytes;
        self
    }

    pub fn configuration(&self) -> &Arc<Configuration> {
        self.verifier.configuration()
    }

    /// Returns whether the driver should run the replica.
    pub fn is_serving(&self) -> bool {
        matches!(self.phase, Phase::Serving)
    }

    /// Handles an input, and adds its effects to `out`.
    pub fn handle(&mut self, now: Time, input: Input, out: &mut Outputs) {
        match input {
            Input::Request(from, request) => {
                let answer = self.on_request(from, request, out);
                return out.actions.push(answer);
            }
            Input::Reply(from, reply) => self.on_reply(now, from, reply, out),
            Input::Stopped(records) => self.on_stopped(records, out),
            Input::Condition(condition) => self.on_condition(condition),
            Input::Tick => {}
        }
        self.agree(now, out);
        self.poll(now, out);
    }

    /// Returns when the reconfigurer wants an [`Input::Tick`].
    pub fn deadline(&self) -> Option<Time> {
        self.sources.values().map(|source| source.due).min()
    }

    fn on_request(&mut self, from: PublicKey, request: ChangeRequest, out: &mut Outputs) -> Action {
        let is_peer = self.configuration().replica_of(&from).is_some();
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
            ChangeRequest::Fetch { file, offset } if is_peer => {
                return Action::ReplyPart { file, offset };
            }
            ChangeRequest::Fetch { .. } => {
                ChangeReply::Refused("only replicas may fetch files".into())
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
            Phase::Fetching { .. } | Phase::Standby => ChangeReply::Waiting,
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
        let wishes = condition.wants_renewal && !condition.has_lost_records;
        if self.is_serving() && wishes == self.sources.is_empty() {
            let current = Arc::clone(self.configuration());
            self.poll_only(current.keys().iter().filter(|_| wishes));
        }
    }

    fn on_stopped(&mut self, records: Vec<u8>, out: &mut Outputs) {
        let Phase::Stopping(cause) = &self.phase else {
            return;
        };
        let file = FileId::of(&records);
        let name = FileName::Records(file.hash);
        out.files.push(FileOp::Write(name, records));
        self.resume(StoppedStatus {
            cause: Cause::clone(cause),
            snapshot: sign_snapshot(&self.signer(), file),
            ballots: Ballots::default(),
        });
    }

    fn on_reply(&mut self, now: Time, from: PublicKey, reply: ChangeReply, out: &mut Outputs) {
        let is_refusal = matches!(reply, ChangeReply::Refused(_));
        match reply {
            ChangeReply::Part {
                file,
                offset,
                bytes,
            } => return self.on_part(now, from, (file, offset), &bytes, out),
            ChangeReply::Ended(transition) => {
                if self.on_transition(*transition, out) {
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
                    stopped.agreement.on_ballots(sender, status.ballots);
                }
            }
            ChangeReply::Stopped(None)
            | ChangeReply::Serving { .. }
            | ChangeReply::Waiting
            | ChangeReply::Refused(_) => {}
        }
        let pause = match self.phase {
            Phase::Serving | Phase::Standby => REPEAT_AFTER,
            _ => POLL_PAUSE,
        };
        let file_to_fetch = self.file_to_fetch(from).filter(|_| !is_refusal);
        let Some(source) = self.sources.get_mut(&from) else {
            return;
        };
        match (&source.download, file_to_fetch) {
            // This is the reply to a repeated request from before the download.
            (Some(download), Some(file)) if download.file == file => {}
            (_, Some(file)) => (source.due, source.download) = (now, Some(Download::new(file))),
            (_, None) => (source.due, source.download) = (now + pause, None),
        }
    }

    /// Returns the file to fetch from a source.
    fn file_to_fetch(&self, from: PublicKey) -> Option<FileId> {
        match &self.phase {
            Phase::Fetching { state, is_remote } => {
                (*is_remote || from == self.public_key()).then_some(*state)
            }
            Phase::Stopped(stopped) => {
                let (from, agreement) =
                    (self.configuration().replica_of(&from)?, &stopped.agreement);
                let proposed = agreement.proposed_by(from);
                let bytes_max = self.snapshot_bytes_max.max(stopped.snapshots.limit(0));
                let limit = stopped.snapshots.limit(agreement.doublings());
                stopped
                    .snapshots
                    .file_to_fetch(from, proposed, limit.min(bytes_max))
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
        out: &mut Outputs,
    ) {
        let Some(source) = self.sources.get_mut(&from) else {
            return;
        };
        let is_expected = |it: &mut Download| (it.file.hash, it.offset()) == position;
        let Some(download) = source.download.take_if(is_expected) else {
            return;
        };
        let file = download.file;
        source.due = now;
        match download.add(part) {
            DownloadProgress::Incomplete(download) => source.download = Some(download),
            DownloadProgress::Failed => {
                source.due = now + POLL_PAUSE;
                if let Phase::Fetching { is_remote, .. } = &mut self.phase {
                    *is_remote = true;
                }
            }
            DownloadProgress::Complete(bytes) => self.on_file(from, (file, bytes), out),
        }
    }

    fn on_file(&mut self, from: PublicKey, (file, bytes): (FileId, Vec<u8>), out: &mut Outputs) {
        let sender = self.configuration().replica_of(&from);
        match &mut self.phase {
            Phase::Fetching { state, .. } if *state == file => {
                if from != self.public_key() {
                    let name = FileName::Records(file.hash);
                    out.files.push(FileOp::Write(name, bytes.clone()));
                }
                out.actions.push(Action::Start(bytes));
                self.serve();
            }
            Phase::Stopped(stopped) => {
                let proposed = sender.and_then(|sender| stopped.agreement.proposed_by(sender));
                stopped.snapshots.on_file((file, bytes), proposed, out);
            }
            Phase::Fetching { .. } | Phase::Serving | Phase::Stopping(_) | Phase::Standby => {}
        }
    }

    /// Moves on to the next configuration (R-9.5). Returns false if the transition is invalid, or does not end the current
    /// configuration.
    fn on_transition(&mut self, transition: Transition, out: &mut Outputs) -> bool {
        let Ok(next) = transition.verify(self.configuration()) else {
            return false;
        };
        let (name, state) = (
            FileName::Transition(transition.generation()),
            transition.successor.genesis.state,
        );
        out.files
            .push(FileOp::Write(name, codec::encode(&transition)));
        out.files.push(FileOp::KeepOnly(state.hash));
        out.actions
            .push(Action::Enter(Box::new(transition.clone())));
        let needless = self.transitions.add(transition).map(FileName::Transition);
        out.files.extend(needless.map(FileOp::Delete));
        self.enter(Arc::new(next));
        true
    }

    /// Continues the agreement, and stores the new promises and votes of this replica.
    fn agree(&mut self, now: Time, out: &mut Outputs) {
        let Phase::Stopped(stopped) = &mut self.phase else {
            return;
        };
        let mut successors = Successors {
            snapshots: &mut stopped.snapshots,
            cause: &stopped.status.cause,
            out,
        };
        let decided = stopped.agreement.advance(now, &mut successors);
        if stopped.status.ballots != stopped.agreement.own {
            stopped.status.ballots = stopped.agreement.own.clone();
            let bytes = codec::encode(&stopped.status);
            out.files.push(FileOp::Write(FileName::Status, bytes));
        }
        if let Some(transition) = decided {
            self.on_transition(transition, out);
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
        self.phase = genesis.map_or(Phase::Standby, |genesis| Phase::Fetching {
            state: genesis.state,
            is_remote: false,
        });
        // At first, only replicas of the previous configuration have the initial state.
        let holders = genesis.map(|_| previous.configuration().keys());
        self.poll_only(next.keys().iter().chain(holders.unwrap_or_default()));
    }

    fn serve(&mut self) {
        self.phase = Phase::Serving;
        self.sources.clear();
    }

    /// Begins or continues the agreement. The replica polls itself too, to read its own snapshot.
    fn resume(&mut self, status: StoppedStatus) {
        let ending = Arc::clone(self.configuration());
        let me = self
            .me()
            .expect("only a replica of the configuration stops");
        let agreement = Agreement::new(&ending, me, self.key.clone(), status.ballots.clone());
        self.phase = Phase::Stopped(Box::new(Stopped {
            status,
            agreement,
            snapshots: Snapshots::new(&ending, me),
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
