//! The messages that the faulty replica receives from correct replicas and clients, and its
//! replies.

use bts_core::codec;
use bts_core::consensus::certificate::{SignedVote, Statement, VoteKind};
use bts_core::consensus::promise::PromisePayload;
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::ReplicaId;
use bts_core::message::{ClientBody, FetchReply, FetchTarget, PeerMessage, Reply, ReplyBody};
use bts_core::replica::Input;

use super::Scenario;
use crate::adversary::forge::votes_of;
use crate::directed::attackers::{FAULTY, Item, send_as_faulty};
use crate::kit::node::{Envelope, Message, Node, replica};
use crate::sim::setup::public;

impl Scenario {
    /// Returns the promise of a correct replica for a ballot, if there is one.
    pub fn promise_of(&mut self, number: u16, item: &Item, ballot: u32) -> Option<SignedBytes> {
        self.listen();
        let statement = |(from, message): &(ReplicaId, PeerMessage)| {
            let PeerMessage::Promise { promise, .. } = message else {
                return None;
            };
            let payload = codec::decode_payload::<PromisePayload>(&promise.payload);
            let payload = payload.ok()?;
            let fits = from.0 == number && payload.id == item.id && payload.ballot.0 == ballot;
            fits.then(|| promise.clone())
        };
        self.heard.iter().rev().find_map(statement)
    }

    /// Returns all votes for this statement, including that of the faulty replica.
    pub fn votes(&mut self, kind: VoteKind, statement: &Statement) -> Vec<SignedVote> {
        self.listen();
        let configuration = &self.c.world.configuration;
        let heard = self
            .heard
            .iter()
            .filter_map(|(from, message)| match message {
                PeerMessage::Votes(batch) => Some(votes_of(configuration, *from, batch)),
                _ => None,
            });
        let own = self.c.forge(FAULTY).vote(kind, statement);
        let payload = statement.to_payload(0);
        let mut votes: Vec<SignedVote> = Vec::new();
        for vote in heard.flatten().chain([own]) {
            let fits = vote.kind == kind && vote.payload == payload;
            if fits && votes.iter().all(|known| known.replica != vote.replica) {
                votes.push(vote);
            }
        }
        votes
    }

    /// Lets the faulty replica reply to the latest request of a correct client that fits.
    pub fn reply(&mut self, client: usize, fits: impl Fn(&ClientBody) -> bool, body: ReplyBody) {
        let key = public(&self.c.world.setup.client_key(client));
        self.listen();
        let mut asked = self.asked.iter().rev();
        let request = asked.find(|(from, request)| from.key == key && fits(&request.body));
        let (_, request) = request.expect("the client asked the faulty replica too");
        let request = request.request;
        self.c.world.send(Envelope {
            from: replica(FAULTY),
            to: Node::Client(client),
            message: Message::Reply(Reply { request, body }),
        });
    }

    /// Returns the latest take request that a correct client sent to the faulty replica.
    pub fn take_of(&mut self, client: usize) -> SignedBytes {
        let key = public(&self.c.world.setup.client_key(client));
        self.listen();
        let mut takes = self
            .asked
            .iter()
            .rev()
            .filter_map(|(_, request)| match &request.body {
                ClientBody::Take(request) => Some(&request.take),
                _ => None,
            });
        let take = takes.find(|take| take.signer == key);
        take.expect("the client sent a take request").clone()
    }

    /// Collects what the faulty replica has received, and gives replicas the take requests that
    /// they ask for.
    pub(super) fn listen(&mut self) {
        for heard in self.c.heard(FAULTY) {
            let (from, message) = match heard {
                Input::Peer(from, message) => (from, message),
                Input::Client(from, request) => {
                    self.asked.push((from, request));
                    continue;
                }
                _ => continue,
            };
            if let PeerMessage::Fetch(FetchTarget::Take(_, hash)) = &message {
                let take = self.takes.iter().find(|take| self.hash(take) == *hash);
                if let Some(take) = take.cloned() {
                    let reply = PeerMessage::FetchReply(FetchReply::Take(take));
                    send_as_faulty(&mut self.c, &[from.0], &reply);
                }
            }
            self.heard.push((from, message));
        }
    }
}
