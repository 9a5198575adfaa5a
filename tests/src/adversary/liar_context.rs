//! The private key and the knowledge of a [liar](super::liar), and the functions with which its
//! misbehaviors create messages.

use bts_core::ids::{ClientId, ReplicaId};
use bts_core::message::{ClientRequest, PeerMessage, Reply, ReplyBody};
use bts_core::replica::Outgoing;

use super::forge::ReplicaForge;
use super::knowledge::Adversaries;
use crate::kit::node::Message;
use crate::kit::rng::Rng;

/// The state that the misbehaviors of one faulty replica share.
#[derive(Debug)]
pub struct LiarContext {
    /// The faulty replica.
    pub me: ReplicaId,
    pub forge: ReplicaForge,
    pub adversaries: Adversaries,
    pub rng: Rng,
}

impl LiarContext {
    /// Returns all other replicas.
    pub(super) fn peers(&self) -> Vec<ReplicaId> {
        let replicas = self.adversaries.configuration().replicas();
        replicas.filter(|replica| *replica != self.me).collect()
    }

    pub(super) fn some_peer(&mut self) -> Option<ReplicaId> {
        let peers = self.peers();
        self.rng.pick(&peers).copied()
    }

    /// Returns a random known peer message for which `fits` is true.
    pub(super) fn known_peer_message(
        &mut self,
        fits: impl Fn(&PeerMessage) -> bool,
    ) -> Option<PeerMessage> {
        let knowledge = self.adversaries.knowledge();
        let messages = knowledge
            .messages
            .iter()
            .filter_map(|message| match message {
                Message::Peer(message) if fits(message) => Some(message),
                _ => None,
            });
        let messages: Vec<_> = messages.collect();
        self.rng.pick(&messages).map(|message| (*message).clone())
    }

    /// Returns a copy of a message for each other replica.
    pub(super) fn to_peers(&self, message: &PeerMessage) -> Vec<Outgoing> {
        let peers = self.peers().into_iter();
        peers
            .map(|peer| Outgoing::Peer(peer, message.clone()))
            .collect()
    }
}

/// Returns a reply to a request.
pub(super) fn answer(to: ClientId, request: &ClientRequest, body: ReplyBody) -> Outgoing {
    Outgoing::Client(
        to,
        Reply {
            request: request.request,
            body,
        },
    )
}
