//! The context of an operation: the time, the outputs, and the state that all operations of a
//! client share.
//!
//! An operation sends a request with [`Step::ask`]. The request is then *open* until
//! [`Step::close`] or the end of the operation. The client retransmits an open request to the
//! replicas that have not answered, and passes all replies to the operation.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;

use super::demands::{Demands, Role};
use super::op::Op;
use super::optimizations::batcher::{self, Batcher};
use super::optimizations::rtt::RttEstimates;
use super::optimizations::spread::Spreads;
use super::requests::{Addressed, OperationId, Requests};
use super::take_numbers::TakeNumbers;
use super::taken_versions::TakenVersions;
use super::window::{Queue, Window};
use super::{Handle, Options, Outputs};
use crate::codec;
use crate::configuration::Configuration;
use crate::content::{EntryPayload, NewTuple, TakeRequest};
use crate::crypto::sign::{Kind, SignedBytes, Signer};
use crate::generation::Generation;
use crate::ids::{ClientId, ContentHash, ReplicaId, RequestId, Seq, SpaceName, VersionId};
use crate::invalid::{InvalidMessage, Malformed};
use crate::message::{ClientBody, ClientRequest};
use crate::quorum::ClusterSize;
use crate::time::{Span, Time};
use crate::verified::Verifier;

/// A request is not retransmitted while a link of this speed, about 250 kbit/s, would still be
/// sending it.
const SLOWEST_LINK_BYTES_PER_MS: u64 = 32;
/// Minimum time for which a caller has a declined version to itself.
const LOAN_MIN: Span = Span::from_millis(1_000);

/// The state that all operations of a client share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) options: Options,
    pub(super) me: ClientId,
    pub(super) signer: Signer,
    pub(super) verifier: Verifier,
    pub(super) requests: Requests,
    pub(super) takes: TakeNumbers,
    pub(super) rtt: RttEstimates,
    /// When a replica last connected, and all open requests were resent to it.
    pub(super) connected_at: Time,
    pub(super) taken_versions: TakenVersions,
    pub(super) demands: Demands,
    pub(super) spreads: Spreads,
    pub(super) window: Window,
    /// Operations to begin in the background.
    pub(super) background: Vec<Op>,
    pub(super) batcher: Batcher,
    /// Operations that continue when the client has signed the current batch.
    pub(super) after_batch: BTreeSet<OperationId>,
    /// The counter of the next entry.
    next_seq: Seq,
    next_operation: OperationId,
}

impl Shared {
    pub(super) fn new(options: Options) -> Self {
        let context = *options.configuration.signing_context();
        let signer = Signer::new(options.key.clone(), context).remembering(options.roots.clone());
        let me = ClientId {
            key: signer.public(),
            session: options.session,
        };
        Self {
            me,
            next_seq: options.configuration.generation().first_seq(),
            signer,
            verifier: Verifier::sharing(Arc::clone(&options.configuration), options.roots.clone()),
            rtt: RttEstimates::new(options.configuration.size().quorum()),
            options,
            requests: Requests::default(),
            takes: TakeNumbers::default(),
            connected_at: Time::ZERO,
            taken_versions: TakenVersions::default(),
            demands: Demands::default(),
            spreads: Spreads::default(),
            window: Window::default(),
            next_operation: OperationId(0),
            background: Vec::new(),
            batcher: Batcher::default(),
            after_batch: BTreeSet::new(),
        }
    }

    /// Clears all state about the replicas of the old configuration, including the open requests to
    /// them.
    pub(super) fn reconfigure(&mut self, next: Arc<Configuration>) {
        let mut options = self.options.clone();
        options.configuration = next;
        let old = std::mem::replace(self, Self::new(options));
        // The state of the session survives the change.
        self.takes = old.takes;
        self.taken_versions = old.taken_versions;
        self.next_seq = self.next_seq.max(old.next_seq);
        (self.background, self.batcher) = (old.background, old.batcher);
        self.requests = Requests::after(&old.requests);
        self.next_operation = old.next_operation;
        self.window = old.window;
        self.demands = old.demands;
        self.demands.restart();
    }

    /// Returns the id that the next operation gets. Later operations have greater ids.
    pub(super) fn next_operation_id(&self) -> OperationId {
        self.next_operation
    }

    pub(super) fn new_operation_id(&mut self) -> OperationId {
        let id = self.next_operation;
        self.next_operation.0 += 1;
        id
    }

    /// Returns the id and the role of a supply that a demand needs.
    pub(super) fn next_supply(&mut self, now: Time) -> Option<(OperationId, Role)> {
        let timeout = self.timeout();
        let role = self
            .demands
            .review(self.next_operation, self.window.size(), now, timeout)?;
        Some((self.new_operation_id(), role))
    }

    /// Frees the slot of an operation that has nothing to send, and to which at most `f` replicas
    /// owe a reply.
    pub(super) fn release_if_answered(&mut self, op_id: OperationId, now: Time) {
        let size = self.options.configuration.size();
        let is_busy = self.after_batch.contains(&op_id)
            || self.batcher.is_signing(op_id)
            || self.requests.owed_to(op_id).len() > size.faults();
        if !is_busy {
            self.window.on_answered(op_id, now, self.rtt.min_rtt());
        }
    }

    pub(super) fn on_ended(&mut self, op_id: OperationId, now: Time) {
        self.requests.close_all(op_id);
        self.demands.leave(op_id, now);
        self.window.dequeue(op_id);
        self.window.on_answered(op_id, now, self.rtt.min_rtt());
    }

    pub(super) fn has_quorum(&self) -> bool {
        self.rtt.connected().len() >= self.options.configuration.size().quorum()
    }

    /// Returns how long a request waits in the replicas' queues until a quorum has answered.
    pub(super) fn queueing(&self) -> Span {
        self.rtt.queueing()
    }

    /// Returns the time within which a quorum usually answers.
    pub(super) fn timeout(&self) -> Span {
        self.rtt.timeout()
    }

    /// Notes that the driver sends the current batch now.
    pub(super) fn on_sent(&mut self, now: Time) {
        if self.batcher.is_empty() {
            return;
        }
        for request in self.batcher.take_new_requests() {
            self.requests.on_sent(request, now, self.rtt.timeout());
        }
        let is_batching = batcher::delay(self.queueing()).is_some();
        let quorum = self.options.configuration.size().quorum();
        let busy = is_batching.then(|| self.requests.operations_waiting(quorum));
        self.batcher.clear(busy.unwrap_or_default());
    }

    /// Signs all waiting messages with one signature.
    pub(super) fn sign_waiting(&mut self) -> Vec<(OperationId, SignedBytes)> {
        let waiting = self.batcher.take_unsigned();
        let messages: Vec<_> = waiting
            .iter()
            .map(|(_, kind, payload)| (*kind, payload.as_slice()))
            .collect();
        let signatures = self.signer.sign_batch(&messages);
        let signed = waiting.into_iter().zip(signatures);
        let signer = self.signer.public();
        signed
            .map(|((op_id, _, payload), signature)| {
                let signed = SignedBytes {
                    payload,
                    signer,
                    signature,
                };
                (op_id, signed)
            })
            .collect()
    }

    /// Adds messages to the outputs. Each message carries the current watermark `settled_below`,
    /// even if it is a retransmission.
    pub(super) fn post(&self, messages: Vec<Addressed>, out: &mut Outputs) {
        let settled_below = self.takes.settled_below();
        let is_same = |(_, one, body): &Addressed, (_, other, other_body): &Addressed| {
            one == other && Arc::ptr_eq(body, other_body)
        };
        for same in messages.chunk_by(is_same) {
            let (_, request, body) = &same[0];
            let request = Arc::new(ClientRequest {
                request: *request,
                settled_below,
                body: ClientBody::clone(body),
            });
            let all = same.iter().map(|(to, ..)| (*to, Arc::clone(&request)));
            out.send.extend(all);
        }
    }
}

/// The context in which one operation handles one input.
pub(super) struct Step<'a> {
    pub(super) now: Time,
    pub(super) op_id: OperationId,
    pub(super) handle: Option<Handle>,
    pub(super) shared: &'a mut Shared,
    pub(super) out: &'a mut Outputs,
}

impl Step<'_> {
    /// Resumes the operation after the client has handled its current inputs and has sent the
    /// signed messages.
    pub(super) fn wait_for_batch(&mut self) {
        self.shared.after_batch.insert(self.op_id);
    }

    /// Lets the batch wait for other operations as if this operation had added a message.
    pub(super) fn join_batch(&mut self) {
        self.shared.batcher.add(self.op_id, self.now);
    }

    /// Returns whether the operation may send a further request now. If not, resumes the operation
    /// when it has a slot of the window.
    pub(super) fn acquire_slot(&mut self) -> bool {
        let window = &mut self.shared.window;
        window.has_slot(self.op_id) || window.enter(self.op_id, Queue::Resumed, 0, self.now)
    }

    /// Tells the caller that the operation has waited in a local queue for this time.
    pub(super) fn report_queued(&mut self, waited: Span) {
        let handle = self.handle.filter(|_| waited > Span::default());
        self.out
            .queued
            .extend(handle.map(|handle| (handle, waited)));
    }

    /// Keeps the other takes of this client from a version that the caller may take by itself.
    pub(super) fn lend(&mut self, id: &VersionId) {
        let until = self.now + LOAN_MIN.max(self.timeout().times(4));
        self.shared.taken_versions.lend(id, until);
    }

    pub(super) fn size(&self) -> ClusterSize {
        self.shared.options.configuration.size()
    }

    /// Returns the time within which a quorum usually answers.
    pub(super) fn timeout(&self) -> Span {
        self.shared.timeout()
    }

    pub(super) fn generation(&self) -> Generation {
        self.shared.options.configuration.generation()
    }

    pub(super) fn everyone(&self) -> impl Iterator<Item = ReplicaId> + use<> {
        self.shared.options.configuration.replicas()
    }

    /// Opens a request, and sends it to these replicas.
    pub(super) fn ask(
        &mut self,
        to: impl IntoIterator<Item = ReplicaId>,
        body: ClientBody,
    ) -> RequestId {
        let (request, body) = (self.new_request_id(), Arc::new(body));
        self.ask_each(request, to.into_iter().map(|to| (to, Arc::clone(&body))));
        request
    }

    /// The general form of [`Step::ask`]: each replica has its own body, and the caller gets the id
    /// from [`Step::new_request_id`].
    pub(super) fn ask_each(
        &mut self,
        request: RequestId,
        bodies: impl IntoIterator<Item = (ReplicaId, Arc<ClientBody>)>,
    ) {
        let bodies: BTreeMap<_, _> = bodies.into_iter().collect();
        let bytes = bodies.values().next().map_or(0, codec::encoded_len);
        self.shared.window.on_request(self.op_id, bytes, self.now);
        let upload = Span::from_millis((bytes * bodies.len()) as u64 / SLOWEST_LINK_BYTES_PER_MS);
        let interval = self.shared.options.resend.max(self.timeout()).max(upload);
        let requests = &mut self.shared.requests;
        let messages = requests.open(self.op_id, request, bodies, interval, self.now);
        self.shared.batcher.add_new_request(request);
        self.post(messages);
    }

    /// Sends an open request again to replicas that were asked before, and expects new answers from
    /// them.
    pub(super) fn ask_again(
        &mut self,
        request: RequestId,
        to: impl IntoIterator<Item = ReplicaId>,
    ) {
        let (requests, now) = (&mut self.shared.requests, self.now);
        let message = |to| requests.ask_again(request, to, now);
        let messages = to.into_iter().filter_map(message).collect();
        self.post(messages);
    }

    /// Sends an open request to replicas that were not asked yet.
    pub(super) fn ask_also(&mut self, request: RequestId, to: &[ReplicaId]) {
        let messages = self.shared.requests.ask_also(request, to, self.now);
        self.post(messages);
    }

    /// Replaces the body of an open request for one replica, without sending it. Returns whether
    /// the body has changed.
    pub(super) fn set_body(&mut self, request: RequestId, to: ReplicaId, body: ClientBody) -> bool {
        self.shared.requests.set_body(request, to, body)
    }

    pub(super) fn new_request_id(&mut self) -> RequestId {
        self.shared.requests.new_id()
    }

    /// Sends a fire-and-forget message: it has no reply, and is not retransmitted.
    pub(super) fn tell(&mut self, to: impl IntoIterator<Item = ReplicaId>, body: ClientBody) {
        let (request, body) = (self.new_request_id(), Arc::new(body));
        let messages = to.into_iter().map(|to| (to, request, Arc::clone(&body)));
        self.post(messages.collect());
    }

    /// Stops retransmitting a request, and ignores further replies to it.
    pub(super) fn close(&mut self, request: RequestId) {
        self.shared.requests.close(request);
    }

    /// Reports a fault of a replica, to be logged.
    pub(super) fn accuse(&mut self, replica: ReplicaId, what: impl Display) {
        self.out.faults.push((replica, what.to_string()));
    }

    /// Returns the verified value, or reports a fault of the replica that sent it.
    pub(super) fn checked<T>(
        &mut self,
        from: ReplicaId,
        result: Result<T, InvalidMessage>,
    ) -> Option<T> {
        match result {
            Ok(valid) => Some(valid),
            Err(invalid) => {
                self.accuse(from, invalid);
                None
            }
        }
    }

    /// Adds a new entry to the messages to be signed. Returns the id of its version 0.
    pub(super) fn queue_entry(
        &mut self,
        space: SpaceName,
        tuple_for: impl FnOnce(&VersionId) -> NewTuple,
    ) -> Result<VersionId, Malformed> {
        let me = self.shared.me;
        let id = VersionId::written(space, me.key, me.session, self.shared.next_seq);
        let new = tuple_for(&id);
        let payload = EntryPayload {
            id,
            tuple: new.tuple,
            attributes: new.attributes,
        };
        payload.well_formed(&me.key)?;
        self.shared.next_seq.0 += 1;
        self.queue_for_signing(Kind::Entry, codec::encode(&payload));
        Ok(payload.id)
    }

    /// Adds a new take request to the messages to be signed. Other operations of this client skip
    /// the version until [`Step::end_take`], or until `f+1` replicas have refused the request
    /// temporarily.
    pub(super) fn begin_take(
        &mut self,
        id: VersionId,
        content: ContentHash,
        replacement: Option<NewTuple>,
    ) -> Result<TakeRequest, Malformed> {
        let (me, number) = (self.shared.me, self.shared.takes.allocate());
        let take = TakeRequest {
            client: me.key,
            session: me.session,
            number,
            generation: self.generation().number,
            id,
            content,
            replacement,
        };
        take.well_formed(&me.key)
            .inspect_err(|_| self.shared.takes.settle(number))?;
        self.queue_for_signing(Kind::Take, codec::encode(&take));
        self.shared
            .taken_versions
            .begin_attempt(&take.id, self.op_id);
        Ok(take)
    }

    /// Notes that the outcome of a take request is known, or that the request will never be sent.
    pub(super) fn end_take(&mut self, take: &TakeRequest) {
        self.shared.takes.settle(take.number);
        self.shared.taken_versions.end_attempt(&take.id);
    }

    fn queue_for_signing(&mut self, kind: Kind, payload: Vec<u8>) {
        let window = &mut self.shared.window;
        window.on_request(self.op_id, payload.len(), self.now);
        self.shared
            .batcher
            .add_unsigned(self.op_id, self.now, kind, payload);
    }

    fn post(&mut self, messages: Vec<Addressed>) {
        if messages.is_empty() {
            return;
        }
        self.shared.batcher.add(self.op_id, self.now);
        self.shared.post(messages, self.out);
    }
}
