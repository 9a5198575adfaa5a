//! A faulty replica that agrees with all others. It claims to have stored every entry, and answers
//! each vote of a peer with an equal vote. It reports to readers either no entry, or any match that
//! it knows, even a taken one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bts_core::codec;
use bts_core::configuration::Configuration;
use bts_core::content::{Content, EntryPayload, TakeRequest};
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{ContentHash, ReplicaId, VersionId};
use bts_core::message::{ClientBody, PeerMessage, Reply, ReplyBody, Since};
use bts_core::replica::{Input, Outgoing, Outputs};
use bts_core::template::Template;
use bts_core::time::Span;
use bts_core::tuple::Tuple;

use crate::adversary::forge::{ReplicaForge, content_hash, take_hash_of};
use crate::adversary::scripted_replica::ScriptedReplica;
use crate::adversary::votes::votes_in;
use crate::kit::messages::{empty_since, found, uncontested};
use crate::sim::cluster::Cluster;
use crate::sim::setup::Setup;

/// The number of this replica.
pub const COLLUDER: u16 = 3;

/// Returns a cluster of four replicas, the last of which is the colluder. While the flag is set,
/// the colluder reports no entries.
pub fn cluster() -> (Cluster, Arc<AtomicBool>) {
    let switch = Arc::<AtomicBool>::default();
    let never = Arc::default();
    (with_switches(Arc::clone(&switch), never), switch)
}

/// Returns a cluster like [`cluster`]. While the flag is set, the colluder tells every client that
/// another one took the entry.
pub fn denying_cluster() -> (Cluster, Arc<AtomicBool>) {
    let switch = Arc::<AtomicBool>::default();
    let never = Arc::default();
    (with_switches(never, Arc::clone(&switch)), switch)
}

fn with_switches(is_empty: Arc<AtomicBool>, reports_removed: Arc<AtomicBool>) -> Cluster {
    let setup = Setup {
        // Attacks take longer than a client usually waits before it repeats a request.
        resend: Span::from_millis(2_000),
        // The colluder gives votes, but no promises. So the replicas must decide in ballot 0.
        ballot_timeout: Span::from_millis(1_000),
        ..Setup::fault_free(4, 1)
    };
    let configuration = setup.configuration();
    let key = setup.replica_key(COLLUDER);
    let forge = ReplicaForge::new(&configuration, ReplicaId(COLLUDER), key);
    let mut colluder = Colluder {
        configuration,
        forge,
        is_empty,
        reports_removed,
        known: Vec::new(),
    };
    let answer = move |heard: &Input, out: &mut Outputs| colluder.answer(heard, out);
    let (replica, _) = ScriptedReplica::answering(answer);
    Cluster::with(setup, vec![(COLLUDER, Box::new(replica))])
}

struct Colluder {
    configuration: Arc<Configuration>,
    forge: ReplicaForge,
    is_empty: Arc<AtomicBool>,
    reports_removed: Arc<AtomicBool>,
    known: Vec<(VersionId, ContentHash, Tuple)>,
}

impl Colluder {
    fn answer(&mut self, heard: &Input, out: &mut Outputs) {
        match heard {
            Input::Client(from, request) => {
                if let Some(body) = self.body(&request.body) {
                    let request = request.request;
                    let reply = Reply { request, body };
                    out.send.push(Outgoing::Client(*from, reply));
                }
            }
            Input::Peer(from, PeerMessage::Votes(votes)) => {
                let votes = PeerMessage::Votes(self.forge.votes(votes_in(votes)));
                out.send.push(Outgoing::Peer(*from, votes));
            }
            _ => {}
        }
    }

    fn body(&mut self, asked: &ClientBody) -> Option<ReplyBody> {
        if self.reports_removed.load(Ordering::Relaxed)
            && let ClientBody::Take(request) = asked
        {
            let take: TakeRequest = codec::decode_payload(&request.take.payload).ok()?;
            return Some(ReplyBody::Removed { id: take.id });
        }
        Some(match asked {
            ClientBody::Out { entry } => {
                self.learn(entry)?;
                ReplyBody::Ack
            }
            ClientBody::WriteBack { content, .. } => {
                match content {
                    Content::Signed(entry) => self.learn(entry)?,
                    Content::Replacement(decision) => self.learn_replacement(&decision.take)?,
                }
                ReplyBody::Ack
            }
            ClientBody::Read(read) => self.found(&read.template),
            ClientBody::StillEmpty { .. } => empty_since(asked, Since::Nothing)?,
            ClientBody::Take(request) => {
                self.learn_replacement(&request.take)?;
                ReplyBody::Voted
            }
            _ => return None,
        })
    }

    fn learn(&mut self, entry: &SignedBytes) -> Option<()> {
        let hash = content_hash(&self.configuration, entry);
        let payload: EntryPayload = codec::decode_payload(&entry.payload).ok()?;
        self.known.push((payload.id, hash, payload.tuple));
        Some(())
    }

    fn learn_replacement(&mut self, take: &SignedBytes) -> Option<()> {
        let hash = take_hash_of(&self.configuration, take);
        let payload: TakeRequest = codec::decode_payload(&take.payload).ok()?;
        if let Some(replacement) = payload.replacement {
            let hash = ContentHash(hash.0);
            self.known
                .push((payload.id.next(), hash, replacement.tuple));
        }
        Some(())
    }

    fn found(&self, template: &Template) -> ReplyBody {
        let matching = self
            .known
            .iter()
            .filter(|(_, _, tuple)| template.matches(tuple));
        let named = matching.map(|(id, hash, _)| uncontested(id.clone(), *hash, None));
        if self.is_empty.load(Ordering::Relaxed) {
            found(Vec::new())
        } else {
            found(named.take(1).collect())
        }
    }
}
