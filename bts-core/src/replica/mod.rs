//! The replica, a state machine. This file passes each input to its handler.
//!
//! - The `kernel` holds the durable state. Only the kernel can vote, sign, and mutate this state.
//! - The `derived` state follows from the durable state: the indexes, the journal, and the used quotas.
//! - The `context` holds both, and whatever else all handlers share. Handlers add their effects to it.
//! - The *components* are the other fields of [`Replica`]. Each owns its state, and handles the messages that concern it.
//! - The `handlers` handle all other messages.

mod anti_entropy;
mod collections;
mod collector;
mod context;
mod deferred_for_index;
mod derived;
mod disclose;
mod expiries;
mod handlers;
mod instances;
pub(crate) mod kernel;
mod options;
mod outputs;
mod quota;
mod readers;
mod report;
mod restart;
mod streams;
mod timers;

use crate::ids::{ClientId, Lsn, ReplicaId, RequestId};
use crate::message::{ClientBody, ClientRequest, PeerMessage, ReplyBody};
use crate::time::{Span, Time};

pub use context::DiskState;
pub use expiries::RemainingTtls;
pub use kernel::{BadRecord, DecodedRecord, Outgoing, Record, Unreplayable, WalReader};
pub use options::{Limits, Options};
pub use outputs::{Event, Outputs, Principal};
pub use report::Charges;

use anti_entropy::AntiEntropy;
use collector::Collector;
use context::{Context, Deferred, PageRequest};
use deferred_for_index::DeferredForIndex;
use derived::Derived;
use expiries::Expiries;
use handlers::{fetch, read};
use instances::Instances;
use kernel::Kernel;
use readers::Readers;
use streams::Streams;
use timers::Timer;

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
    /// The connection to a peer is up. The number says where the peer expects this replica's stream of decisions to continue. It
    /// is `stream_next` in the peer's answer to the Hello.
    PeerConnected(ReplicaId, u64),
    /// The connection to a peer is down.
    PeerDisconnected(ReplicaId),
    /// A message that a peer sent on its own connection.
    Peer(ReplicaId, PeerMessage),
    /// All records up to this one are on disk.
    Synced(Lsn),
    /// [`Replica::deadline`] is reached. Timers run only with this input.
    Tick,
    /// The oldest waiting messages of `f+1` peers arrived this long ago. Holds until the next such input.
    Behind(Span),
    /// The state of the disk has changed.
    Disk(DiskState),
    /// The disk has grown or shrunk: these are the sizes of a quota and of the store from now on.
    Capacity { quota_bytes: u64, store_bytes: u64 },
    /// The replica begins to serve, and continues the timers of the previous generation.
    ResumeTtls(RemainingTtls),
}

#[derive(Debug)]
pub struct Replica {
    ctx: Context,
    /// Consensus instances that are not decided yet.
    instances: Instances,
    /// Reads and waiters.
    readers: Readers,
    /// The streams in which replicas announce the decisions that they have applied.
    streams: Streams,
    collector: Collector,
    expiries: Expiries,
    /// Deferred reads that wait for an index.
    deferred_for_index: DeferredForIndex,
    anti_entropy: AntiEntropy,
}

impl Replica {
    /// Creates a replica without any entry.
    pub fn new(options: Options) -> Self {
        let derived = Derived::new(&options);
        Self::with_state(Kernel::new(&options), derived, options)
    }

    fn with_state(kernel: Kernel, derived: Derived, options: Options) -> Self {
        Self {
            instances: Instances::default(),
            readers: Readers::new(options.run),
            streams: Streams::default(),
            collector: Collector::default(),
            expiries: Expiries::default(),
            deferred_for_index: DeferredForIndex::default(),
            anti_entropy: AntiEntropy::default(),
            ctx: Context::new(kernel, derived, options),
        }
    }

    /// Handles an input, and adds its effects to `out`.
    pub fn handle(&mut self, now: Time, input: Input, out: &mut Outputs) {
        self.ctx.now = self.ctx.now.max(now);
        self.ctx.backlog.advance(self.ctx.now);
        let logged = self.ctx.kernel.last_lsn();
        self.handle_input(input);
        if self.ctx.kernel.last_lsn() > logged {
            self.streams.announce_position_soon(&mut self.ctx);
        }
        self.ctx.drain_into(out);
    }

    fn handle_input(&mut self, input: Input) {
        let is_tick = matches!(input, Input::Tick);
        match input {
            Input::ClientConnected(client) => {
                self.deferred_for_index.drop_session(client);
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
                self.anti_entropy.interrupt(peer);
            }
            Input::Peer(from, message) => self.on_peer(from, message),
            Input::Synced(lsn) => self.ctx.kernel.on_synced(lsn),
            Input::Tick => self.on_tick(),
            Input::Behind(span) => self.ctx.backlog.set_behind(span),
            Input::ResumeTtls(ttls) => self.expiries.resume(&mut self.ctx, ttls),
            Input::Disk(disk) => self.on_disk_state(disk),
            Input::Capacity {
                quota_bytes,
                store_bytes,
            } => {
                self.ctx
                    .derived
                    .accounts
                    .set_limits(quota_bytes, store_bytes);
            }
        }
        if self.ctx.can_log() {
            self.run_until_idle();
            self.anti_entropy.on_answered(&mut self.ctx);
        }
        if is_tick || !self.readers.notifications().has_backlog() {
            self.readers.send_notifications(&mut self.ctx);
        }
    }

    /// Does a bounded part of the work that earlier inputs have left. No other input does such work. So no request waits for it
    /// twice, no sender is charged for it, and the driver can limit its share of the time.
    fn on_tick(&mut self) {
        // Runs even if the disk is full, because the replica still answers reads.
        self.ctx.derived.indexes.drop_unused(self.ctx.now);
        for read in self.deferred_for_index.step(&mut self.ctx) {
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

    fn on_deferred(&mut self, message: Deferred) {
        match message {
            Deferred::Peer(from, message) => self.on_peer(from, message),
            Deferred::Client(from, request, body) => {
                if !self.ctx.refuse_if_disk_full(from, request, &body) {
                    self.dispatch(from, request, body);
                }
            }
            Deferred::List(from, request, page) => self.on_list(from, request, page),
            Deferred::Count(from, request, count, arrived) => {
                self.on_count(from, request, count, arrived);
            }
            Deferred::Get(from, request, version) => {
                read::reply_current(&mut self.ctx, from, request, &version);
            }
        }
    }

    /// Returns the time of the next [`Input::Tick`] that the replica needs, and the reason.
    pub fn deadline(&self) -> Option<(Time, &'static str)> {
        let timer = self.ctx.effects.timers.next();
        let timer = timer.map(|(at, timer)| (at, timer.reason()));
        let timer = timer.filter(|_| self.ctx.can_log());
        let others = [
            self.deferred_for_index.due(),
            self.ctx.derived.indexes.due(),
            self.readers.notifications().due(),
        ];
        let others = others.into_iter().flatten();
        timer.into_iter().chain(others).min()
    }

    /// Returns where this peer should continue its stream of decisions. The driver sends it in the answer to the peer's Hello.
    pub fn stream_next(&self, peer: ReplicaId) -> u64 {
        self.streams.expected_next(peer)
    }

    /// Returns the time that each running TTL had left at the last input, for [`Input::ResumeTtls`].
    pub fn remaining_ttls(&self) -> RemainingTtls {
        self.expiries.remaining(self.ctx.now)
    }

    fn on_client(&mut self, from: ClientId, message: ClientRequest) {
        let ctx = &mut self.ctx;
        if !ctx.refuse_if_disk_full(from, message.request, &message.body) {
            self.collector.on_settled(ctx, from, message.settled_below);
            self.dispatch(from, message.request, message.body);
        }
    }

    fn dispatch(&mut self, from: ClientId, request: RequestId, body: ClientBody) {
        let ctx = &mut self.ctx;
        match body {
            ClientBody::Out { entry } => self.on_out(from, request, entry),
            ClientBody::Read(read) => self.on_read(from, request, read),
            ClientBody::StillEmpty { check, nonce } => {
                self.readers
                    .on_still_empty(ctx, from, request, check, nonce);
            }
            ClientBody::WriteBack { id, content } => {
                self.on_write_back(from, request, &id, content);
            }
            ClientBody::Take(take) => self.on_take(from, request, take),
            ClientBody::Fetch { id, hash } => {
                fetch::on_client_fetch(ctx, from, request, (id, hash));
            }
            ClientBody::RemovalHint { id } => fetch::on_removal_hint(ctx, from, &id),
            ClientBody::Cancel { waiter } => {
                self.deferred_for_index.cancel(from, waiter);
                self.readers.cancel(ctx, (from, waiter));
            }
            ClientBody::Inspect => {
                let report = Box::new(self.report(&from));
                self.ctx.reply(from, request, ReplyBody::Report(report));
            }
            ClientBody::Spaces { after } => {
                let page = self.spaces(&from.key, after.as_ref());
                self.ctx.reply(from, request, ReplyBody::Spaces(page));
            }
            ClientBody::List {
                space,
                template,
                after,
            } => {
                let arrived = ctx.kernel.last_lsn();
                let page = PageRequest {
                    space,
                    template,
                    after,
                    arrived,
                };
                self.on_list(from, request, page);
            }
            ClientBody::Settle => collector::on_last_watermark(ctx, from, request),
            ClientBody::Get { id } => read::on_get(ctx, from, request, &id),
            ClientBody::Watch(watch) => self.readers.on_watch(ctx, from, request, watch),
            ClientBody::Count(count) => {
                let arrived = ctx.kernel.last_lsn();
                self.on_count(from, request, count, arrived);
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
                self.streams
                    .on_applied(ctx, &mut self.collector, from, after, items);
            }
            PeerMessage::Resume { next } => self.streams.on_resume(ctx, from, next),
            PeerMessage::RangeDigest(digest) => {
                self.anti_entropy.on_range_digest(ctx, from, digest);
            }
            PeerMessage::RangeContents(answer) => {
                self.anti_entropy.on_range_contents(ctx, from, answer);
            }
            PeerMessage::Relay { entry } => self.on_relay(from, entry),
            PeerMessage::Fetch(key) => fetch::on_peer_fetch(ctx, &self.instances, from, key),
            PeerMessage::FetchReply(reply) => self.on_fetch_reply(from, reply),
            PeerMessage::NotHeld(key) => self.on_not_held(from, key),
            PeerMessage::Collected { id, until } => self.on_collected(from, &id, until),
            PeerMessage::Expired(id, hash) => {
                self.expiries
                    .on_expired(ctx, &mut self.instances, from, &id, hash);
            }
            PeerMessage::Clock { .. } => {}
        }
    }

    fn on_peer_connected(&mut self, peer: ReplicaId, next: u64) {
        self.ctx.connected.insert(peer);
        self.streams.on_resume(&mut self.ctx, peer, next);
        self.anti_entropy.start_pass(&mut self.ctx, peer);
        self.ctx.repeat_fetches(peer);
        let pending: Vec<_> = self.instances.ids().cloned().collect();
        for id in pending {
            self.instances.repeat(&mut self.ctx, &id, peer.into());
        }
    }

    fn on_client_disconnected(&mut self, client: ClientId) {
        self.ctx.sessions.leave(client);
        self.readers.disconnect(client, self.ctx.now);
        self.ctx
            .deferred_for_version
            .drop_sender(Principal::Client(client));
        self.deferred_for_index.drop_session(client);
        collector::release_watermark(&mut self.ctx, &client);
        let later = self.ctx.now + collector::LAST_WATERMARK_WAITS;
        self.ctx.effects.arm(Timer::Sessions, later);
    }

    fn on_sessions_timer(&mut self) {
        self.readers.drop_abandoned_reservations();
        collector::drop_last_watermarks(&mut self.ctx);
    }

    fn on_disk_state(&mut self, disk: DiskState) {
        if self.ctx.set_disk_state(disk) {
            // Peers may hold entries that were refused here.
            for peer in self.ctx.connected.iter() {
                self.anti_entropy.start_pass(&mut self.ctx, peer);
            }
        }
    }

    /// Runs timers that are due, at most `TIMERS_AT_ONCE`. If one of their handlers arms a timer for the current instant, that
    /// timer runs in the next tick.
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
                Timer::AntiEntropy => self.anti_entropy.on_timer(ctx),
                Timer::MaybeRemoved(peer) => self.anti_entropy.on_maybe_removed_timer(ctx, peer),
                Timer::Fetch(key) => {
                    ctx.on_fetch_timer(&key, fetch::has_fetched(ctx, &self.instances, &key));
                }
                Timer::Expiry(lane) => self.expiries.on_timer(ctx, &mut self.instances, lane),
                Timer::Collect => self.collector.on_timer(ctx),
                Timer::Instance(id) if ctx.state().is_removed(id.id()) => {
                    self.end_instance(id.id());
                }
                Timer::Instance(id) => self.instances.advance(ctx, id.id()),
                Timer::Offers(author) => self.readers.on_offer_timer(ctx, author),
                Timer::Orphans(id) => self.expiries.start_timers_of_orphans(ctx, id.id()),
                Timer::Position => self.streams.on_position_timer(ctx),
                Timer::Sessions => self.on_sessions_timer(),
                Timer::StaleInstances => self.close_stale_instances(),
                Timer::Pass(peer) => self.anti_entropy.on_pass_timer(ctx, peer),
                Timer::Announce => self.streams.on_announce_timer(ctx),
                Timer::Votes => {}
            }
        }
    }
}
