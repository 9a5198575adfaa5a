//! The processor of a simulated replica. Each input takes time, and the others wait meanwhile, so
//! that overload replays from a seed. The time is shared as in the server: peers and clients get
//! equal parts, and each tick waits as long as the last one took.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{PublicKey, ReplicaId};
use bts_core::message::{ClientBody, PeerMessage};
use bts_core::replica::{Input, Outputs};
use bts_core::time::Span;

/// The costs at full speed, in microseconds. They are rounded from profiles of the server.
const INPUT_US: u64 = 20;
const SIGNATURE_US: u64 = 50;
const ITEM_US: u64 = 5;
const RECORD_US: u64 = 20;
const MESSAGE_US: u64 = 10;
const TICK_PAUSE_MAX_US: u64 = 100_000;

/// The inputs that wait for the processor of a replica.
#[derive(Debug)]
pub(crate) struct Cpu {
    /// The speed, in thousandths of the full speed.
    pub(crate) per_mille: u64,
    verified: BTreeSet<[u8; 64]>,
    peers: Lanes<ReplicaId>,
    clients: Lanes<PublicKey>,
    /// The time that peers have used, minus that of clients, since both have inputs waiting.
    lead_of_peers_us: i64,
    /// The last value of [`Input::Behind`].
    behind: Span,
    is_tick_due: bool,
    next_tick_us: u64,
    pub(crate) busy_until_us: u64,
    /// Whether an event will serve the next input.
    pub(crate) is_planned: bool,
}

/// A queue for each sender, with the time at which each input arrived. The senders take turns.
#[derive(Debug)]
struct Lanes<K> {
    queues: BTreeMap<K, VecDeque<(u64, Input)>>,
    turns: VecDeque<K>,
}

impl Cpu {
    pub(crate) fn new(per_mille: u64) -> Self {
        Self {
            per_mille,
            verified: BTreeSet::new(),
            peers: Lanes::new(),
            clients: Lanes::new(),
            lead_of_peers_us: 0,
            behind: Span::default(),
            is_tick_due: false,
            next_tick_us: 0,
            busy_until_us: 0,
            is_planned: false,
        }
    }

    /// Drops the waiting inputs, because their process or configuration has ended.
    pub(crate) fn clear(&mut self) {
        (self.peers, self.clients) = (Lanes::new(), Lanes::new());
    }

    /// Returns the time to decode and verify an input at full speed.
    pub(crate) fn cost_of(&mut self, input: &Input) -> u64 {
        let (signatures, items) = match input {
            Input::Client(_, request) => match &request.body {
                ClientBody::Out { entry } => (self.verify(entry), 0),
                ClientBody::Take(message) => (self.verify(&message.take), 0),
                _ => (0, 0),
            },
            Input::Peer(_, message) => match message {
                // The second signature stands for the sender's work.
                PeerMessage::Votes(batch) => (2, batch.votes.len()),
                PeerMessage::Promise { promise, takes } => (self.verify(promise), takes.len()),
                PeerMessage::Propose(proposal) => {
                    let promises = proposal.promises.iter().map(|promise| self.verify(promise));
                    (promises.sum(), proposal.takes.len())
                }
                PeerMessage::Decide(decision) => (decision.certificate.votes.len(), 1),
                PeerMessage::Applied { items, .. } => (0, items.len()),
                _ => (0, 0),
            },
            Input::Behind(_) => return 0,
            _ => (0, 0),
        };
        INPUT_US + SIGNATURE_US * signatures as u64 + ITEM_US * items as u64
    }

    /// Returns 1 if the replica has not verified this signature before, and 0 otherwise.
    fn verify(&mut self, signed: &SignedBytes) -> usize {
        self.verified.insert(signed.signature.of_root).into()
    }

    /// Charges the time of an input and its outputs.
    pub(crate) fn charge(&mut self, now_us: u64, input_us: u64, out: &Outputs) {
        let outputs_us = RECORD_US * out.records.len() as u64 + MESSAGE_US * out.send.len() as u64;
        let took_us = (input_us + outputs_us) * 1000 / self.per_mille;
        self.busy_until_us = self.busy_until_us.max(now_us) + took_us;
    }

    /// Notes that an input which began now was a tick, or came from a peer or a client.
    pub(crate) fn on_served(&mut self, now_us: u64, is_tick: bool, is_of_peer: bool) {
        let took_us = self.busy_until_us.saturating_sub(now_us);
        match (is_tick, is_of_peer) {
            (true, _) => self.next_tick_us = self.busy_until_us + took_us.min(TICK_PAUSE_MAX_US),
            (false, true) => self.lead_of_peers_us += took_us.cast_signed(),
            (false, false) => self.lead_of_peers_us -= took_us.cast_signed(),
        }
    }

    /// Queues an input. Returns it instead if it need not wait, because it comes from the disk.
    pub(crate) fn add(&mut self, now_us: u64, input: Input) -> Option<Input> {
        match &input {
            Input::Tick => self.is_tick_due = true,
            Input::Client(client, _)
            | Input::ClientConnected(client)
            | Input::ClientDisconnected(client) => self.clients.add(client.key, now_us, input),
            Input::Peer(peer, _)
            | Input::PeerConnected(peer, _)
            | Input::PeerDisconnected(peer) => {
                self.peers.add(*peer, now_us, input);
            }
            _ => return Some(input),
        }
        None
    }

    /// Returns how long the messages of this many peers have been waiting, if the replica does not
    /// know it yet.
    pub(crate) fn backlog(&mut self, now_us: u64, peers: usize) -> Option<Input> {
        let oldest = self.peers.queues.values().filter_map(VecDeque::front);
        let mut arrivals: Vec<_> = oldest.map(|(at_us, _)| *at_us).collect();
        arrivals.sort_unstable();
        let waited_us = arrivals.get(peers - 1).map_or(0, |at_us| now_us - at_us);
        let behind = Span::from_millis(waited_us / 1000);
        (std::mem::replace(&mut self.behind, behind) != behind).then_some(Input::Behind(behind))
    }

    pub(crate) fn next(&mut self, now_us: u64) -> Option<Input> {
        let (has_peers, has_clients) = (self.peers.has_any(), self.clients.has_any());
        if self.is_tick_due && (self.next_tick_us <= now_us || !(has_peers || has_clients)) {
            self.is_tick_due = false;
            return Some(Input::Tick);
        }
        if !(has_peers && has_clients) {
            self.lead_of_peers_us = 0;
        }
        if has_peers && self.lead_of_peers_us <= 0 {
            self.peers.pop()
        } else {
            self.clients.pop()
        }
    }
}

impl<K: Copy + Ord> Lanes<K> {
    fn new() -> Self {
        Self {
            queues: BTreeMap::new(),
            turns: VecDeque::new(),
        }
    }

    fn has_any(&self) -> bool {
        !self.turns.is_empty()
    }

    fn add(&mut self, sender: K, now_us: u64, input: Input) {
        let queue = self.queues.entry(sender).or_default();
        self.turns.extend(queue.is_empty().then_some(sender));
        queue.push_back((now_us, input));
    }

    fn pop(&mut self) -> Option<Input> {
        let sender = self.turns.pop_front()?;
        let queue = self.queues.get_mut(&sender)?;
        let (_, input) = queue.pop_front()?;
        self.turns.extend((!queue.is_empty()).then_some(sender));
        Some(input)
    }
}
