//! The stock of a demand: versions that a take can use without a read. Stale versions cost only an
//! attempt, because reads and proofs of absence never use the stock.

use std::collections::VecDeque;

use crate::client::contents::UnverifiedContent;
use crate::codec;
use crate::content::Content;
use crate::ids::{ContentHash, ReplicaSet, VersionId};
use crate::message::FoundVersion;
use crate::rank::UNRANKED;
use crate::time::Time;

/// A version that `q` replicas report, or the replacement of this client's own swap.
#[derive(Debug)]
pub(in crate::client) struct ReadyVersion {
    pub(in crate::client) id: VersionId,
    pub(in crate::client) hash: ContentHash,
    pub(in crate::client) content: UnverifiedContent,
    /// See [`FoundVersion::partial_content`].
    pub(in crate::client) partial_content: Option<Box<Content>>,
    /// The replicas that get the content with the take request.
    pub(in crate::client) missing_at: ReplicaSet,
    /// When the client learnt of the version.
    pub(in crate::client) seen_at: Time,
    /// Whether replicas have offered the version to a waiter.
    pub(in crate::client) is_offer: bool,
}

/// Ranked versions come first, followed by the others in the order of their arrival.
#[derive(Debug, Default)]
pub(in crate::client) struct Stock {
    versions: VecDeque<Stocked>,
}

#[derive(Debug)]
struct Stocked {
    version: ReadyVersion,
    sort_key: u64,
    tuple_bytes: usize,
}

impl ReadyVersion {
    pub(in crate::client) fn found(&self) -> FoundVersion {
        FoundVersion {
            id: self.id.clone(),
            hash: self.hash,
            signer: self.content.author,
            tuple: self.content.tuple.clone(),
            attributes: self.content.attributes.clone(),
            partial_content: self.partial_content.clone(),
        }
    }
}

impl Stock {
    pub(in crate::client) fn len(&self) -> usize {
        self.versions.len()
    }

    pub(in crate::client) fn is_empty(&self) -> bool {
        self.versions.is_empty()
    }

    /// Returns the memory of the versions. Each tuple is kept decoded and signed.
    pub(super) fn bytes(&self) -> usize {
        let of_version = |stocked: &Stocked| 2 * stocked.tuple_bytes + size_of::<Stocked>();
        self.versions.iter().map(of_version).sum()
    }

    /// Adds a version, unless the stock has it. Returns the length of its tuple.
    pub(super) fn add(&mut self, version: ReadyVersion) -> usize {
        let tuple_bytes = codec::encoded_len(&version.content.tuple);
        if self
            .versions
            .iter()
            .all(|kept| kept.version.id != version.id)
        {
            let sort_key = if version.content.is_ranked() {
                version.content.position(&version.id).head()
            } else {
                UNRANKED
            };
            let index = self
                .versions
                .partition_point(|other| other.sort_key <= sort_key);
            self.versions.insert(
                index,
                Stocked {
                    version,
                    sort_key,
                    tuple_bytes,
                },
            );
        }
        tuple_bytes
    }

    pub(super) fn pop(&mut self) -> Option<ReadyVersion> {
        Some(self.versions.pop_front()?.version)
    }

    pub(super) fn first(&self) -> Option<&ReadyVersion> {
        self.versions.front().map(|stocked| &stocked.version)
    }

    pub(super) fn drop_where(&mut self, is_dropped: impl Fn(&ReadyVersion) -> bool) {
        self.versions
            .retain(|stocked| !is_dropped(&stocked.version));
    }
}
