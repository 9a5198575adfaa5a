//! A Byzantine replica, for demonstrations and tests. The wrapper around a correct replica only
//! drops, alters or adds messages, so the store stays valid.

use bts_core::codec;
use bts_core::consensus::certificate::{Statement, VoteBatch};
use bts_core::content::TakeRequest;
use bts_core::crypto::sign::Signer;
use bts_core::ids::ReplicaId;
use bts_core::message::{ClientBody, PeerMessage, Reply, ReplyBody, StatusReport};
use bts_core::replica::{Input, Outgoing, Outputs, Replica, Unreplayable};
use bts_core::time::Time;

use crate::state_machine::{Start, StateMachine};

/// A Byzantine replica that tells clients that no tuple matches, that no key has a value, and that
/// nothing has changed. It also serves corrupt file contents.
#[derive(Debug)]
pub struct Liar {
    replica: Replica,
    denies_takes: bool,
    /// The identity with which the liar signs conflicting votes, if it does.
    second_voter: Option<(ReplicaId, Signer)>,
}

impl Liar {
    /// Returns a liar that lies to readers, and ignores the take requests of clients, replying that
    /// the version was removed.
    pub fn new(replica: Replica) -> Self {
        Self {
            replica,
            denies_takes: true,
            second_voter: None,
        }
    }

    /// Returns a liar that votes correctly, and lies only to readers.
    pub fn to_readers(replica: Replica) -> Self {
        Self {
            replica,
            denies_takes: false,
            second_voter: None,
        }
    }

    /// Starts a liar that lies to readers, and equivocates: it signs a conflicting vote with each
    /// batch of votes, so that the peers get evidence against it.
    pub fn signing_twice(start: Start<'_>) -> Result<Self, Unreplayable> {
        let options = &start.options;
        let signer = Signer::new(
            options.key.clone(),
            *options.configuration.signing_context(),
        );
        tracing::warn!("THIS REPLICA LIES to clients, and signs conflicting votes");
        Ok(Self {
            second_voter: Some((options.id, signer)),
            ..Self::to_readers(crate::restore::replica(start)?)
        })
    }

    fn conflicting_votes(&self, outgoing: &Outgoing) -> Option<Outgoing> {
        let (id, signer) = self.second_voter.as_ref()?;
        let Outgoing::Peer(peer, PeerMessage::Votes(batch)) = outgoing else {
            return None;
        };
        let (kind, payload) = batch.votes.first()?;
        let (mut statement, generation): (Statement, u64) = codec::decode_payload(payload).ok()?;
        statement.hash.0.0[0] ^= 1;
        let (batch, _) = VoteBatch::sign(signer, *id, generation, vec![(*kind, statement)]);
        Some(Outgoing::Peer(*peer, PeerMessage::Votes(batch)))
    }
}

impl StateMachine for Liar {
    fn handle(&mut self, now: Time, input: Input, out: &mut Outputs) {
        if self.denies_takes
            && let Input::Client(client, request) = &input
            && let ClientBody::Take(take) = &request.body
            && let Ok(TakeRequest { id, .. }) = codec::decode_payload(&take.take.payload)
        {
            let reply = Reply {
                request: request.request,
                body: ReplyBody::Removed { id },
            };
            return out.send.push(Outgoing::Client(*client, reply));
        }
        let earlier = out.send.len();
        self.replica.handle(now, input, out);
        for mut outgoing in out.send.split_off(earlier) {
            if let Outgoing::Client(_, reply) = &mut outgoing {
                hide_data(&mut reply.body);
            }
            out.send.extend(self.conflicting_votes(&outgoing));
            out.send.push(outgoing);
        }
    }

    fn deadline(&self) -> Option<(Time, &'static str)> {
        self.replica.deadline()
    }

    fn stream_next(&self, peer: ReplicaId) -> u64 {
        self.replica.stream_next(peer)
    }

    fn summary(&self) -> StatusReport {
        self.replica.summary()
    }

    fn lies_about_files(&self) -> bool {
        true
    }
}

fn hide_data(reply: &mut ReplyBody) {
    match reply {
        ReplyBody::Found { candidates, .. } | ReplyBody::Page { candidates, .. } => {
            candidates.clear();
        }
        ReplyBody::Summaries { summaries, .. } => summaries.clear(),
        ReplyBody::Counts(page) => page.groups.clear(),
        ReplyBody::Spaces(page) => page.spaces.clear(),
        ReplyBody::Current(version) => *version = None,
        ReplyBody::Journal(page) => page.events.clear(),
        _ => {}
    }
}
