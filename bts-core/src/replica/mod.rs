//! The replica, a state machine. This file is the *dispatcher*: it passes each input to the part
//! that handles it, and tells all parts when a version arrives or is removed.
//!
//! | part | purpose |
//! |---|---|
//! | `kernel` | holds the durable state. Only the kernel can vote, sign, and mutate this state |
//! | `takes` | decides which take request wins |
//! | `reads` | finds matches, and keeps indexes, waiters and watches |
//! | `repair` | fetches what the replica has missed, and collects old decisions |
//! | `expiry` | agrees with peers that a content has expired |
//!
//! Each part owns its state. Handlers receive the `context`, which holds the kernel and collects
//! their effects. `expiry` and `repair` also receive `takes`, to which they pass take requests.
//! `writes` and `quota` check what may be stored.

mod collections;
mod context;
mod expiry;
mod id_map;
pub(crate) mod kernel;
mod options;
mod outputs;
mod quota;
mod reads;
mod repair;
mod report;
mod takes;
mod timers;
mod writes;

use std::sync::Arc;

use crate::configuration::Configuration;
use crate::content::{Content, ContentProof, DecidedTake, Decision, HeldContent};
use crate::crypto::sign::SignedBytes;
use crate::file::Anchor;
use crate::ids::{ClientId, ContentHash, Lsn, PublicKey, ReplicaId, RequestId, VersionId};
use crate::message::{
    AntiEntropyProgress, ClientBody, ClientRequest, FetchReply, FetchTarget, PeerMessage, Refused,
    ReplyBody, StatusReport, TakeMessage,
};
use crate::precheck::Prechecked;
use crate::time::{Span, Time};
use crate::{counters, key};

pub use context::DiskState;
pub use expiry::RemainingTtls;
pub use kernel::{BadRecord, DecodedRecord, Outgoing, Record, Unreplayable, WalReader};
pub use options::{Limits, Options};
pub use outputs::{EntryAnchors, Event, Outputs, Principal, Timeliness};
pub use report::Charges;

use context::{Context, Deferred, Need, PageForm, PageRequest};
use expiry::Expiries;
use kernel::{DecisionOrder, Kernel};
use quota::accounts::Accounts;
use reads::Readers;
use repair::{Repair, collector};
use takes::Instances;
use timers::Timer;

/// Batching delay for closing the instances of versions that the replica has removed without their
/// decisions.
const CLOSE_STALE_AFTER: Span = Span::from_millis(100);

/// Maximum number of timers that run in one tick.
const TIMERS_AT_ONCE: usize = 256;

#[derive(Clone, Debug)]
pub enum Input {
    /// A client session connected, and its Hello was accepted.
    ClientConnected(ClientId),
    /// The last connection of a client session ended.
    ClientDisconnected(ClientId),
    /// A request of a connected client.
    Client(ClientId, ClientRequest),
    /// The connection to a peer is up. The number says where the peer expects this replica's stream
    /// of decisions to continue. It is `stream_next` in the peer's answer to the Hello.
    PeerConnected(ReplicaId, u64),
    /// The connection to a peer is down.
    PeerDisconnected(ReplicaId),
    /// A message that a peer sent on its own connection.
    Peer(ReplicaId, PeerMessage),
    /// The signed part of the next message is valid. The replica need not verify it again.
    Prechecked(Prechecked),
    /// All records up to this one are on disk.
    Synced(Lsn),
    /// [`Replica::deadline`] is reached. Timers run only with this input.
    Tick,
    /// The queueing delay: the oldest waiting messages of `f+1` peers arrived this long ago.
    /// Applies until the next `Behind`.
    Behind(Span),
    /// The state of the disk has changed.
    Disk(DiskState),
    /// The disk has grown or shrunk. Sets the new sizes of a quota and of the store.
    Capacity { quota_bytes: u64, store_bytes: u64 },
    /// The replica begins to serve, after a start or a pause. Resumes these timers, and
    /// begins the grace period of leases. No tick and no message may precede this input.
    Serve(RemainingTtls),
    /// A light change or a backup has led to this configuration. The caller has verified
    /// the transition, and has closed all connections.
    Reconfigured(Arc<Configuration>),
}

#[derive(Debug)]
pub struct Replica {
    ctx: Context,
    /// Consensus instances that are not decided yet.
    instances: Instances,
    /// Reads and waiters.
    readers: Readers,
    repair: Repair,
    expiries: Expiries,
}

impl Replica {
    /// Creates a replica without any entry.
    pub fn new(options: Options) -> Self {
        let accounts = Accounts::new(Arc::clone(&options.configuration), &options.limits);
        Self::with_state(
            Kernel::new(&options),
            accounts,
            Readers::new(&options),
            options,
        )
    }

    /// Restores a replica from the records of its write-ahead log. All of them must be durable
    ///
    ///
    /// Sessions, absence checks, waiters and reservations are lost. Received messages about pending
    /// instances are lost too, but clients and peers retransmit them.
    pub fn restore(
        options: Options,
        now: Time,
        log: impl IntoIterator<Item = (Lsn, Record)>,
        out: &mut Outputs,
    ) -> Result<Self, Unreplayable> {
        let mut reader = WalReader::new(options.configuration.clone());
        let log = log.into_iter();
        let read = log.map(|(lsn, record)| (lsn, reader.read(record)));
        Self::restore_read(options, now, read, out)
    }

    /// Restores a replica from records that a [`WalReader`] has read, in the order of the WAL.
    pub fn restore_read(
        options: Options,
        now: Time,
        log: impl IntoIterator<Item = (Lsn, DecodedRecord)>,
        out: &mut Outputs,
    ) -> Result<Self, Unreplayable> {
        let mut accounts = Accounts::new(Arc::clone(&options.configuration), &options.limits);
        let mut readers = Readers::new(&options);
        readers.begin_replay();
        let (kernel, decisions) =
            Kernel::restore(&options, log, &mut (&mut accounts, &mut readers))?;
        readers.end_replay(kernel.state());
        let mut replica = Self::with_state(kernel, accounts, readers, options);
        replica.ctx.now = now;
        replica.ctx.accounts.end_replay();
        takes::resume_transit(&mut replica.ctx);
        for (lsn, id) in decisions {
            replica.repair.streams.continue_after(lsn);
            // Otherwise the decision is checked when its replacement is removed.
            if !replica.ctx.state().is_replacement_present(&id) {
                replica.repair.collector.check_soon(&mut replica.ctx, id);
            }
        }
        replica.expiries.restart(&mut replica.ctx);
        replica.instances.reopen(&mut replica.ctx);
        replica.run_until_idle();
        replica.ctx.drain_into(out);
        Ok(replica)
    }

    fn with_state(kernel: Kernel, accounts: Accounts, readers: Readers, options: Options) -> Self {
        Self {
            instances: Instances::default(),
            readers,
            repair: Repair::default(),
            expiries: Expiries::default(),
            ctx: Context::new(kernel, accounts, options),
        }
    }

    /// Handles an input, and adds its effects to `out`.
    pub fn handle(&mut self, now: Time, input: Input, out: &mut Outputs) {
        self.ctx.now = self.ctx.now.max(now);
        self.ctx.backlog.advance(self.ctx.now);
        let logged = self.ctx.kernel.last_lsn();
        self.handle_input(input);
        if self.ctx.kernel.last_lsn() > logged {
            self.repair.streams.announce_position_soon(&mut self.ctx);
        }
        self.ctx.drain_into(out);
    }

    fn handle_input(&mut self, input: Input) {
        let is_tick = matches!(input, Input::Tick);
        match input {
            Input::ClientConnected(client) => {
                self.ctx.sessions.connect(client);
                self.readers.connect(client, self.ctx.now);
            }
            Input::ClientDisconnected(client) => self.on_client_disconnected(client),
            Input::Client(from, request) => self.on_client(from, request),
            Input::PeerConnected(peer, stream_next) => {
                self.on_peer_connected(peer, stream_next);
            }
            Input::PeerDisconnected(peer) => {
                self.ctx.connected.remove(peer);
                self.repair.anti_entropy.interrupt(peer);
            }
            Input::Peer(from, message) => self.on_peer(from, message),
            Input::Prechecked(prechecked) => return self.ctx.prechecks.set(prechecked),
            Input::Synced(lsn) => self.ctx.kernel.on_synced(lsn),
            Input::Tick => self.on_tick(),
            Input::Behind(span) => self.ctx.backlog.set_behind(span),
            Input::Serve(ttls) => {
                self.expiries.resume(&mut self.ctx, ttls);
                self.repair.collector.on_behind(self.ctx.now);
            }
            Input::Reconfigured(next) => self.ctx.enter(next),
            Input::Disk(disk) => self.on_disk_state(disk),
            Input::Capacity {
                quota_bytes,
                store_bytes,
            } => {
                self.ctx.accounts.set_limits(quota_bytes, store_bytes);
            }
        }
        if self.ctx.can_log() {
            self.run_until_idle();
            self.repair.anti_entropy.on_answered(&mut self.ctx);
        }
        if is_tick || !self.readers.has_backlog() {
            self.readers.send_notifications(&mut self.ctx);
        }
    }

    /// Does a bounded part of the background work that earlier inputs have left. Only ticks do this
    /// work, so that no request waits for it twice, no sender is charged for it, and the driver can
    /// limit its share of the time.
    fn on_tick(&mut self) {
        // Runs even if the disk is full, because the replica still answers reads.
        for read in self.readers.on_tick(self.ctx.now) {
            self.on_deferred(read);
        }
        if self.ctx.can_log() {
            self.on_timers();
        }
    }

    /// Applies new decisions, handles deferred messages, and sends votes, until none is left.
    fn run_until_idle(&mut self) {
        loop {
            for id in std::mem::take(&mut self.ctx.urgent) {
                self.instances.on_urgent(&self.ctx, &id);
            }
            if let Some(decided) = self.instances.next_decided() {
                self.apply_or_defer(Principal::Replica(self.ctx.options.id), &decided);
            } else if let Some(message) = self.ctx.deferred_for_version.next() {
                self.on_deferred(message);
            } else if !self.instances.send_votes(&mut self.ctx) {
                return;
            }
        }
    }

    fn collect(&mut self) {
        if !self.has_compared_contents() {
            self.repair.collector.on_behind(self.ctx.now);
        }
        self.repair.collector.on_timer(&mut self.ctx);
    }

    fn on_deferred(&mut self, message: Deferred) {
        match message {
            Deferred::Peer(from, message) => self.on_peer(from, message),
            Deferred::Client(from, request, body) => {
                if !self.ctx.refuse_if_disk_full(from, request, &body) {
                    self.dispatch(from, request, body);
                }
            }
            Deferred::List(from, request, page) => {
                self.readers.on_list(&mut self.ctx, from, request, page)
            }
            Deferred::Count(from, request, count, arrived) => {
                self.readers
                    .on_count(&mut self.ctx, from, request, count, arrived);
            }
            Deferred::Get(from, request, version) => {
                reads::reply_current(&mut self.ctx, from, request, &version);
            }
        }
    }

    /// Returns the time of the next [`Input::Tick`] that the replica needs, and the reason.
    pub fn deadline(&self) -> Option<(Time, &'static str)> {
        let timer = self.ctx.effects.timers.next();
        let timer = timer.map(|(at, timer)| (at, timer.reason()));
        let timer = timer.filter(|_| self.ctx.can_log());
        timer.into_iter().chain(self.readers.due()).min()
    }

    /// Returns where this peer should resume its stream of decisions. The driver sends this
    /// position in the answer to the peer's Hello.
    pub fn stream_next(&self, peer: ReplicaId) -> u64 {
        self.repair.streams.expected_next(peer)
    }

    /// Returns the time that each running TTL had left at the last input, for [`Input::Serve`].
    pub fn remaining_ttls(&self) -> RemainingTtls {
        self.expiries.remaining(self.ctx.now)
    }

    /// Returns whether the replica prefers to delay a stop, because its snapshot would
    /// still differ much from its peers' snapshots, or because the stop would prolong an expired
    /// lease.
    pub fn is_catching_up(&self) -> bool {
        !self.has_compared_contents()
            || self.repair.collector.is_behind(self.ctx.now)
            || self.expiries.has_overdue_lease(self.ctx.now)
    }

    fn has_compared_contents(&self) -> bool {
        let peers = self.repair.anti_entropy.progress(self.ctx.connected);
        AntiEntropyProgress::is_caught_up(&peers, self.ctx.size.quorum())
    }

    /// Returns whether a checkpoint is worth its pause, if the write-ahead log has this length in
    /// bytes.
    pub fn checkpoint_helps(&self, log_bytes: u64) -> bool {
        self.ctx.accounts.checkpoint_helps(log_bytes)
    }

    /// Returns the records for a [snapshot](crate::reconfiguration::write_snapshot) of the replica
    /// at this instant. The call only copies pointers, so another thread can write the snapshot
    /// while the replica continues.
    pub fn live_records(&self) -> impl Iterator<Item = Record> + Send + use<> {
        self.ctx.state().live_records()
    }

    /// Returns what is charged to a client key.
    pub fn charges(&self, key: PublicKey) -> Charges {
        let (ctx, accounts) = (&self.ctx, self.ctx.accounts.all_of(key));
        Charges {
            stored_bytes: accounts.flat_map(|account| account.quotas()).sum(),
            waiting_bytes: self.readers.charged_to(&key)
                + ctx.deferred_for_version.charged_to(key)
                + ctx.kernel.unsynced_bytes_of(&key),
            open_votes: self.instances.open_votes_of(&key),
            fetches: ctx.fetches.charged_to(&key),
            sessions: ctx.sessions.count_of(key),
        }
    }

    /// Returns the id and the hash of each present content, in the order of their ids.
    pub fn present_contents(&self) -> impl Iterator<Item = (VersionId, ContentHash)> {
        let contents = self
            .ctx
            .state()
            .present_after(None)
            .flat_map(|(_, contents)| contents);
        contents.map(|held| (held.id(), held.hash()))
    }

    /// Returns the entries that may have anchors.
    pub fn anchor_entries(&self) -> impl Iterator<Item = VersionId> {
        let all = self.ctx.state().all_contents().map(|held| held.id());
        all.filter(|id| id.space().holds_files()).map(|id| id.at(0))
    }

    /// Returns the anchors in the current version of an entry.
    pub fn anchors_in(&self, entry: &VersionId) -> EntryAnchors {
        let state = self.ctx.state();
        let current = state.current(entry);
        let contents = state.contents(&current);
        EntryAnchors {
            entry: entry.at(0),
            anchors: contents
                .filter_map(|content| Anchor::of(&content))
                .collect(),
            lsn: self.ctx.kernel.last_lsn(),
        }
    }

    /// Returns the versions whose decisions are kept, and their winners.
    pub fn kept(&self) -> impl Iterator<Item = (VersionId, ClientId)> {
        let kept = self.ctx.state().kept_from(Lsn(0));
        kept.map(|(_, decided)| (decided.id(), decided.taker()))
    }

    /// Returns a status report without evidence, waiters and accused clients.
    pub fn summary(&self) -> StatusReport {
        report::summary(&self.ctx, &self.readers, &self.repair)
    }

    fn on_client(&mut self, from: ClientId, message: ClientRequest) {
        let ctx = &mut self.ctx;
        if !ctx.refuse_if_disk_full(from, message.request, &message.body) {
            self.repair
                .collector
                .on_settled(ctx, from, message.settled_below);
            self.dispatch(from, message.request, message.body);
        }
    }

    fn dispatch(&mut self, from: ClientId, request: RequestId, body: ClientBody) {
        let ctx = &mut self.ctx;
        match body {
            ClientBody::Out { entry } => self.on_out(from, request, entry),
            ClientBody::Read(read) => self.readers.on_read(ctx, from, request, read),
            ClientBody::StillEmpty { check, nonce } => {
                self.readers
                    .on_still_empty(ctx, from, request, check, nonce);
            }
            ClientBody::WriteBack { id, content } => {
                self.on_write_back(from, request, &id, content);
            }
            ClientBody::Take(take) => self.on_take(from, request, take),
            ClientBody::Fetch { id, hash } => {
                reads::on_fetch(ctx, from, request, id, hash);
            }
            ClientBody::RemovalHint { id } => repair::on_removal_hint(ctx, from, &id),
            ClientBody::Cancel { waiter } => self.readers.on_cancel(ctx, (from, waiter)),
            ClientBody::Inspect => {
                let report = Box::new(report::report(ctx, &self.readers, &self.repair, &from));
                self.ctx.reply(from, request, ReplyBody::Report(report));
            }
            ClientBody::Spaces { after } => {
                let page = report::spaces(ctx, &from.key, after.as_ref());
                self.ctx.reply(from, request, ReplyBody::Spaces(page));
            }
            ClientBody::List {
                space,
                template,
                after,
            } => {
                let page = PageRequest::new(ctx, space, template, after, PageForm::Contents);
                self.readers.on_list(ctx, from, request, page);
            }
            ClientBody::ListIds {
                space,
                template,
                after,
            } => {
                let page = PageRequest::new(ctx, space, template, after, PageForm::Ids);
                self.readers.on_list(ctx, from, request, page);
            }
            ClientBody::ListSummaries {
                space,
                template,
                after,
                outline_fields,
            } => {
                let form = PageForm::Summaries(outline_fields);
                let page = PageRequest::new(ctx, space, template, after, form);
                self.readers.on_list(ctx, from, request, page);
            }
            ClientBody::Settle => collector::on_last_watermark(ctx, from, request),
            ClientBody::Get { id } => reads::on_get(ctx, from, request, &id),
            ClientBody::Watch(watch) => self.readers.on_watch(ctx, from, request, watch),
            ClientBody::Count(count) => {
                let arrived = ctx.kernel.last_lsn();
                self.readers.on_count(ctx, from, request, count, arrived);
            }
        }
    }

    fn on_peer(&mut self, from: ReplicaId, message: PeerMessage) {
        if self.ctx.drop_if_disk_full(&message) {
            return;
        }
        let ctx = &mut self.ctx;
        match message {
            PeerMessage::Promise { promise, takes } => {
                self.instances.on_promise(ctx, from, promise, takes);
            }
            PeerMessage::Propose(proposal) => self.instances.on_propose(ctx, from, proposal),
            PeerMessage::Votes(votes) => self.instances.on_votes(ctx, from, votes),
            PeerMessage::Decide(decision) => self.on_peer_decide(from, decision),
            PeerMessage::Applied { after, items, .. } => {
                self.repair
                    .streams
                    .on_applied(ctx, &mut self.repair.collector, from, after, items);
            }
            PeerMessage::Resume { next } => self.repair.streams.on_resume(ctx, from, next),
            PeerMessage::RangeDigest(digest) => {
                self.repair.anti_entropy.on_range_digest(ctx, from, digest);
            }
            PeerMessage::RangeContents(answer) => {
                self.repair
                    .anti_entropy
                    .on_range_contents(ctx, from, answer);
            }
            PeerMessage::Fetch(key) => repair::on_peer_fetch(ctx, &self.instances, from, key),
            PeerMessage::FetchReply(reply) => self.on_fetch_reply(from, reply),
            PeerMessage::NotHeld(key) => self.repair.on_not_held(ctx, from, key),
            PeerMessage::Collected { id, until } => {
                if self.repair.on_collected(ctx, from, &id, until) {
                    self.drop_entry(&id);
                }
            }
            PeerMessage::Expired(id, hash) => {
                self.expiries
                    .on_expired(ctx, &mut self.instances, from, &id, hash);
            }
            PeerMessage::Clock { .. } => {}
        }
    }

    fn on_peer_connected(&mut self, peer: ReplicaId, next: u64) {
        self.ctx.connected.insert(peer);
        self.repair.on_peer_connected(&mut self.ctx, peer, next);
        self.instances.on_peer_connected(&mut self.ctx, peer);
    }

    fn on_client_disconnected(&mut self, client: ClientId) {
        self.ctx.sessions.leave(client);
        self.readers.disconnect(client, self.ctx.now);
        self.ctx
            .deferred_for_version
            .drop_sender(Principal::Client(client));
        collector::release_watermark(&mut self.ctx, &client);
        let later = self.ctx.now + collector::LAST_WATERMARK_WAITS;
        self.ctx.effects.arm(Timer::Sessions, later);
    }

    fn on_sessions_timer(&mut self) {
        self.readers.reservations.drop_abandoned();
        collector::drop_last_watermarks(&mut self.ctx);
    }

    fn on_disk_state(&mut self, disk: DiskState) {
        if self.ctx.set_disk_state(disk) {
            // Peers may hold entries that were refused here.
            for peer in self.ctx.connected.iter() {
                self.repair.anti_entropy.start_pass(&mut self.ctx, peer);
            }
        }
    }

    /// Runs timers that are due, at most `TIMERS_AT_ONCE`. A timer that a handler arms for the
    /// current instant runs in the next tick.
    fn on_timers(&mut self) {
        let mut due = Vec::new();
        while due.len() < TIMERS_AT_ONCE
            && let Some(timer) = self.ctx.effects.timers.pop_due(self.ctx.now)
        {
            due.push(timer);
        }
        for timer in due {
            let ctx = &mut self.ctx;
            match timer {
                Timer::AntiEntropy => self.repair.anti_entropy.on_timer(ctx),
                Timer::MaybeRemoved(peer) => {
                    self.repair.anti_entropy.on_maybe_removed_timer(ctx, peer)
                }
                Timer::Fetch(key) => {
                    ctx.on_fetch_timer(&key, repair::has_fetched(ctx, &self.instances, &key));
                }
                Timer::Expiry(lane) => self.expiries.on_timer(ctx, &mut self.instances, lane),
                Timer::Collect => self.collect(),
                Timer::Instance(id) if ctx.state().is_removed(id.id()) => {
                    self.end_instance(id.id());
                }
                Timer::Instance(id) => self.instances.advance(ctx, id.id()),
                Timer::Offers(author) => self.readers.on_offer_timer(ctx, author),
                Timer::Orphans(id) => self.expiries.start_timers_of_orphans(ctx, id.id()),
                Timer::Position => self.repair.streams.on_position_timer(ctx),
                Timer::Sessions => self.on_sessions_timer(),
                Timer::StaleInstances => self.close_stale_instances(),
                Timer::Pass(peer) => self.repair.anti_entropy.on_pass_timer(ctx, peer),
                Timer::Refetch(peer) => ctx.on_refetch_timer(peer),
                Timer::Repeat(peer) => self.instances.on_repeat_timer(ctx, peer),
                Timer::Announce => self.repair.streams.on_announce_timer(ctx),
                Timer::Votes => {}
            }
        }
    }
}

/// The inputs that can store or remove a version. These concern all parts.
impl Replica {
    /// Stores and acknowledges an entry.
    fn on_out(&mut self, from: ClientId, request: RequestId, entry: SignedBytes) {
        let entry = match self.ctx.prechecks.entry(&self.ctx.verifier, entry) {
            Ok(entry) => entry,
            Err(invalid) => return self.ctx.refuse_invalid(from, request, invalid),
        };
        match writes::admit_out(&self.ctx, from, entry) {
            Ok(content) => {
                self.insert(&content, None);
                self.ctx
                    .kernel
                    .acknowledge((from, request), &content.id, &content.hash);
            }
            Err(refused) => self.ctx.refuse(from, request, refused),
        }
    }

    /// Read repair: stores a content that a reader found at fewer than `q` replicas (R-4.2b).
    fn on_write_back(
        &mut self,
        from: ClientId,
        request: RequestId,
        id: &VersionId,
        content: Content,
    ) {
        let Some(held) = writes::admit_write_back(&mut self.ctx, from, request, id, content) else {
            return;
        };
        if self.ctx.state().lacks(id, &held.hash)
            && let Err(refused) = self.store_copy(Principal::Client(from), &held)
        {
            return self.ctx.refuse(from, request, refused);
        }
        writes::answer_write_back(&mut self.ctx, from, request, &held);
    }

    fn on_take(&mut self, from: ClientId, request: RequestId, message: TakeMessage) {
        let Some((take, content)) = takes::verify(&mut self.ctx, from, request, message) else {
            return;
        };
        if let Some(content) = &content
            && let Err(refused) = self.store_copy(Principal::Client(from), content)
        {
            takes::await_content(&mut self.ctx, from, request, &take);
            if !self.insert_in_transit(Principal::Client(from), content) {
                self.ctx.refuse(from, request, refused);
            }
            return;
        }
        let ctx = &mut self.ctx;
        let content = content.map(|content| content.to_wire());
        if self
            .instances
            .on_take(ctx, from, request, take.clone(), content)
        {
            self.readers.on_first_vote(ctx, &take, from);
        }
    }

    fn on_fetch_reply(&mut self, from: ReplicaId, reply: FetchReply) {
        let (ctx, by) = (&mut self.ctx, Principal::Replica(from));
        match reply {
            FetchReply::Content(id, content) if self.repair.expects(ctx, from, &id) => {
                if let Some(held) = writes::admit_fetched(ctx, by, &id, content)
                    && self.store_copy(by, &held).is_err()
                {
                    self.repair.anti_entropy.skip_creator_of(from, &id);
                    self.insert_in_transit(by, &held);
                }
                self.repair.anti_entropy.note_answer(from);
            }
            FetchReply::Content(..) => {}
            FetchReply::Take(take) => match ctx.verifier.take(take) {
                Ok(take) => self
                    .repair
                    .on_take_fetched(ctx, &mut self.instances, from, take),
                Err(invalid) => ctx.report_invalid(by, invalid),
            },
        }
    }

    /// Stores a verified content that did not arrive by an `out` request. Returns a refusal if it
    /// does not fit.
    fn store_copy(&mut self, by: Principal, content: &HeldContent) -> Result<(), Refused> {
        match &content.proof {
            ContentProof::Entry(_) => self.insert_copy(by, content),
            ContentProof::Replacement(decided) => {
                self.ctx.check_can_log()?;
                self.apply_or_defer(by, decided);
                Ok(())
            }
        }
    }

    /// Inserts an entry that did not arrive by an `out` request. If the creator's own quota is
    /// full, charges the entry to a copy quota.
    fn insert_copy(&mut self, by: Principal, content: &HeldContent) -> Result<(), Refused> {
        if !self.ctx.state().lacks(&content.id, &content.hash) {
            return Ok(());
        }
        let sender = match by {
            Principal::Client(reader) => reader.key,
            Principal::Replica(_) => content.author(),
        };
        let copy_quota_of = self.ctx.copy_quota_for(content, sender)?;
        self.insert(content, copy_quota_of);
        Ok(())
    }

    /// Inserts an entry that does not fit, if a deferred take request waits to remove it (*in
    /// transit*, R-7.5). Returns whether the entry was inserted. The insertion wakes the request.
    fn insert_in_transit(&mut self, by: Principal, content: &HeldContent) -> bool {
        let Some(take) = self.instances.take_in_transit(&self.ctx, by, content) else {
            return false;
        };
        self.ctx.accounts.begin_transit(content.hash);
        if matches!(by, Principal::Client(_)) {
            self.ctx
                .accounts
                .count_supplied(content.author(), content.id.space());
        }
        self.insert(content, Some(take.client));
        self.instances.vote_for(&mut self.ctx, &take);
        true
    }

    /// Inserts a content of version 0, unless the replica holds it or the entry was removed. A
    /// second content of one id proves that the creator is faulty, and is stored too.
    fn insert(&mut self, content: &HeldContent, copy_quota_of: Option<PublicKey>) {
        let id = &content.id;
        if !self.ctx.state().lacks(id, &content.hash) {
            return;
        }
        let ctx = &mut self.ctx;
        writes::report_second_content(ctx, content);
        ctx.kernel.insert(
            content.clone(),
            copy_quota_of,
            &mut (&mut ctx.accounts, &mut self.readers),
        );
        self.on_present(content);
        self.instances.advance(&mut self.ctx, &content.id);
    }

    /// Tells the components that an `out` or a swap has stored a content.
    fn on_present(&mut self, content: &HeldContent) {
        self.readers.on_present(&mut self.ctx, content);
        self.expiries.track(&mut self.ctx, content);
        self.ctx.deferred_for_version.wake(&content.id);
        self.note_if_anchor(&content.id);
    }

    fn note_if_anchor(&mut self, id: &VersionId) {
        if !id.space().holds_files() {
            return;
        }
        let passes = self.repair.anti_entropy.progress(self.ctx.connected);
        let timeliness = if AntiEntropyProgress::is_caught_up(&passes, self.ctx.size.quorum()) {
            Timeliness::Current
        } else {
            Timeliness::Late
        };
        let changed = Event::AnchorChanged(id.at(0), timeliness);
        self.ctx.effects.report(changed);
    }

    /// Handles a decision that a peer has applied and logged.
    fn on_peer_decide(&mut self, from: ReplicaId, decision: Decision) {
        self.repair.anti_entropy.note_answer(from);
        let by = Principal::Replica(from);
        match self.ctx.verifier.decision(decision) {
            Ok(decided) => {
                self.apply_or_defer(by, &decided);
                if from != self.ctx.options.id {
                    self.repair.collector.on_peer_applied(
                        &mut self.ctx,
                        decided.id(),
                        decided.hash(),
                        from,
                    );
                }
            }
            Err(invalid) => self.ctx.report_invalid(by, invalid),
        }
    }

    /// Applies a decision, or defers it until the decisions about earlier versions have arrived.
    fn apply_or_defer(&mut self, by: Principal, decided: &Arc<DecidedTake>) {
        let Applied::Lacks(earlier) = self.apply_decision(decided) else {
            return;
        };
        match by {
            Principal::Replica(peer) => {
                let decide = PeerMessage::Decide(decided.to_wire());
                self.ctx
                    .defer(&earlier, Need::Decision, Deferred::Peer(peer, decide));
            }
            // The caller defers the request that contains the decision.
            Principal::Client(_) => self.ctx.fetch(FetchTarget::Decision(earlier), by),
        }
    }

    /// Applies a decision if it is the next one of its entry (R-4.5a), and tells all components.
    fn apply_decision(&mut self, decided: &Arc<DecidedTake>) -> Applied {
        let id = decided.id();
        let current = self.ctx.state().current(id);
        let next = match self.ctx.kernel.order_of(decided) {
            DecisionOrder::Past => return Applied::Done,
            DecisionOrder::Early => return Applied::Lacks(current),
            DecisionOrder::Next(next) => next,
        };
        self.instances
            .find_conflicting_votes(&mut self.ctx, decided.certificate());
        self.readers.on_removing(&self.ctx, &current);
        self.ctx
            .kernel
            .decide(next, &mut (&mut self.ctx.accounts, &mut self.readers));
        self.ctx.count(counters::DECIDED);
        self.repair.publish(&mut self.ctx, decided);
        self.readers
            .reservations
            .on_taken(id, decided.take().client, self.ctx.now);
        self.instances.note_decision_time(&self.ctx, decided);
        if current != *id {
            self.after_removal_without_decision(&current, id.version());
        }
        self.end_instance(id);
        if let Some(replacement) = decided.replacement() {
            self.on_present(&replacement);
            self.ctx.on_current(&replacement.id);
        }
        if let Some(next) = key::neighbor_in_log(id, 1) {
            // The entry belongs to a client's append-only log, whose next index can be written from
            // now on.
            self.ctx.deferred_for_version.wake(&next);
            self.instances.advance(&mut self.ctx, &next);
        }
        Applied::Done
    }

    /// Closes the instance of a removed version. Ends the version's offers and fetches, and wakes
    /// the messages that waited for the version.
    fn end_instance(&mut self, id: &VersionId) {
        self.note_if_anchor(id);
        self.readers.end_offers(id);
        self.expiries.on_removed(&mut self.ctx, id);
        self.instances.close(&mut self.ctx, id);
        self.ctx.close_fetch(&FetchTarget::Decision(id.clone()));
        self.ctx.deferred_for_version.wake(id);
    }

    /// Removes an entry without its decision. `id` is its current version.
    fn drop_entry(&mut self, id: &VersionId) {
        self.readers.on_removing(&self.ctx, id);
        self.ctx
            .kernel
            .remove_without_decision(id, &mut (&mut self.ctx.accounts, &mut self.readers));
        self.after_removal_without_decision(id, u64::MAX);
    }

    /// Cleans up after the replica has removed the versions from `first` to before `until` without
    /// their decisions.
    fn after_removal_without_decision(&mut self, first: &VersionId, until: u64) {
        self.end_instance(first);
        self.repair
            .on_removed_without_decision(&mut self.ctx, first, until);
        let soon = self.ctx.now + CLOSE_STALE_AFTER;
        self.ctx.effects.arm(Timer::StaleInstances, soon);
    }

    /// Closes the instances of versions that can never become present any more.
    fn close_stale_instances(&mut self) {
        self.ctx.kernel.drop_stale_votes();
        let stale = self
            .instances
            .ids()
            .filter(|id| self.ctx.state().is_removed(id));
        let stale: Vec<_> = stale.cloned().collect();
        stale.iter().for_each(|id| self.end_instance(id));
    }
}

/// The result of an attempt to apply a decision.
#[derive(Debug, PartialEq, Eq)]
enum Applied {
    /// The decision is applied, or was before.
    Done,
    /// The decision about this earlier version of the entry must be applied first (R-4.5a).
    Lacks(VersionId),
}
