//! The initial state of the next configuration, as the records of a write-ahead log. Votes of the old configuration are not
//! valid in the next one. Instead, each decision contains a path in a Merkle tree whose root is part of the new configuration. So
//! replicas can verify old decisions without knowing earlier configurations.

use std::collections::BTreeMap;

use super::merge::MergedState;
use crate::codec;
use crate::consensus::certificate::{QuorumCertificate, Statement, VoteKind};
use crate::content::{ContentProof, Decision, TakeRequest};
use crate::crypto::batch;
use crate::crypto::sign::SigningContext;
use crate::hash::{Digest, Domain, Hasher};
use crate::ids::Ballot;
use crate::limits::RANGES_PER_RECORD_MAX;
use crate::replica::Record;
use crate::verified::Verified;

/// The initial state of a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialState {
    /// Root of the Merkle tree over the decisions of earlier configurations. It becomes part of the next
    /// configuration's [`Genesis`](crate::configuration::Genesis).
    pub decisions_root: Digest,
    /// The first records of each replica's write-ahead log, numbered from 1.
    pub records: Vec<Record>,
}

impl InitialState {
    /// Creates the initial state. It depends only on `merged` and on the cluster in `context`, the signing context of the
    /// configuration that ended.
    pub fn new(merged: &MergedState, context: &SigningContext) -> Self {
        // Sorted by id, so the versions of each entry are in order.
        let takes: BTreeMap<_, _> = merged.takes().collect();
        let statements: Vec<_> = takes.values().map(|take| statement_of(take)).collect();
        let leaves: Vec<_> = statements
            .iter()
            .map(|one| context.inherited_leaf(one))
            .collect();
        let (decisions_root, paths) = match leaves.is_empty() {
            true => (Hasher::new(Domain::Reconfiguration).finish(), Vec::new()),
            false => batch::build(&leaves),
        };
        let proven = takes.values().zip(statements).zip(paths);
        let decided = proven.map(|((take, payload), path)| Decision {
            certificate: QuorumCertificate {
                kind: VoteKind::Commit,
                payload,
                votes: Vec::new(),
                inherited: Some(path.into_boxed_slice()),
            },
            take: take.signed().clone(),
        });
        let mut records: Vec<_> = decided.map(Record::Decided).collect();
        // These records follow the decisions, because the replacements of swaps may be removed too.
        for (session, ranges) in &merged.removed {
            let parts = ranges.chunks(RANGES_PER_RECORD_MAX);
            records.extend(parts.map(|part| Record::Collected(session.clone(), part.to_vec())));
        }
        for content in merged.written.values() {
            if let ContentProof::Entry(entry) = &content.proof {
                records.push(Record::Entry(entry.signed().clone(), None));
            }
        }
        let settled = merged.settled.iter();
        records.extend(settled.map(|(session, below)| Record::Settled(*session, *below)));
        Self {
            decisions_root,
            records,
        }
    }
}

/// Returns the statement of the votes for a take request. Its ballot does not matter any more.
fn statement_of(take: &Verified<TakeRequest>) -> Vec<u8> {
    codec::encode(&Statement {
        id: take.id.clone(),
        ballot: Ballot(1),
        hash: take.hash(),
    })
}
