//! The reports about one version, and the quorum rule for when the client may return the version
//! (R-4.2a). Reports count even if replicas made them at different times during the operation.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::fetch::Fetch;
use super::writeback::WriteBack;
use crate::client::contents::UnverifiedContent;
use crate::client::demands::ReadyVersion;
use crate::client::replies::{Refusals, VersionReport};
use crate::client::step::Step;
use crate::client::timer::Wake;
use crate::content::{ContentProof, HeldContent};
use crate::hash::Digest;
use crate::ids::{ContentHash, ReplicaId, ReplicaSet, VersionId};
use crate::quorum::ClusterSize;
use crate::time::Time;

/// What an operation must know about a version before it uses the version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum Required {
    /// `q` replicas hold the version *uncontested*: they have cast no first or commit vote for a
    /// take of it (R-4.2a).
    Present,
    /// Each of `q` replicas holds the version uncontested, or has no capacity to store it (R-4.2f).
    NotTaken,
}

/// Everything that an operation knows about one version that replicas report.
#[derive(Debug)]
pub(in crate::client) struct VersionView {
    pub(in crate::client) id: VersionId,
    pub(in crate::client) reports: BTreeMap<ReplicaId, VersionReport>,
    /// How many versions came before this one in each replica's answer to round 1.
    pub(super) listed_after: BTreeMap<ReplicaId, usize>,
    pub(in crate::client) contents: BTreeMap<ContentHash, UnverifiedContent>,
    /// Contents that do not match, or that the client has no right to.
    pub(in crate::client) non_matching: BTreeSet<ContentHash>,
    /// Contents that arrived with an invalid proof, each with its sender.
    pub(in crate::client) invalid_proofs: BTreeSet<(ContentHash, ReplicaId)>,
    pub(in crate::client) first_seen: Time,
    /// For a version that was first reported as a new match: until when the client waits for other
    /// replicas to report it, before it fetches the content or writes the version back.
    offered_until: Option<Time>,
    /// The replicas that say that this version was removed.
    pub(in crate::client) removed_by: ReplicaSet,
    /// The replicas that refuse the write-back of this version.
    pub(in crate::client) refusals: Refusals,
    /// The replicas that had no capacity for a write-back, each with the refused content.
    pub(super) no_capacity: BTreeMap<ReplicaId, ContentHash>,
    pub(super) fetch: Fetch,
    pub(super) write_back: Option<WriteBack>,
}

impl VersionView {
    pub(in crate::client) fn new(id: VersionId, now: Time, offered_until: Option<Time>) -> Self {
        Self {
            id,
            reports: BTreeMap::new(),
            listed_after: BTreeMap::new(),
            contents: BTreeMap::new(),
            non_matching: BTreeSet::new(),
            invalid_proofs: BTreeSet::new(),
            first_seen: now,
            offered_until,
            removed_by: ReplicaSet::default(),
            refusals: Refusals::default(),
            no_capacity: BTreeMap::new(),
            fetch: Fetch::default(),
            write_back: None,
        }
    }

    /// Returns until when the client waits for further offers of the version, if it still does.
    pub(super) fn expects_offers_until(&self, now: Time) -> Option<Time> {
        self.offered_until.filter(|until| now < *until)
    }

    /// Returns the hash that `q` replicas report as uncontested, and as reserved for no other
    /// client. Two clients cannot both have this result for one round of reservations.
    pub(super) fn exclusive_content(&self, size: ClusterSize) -> Option<ContentHash> {
        if self.reports.len() < size.quorum() {
            return None;
        }
        let hash = self.best_content(size)?;
        let is_free =
            |(_, report): &(_, &VersionReport)| !report.is_contested && !report.is_reserved;
        (self.holdings(hash).filter(is_free).count() >= size.quorum()).then_some(hash)
    }

    /// Returns the content with which the client may return the version, or `None` if there is none
    /// or the client has not received it.
    pub(super) fn usable_content(
        &self,
        size: ClusterSize,
    ) -> Option<(ContentHash, &UnverifiedContent)> {
        let hash = self.best_content(size)?;
        let content = self.contents.get(&hash)?;
        self.is_present(size, hash).then_some((hash, content))
    }

    /// Returns whether this version is in a replica's answer to round 1.
    pub(in crate::client) fn is_listed_by(&self, replica: ReplicaId) -> bool {
        self.listed_after.contains_key(&replica)
    }

    /// Returns whether `f+1` replicas have listed this version before the other one.
    pub(super) fn is_listed_before(&self, other: &Self, size: ClusterSize) -> bool {
        let is_before = |(replica, own): &(&ReplicaId, &usize)| {
            other
                .listed_after
                .get(replica)
                .is_some_and(|position| *own < position)
        };
        self.listed_after.iter().filter(is_before).count() >= size.weak_quorum()
    }

    /// Marks all contents as not matching, except the received contents whose positions are in the
    /// range. Returns whether any content is left.
    pub(super) fn keep_in_range(&mut self, is_in_range: impl Fn(Digest) -> bool) -> bool {
        self.contents
            .retain(|_, content| is_in_range(content.position(&self.id)));
        let all = self.reports.values().flat_map(|report| &report.contents);
        self.non_matching
            .extend(all.filter(|hash| !self.contents.contains_key(hash)));
        !self.contents.is_empty()
    }

    /// Closes the requests about this version, and returns it with this content. Replicas that do
    /// not have the content ask for it.
    pub(super) fn into_ready(
        mut self,
        step: &mut Step<'_>,
        hash: ContentHash,
    ) -> Option<ReadyVersion> {
        self.close_requests(step);
        Some(ReadyVersion {
            content: self.contents.remove(&hash)?,
            id: self.id,
            hash,
            partial_content: None,
            missing_at: ReplicaSet::default(),
            seen_at: step.now,
            is_offer: self.offered_until.is_some(),
        })
    }

    /// Closes the requests about this version, so that another operation can continue with the
    /// version.
    pub(in crate::client) fn close_requests(&mut self, step: &mut Step<'_>) {
        std::mem::take(&mut self.fetch).close(step);
        if let Some(write_back) = self.write_back.take() {
            write_back.close(step);
        }
    }

    /// Returns the content to try next. Contents that `f+1` replicas report come first, because
    /// faulty replicas may have invented the others. Among the rest, the client prefers contents
    /// that it has received, and then contents whose reporters it has asked least often.
    pub(in crate::client) fn best_content(&self, size: ClusterSize) -> Option<ContentHash> {
        let all = self.reports.values().flat_map(|report| &report.contents);
        let wanted = all.filter(|hash| !self.non_matching.contains(hash));
        let ranked = wanted.filter_map(|hash| {
            let asked = self
                .holders(*hash)
                .map(|holder| self.fetch.times_asked(holder));
            let least_asked = asked.min()?;
            let holders = self.holders(*hash).count();
            let is_known = self.contents.contains_key(hash);
            let trust = if holders >= size.weak_quorum() {
                (2, Reverse(0))
            } else {
                (u8::from(is_known), Reverse(least_asked))
            };
            Some((trust, holders, *hash))
        });
        ranked.max().map(|(_, _, hash)| hash)
    }

    /// Returns the replicas that report this content, except those that sent it with an invalid
    /// proof.
    pub(in crate::client) fn holders(&self, hash: ContentHash) -> impl Iterator<Item = ReplicaId> {
        self.holdings(hash).map(|(replica, _)| replica)
    }

    fn holdings(&self, hash: ContentHash) -> impl Iterator<Item = (ReplicaId, &VersionReport)> {
        let all = self.reports.iter();
        let all = all.map(|(replica, report)| (*replica, report));
        all.filter(move |(replica, report)| {
            report.contents.contains(&hash) && !self.invalid_proofs.contains(&(hash, *replica))
        })
    }

    /// Drops contents that no replica reports any more.
    pub(in crate::client) fn drop_unreported(&mut self) {
        let all = self.reports.values().flat_map(|report| &report.contents);
        let reported: BTreeSet<_> = all.copied().collect();
        self.contents.retain(|hash, _| reported.contains(hash));
        self.non_matching.retain(|hash| reported.contains(hash));
        self.invalid_proofs
            .retain(|(hash, _)| reported.contains(hash));
    }

    /// Returns whether the client may return the version with this content: `q` replicas hold it,
    /// and report the version as uncontested (R-4.2a).
    pub(in crate::client) fn is_present(&self, size: ClusterSize, hash: ContentHash) -> bool {
        self.uncontested_holders(hash).count() >= size.quorum()
    }

    /// Returns whether the version with this content meets `required`.
    pub(super) fn meets(&self, required: Required, size: ClusterSize, hash: ContentHash) -> bool {
        match required {
            Required::Present => self.is_present(size, hash),
            Required::NotTaken => self.is_not_taken(size, hash),
        }
    }

    /// Returns whether no take of the version had completed when the operation began. A replica
    /// that has no capacity for a content has neither voted for a take of the content nor removed
    /// the content (R-4.2f).
    fn is_not_taken(&self, size: ClusterSize, hash: ContentHash) -> bool {
        let without_room = self
            .no_capacity
            .iter()
            .filter(|(_, refused)| **refused == hash);
        let mut witnesses: ReplicaSet = self.uncontested_holders(hash).collect();
        witnesses.extend(without_room.map(|(replica, _)| *replica));
        witnesses.len() >= size.quorum()
    }

    /// Returns the replicas that hold this content, and report the version as uncontested.
    pub(in crate::client) fn uncontested_holders(
        &self,
        hash: ContentHash,
    ) -> impl Iterator<Item = ReplicaId> {
        let uncontested = self.holdings(hash).filter(|(_, held)| !held.is_contested);
        uncontested.map(|(replica, _)| replica)
    }

    /// Returns whether `f+1` replicas have reserved the version for another client.
    pub(in crate::client) fn is_reserved(&self, size: ClusterSize) -> bool {
        let reserved = self.reports.values().filter(|report| report.is_reserved);
        reserved.count() >= size.weak_quorum()
    }

    pub(in crate::client) fn fetch_content(
        &mut self,
        step: &mut Step<'_>,
        hash: ContentHash,
        wake: &mut Wake,
    ) {
        let holders = self.holders(hash).collect();
        self.fetch.ask(step, &self.id, hash, holders, wake);
    }

    /// Writes the version back (R-4.2b) to the replicas that do not have it, or that report it as
    /// contested. If between 1 and `f` replicas report the version as removed, writes it back to
    /// all other replicas.
    pub(in crate::client) fn write_back(
        &mut self,
        step: &mut Step<'_>,
        hash: ContentHash,
        wake: &mut Wake,
    ) {
        let holders: ReplicaSet = self.uncontested_holders(hash).collect();
        let may_be_removed = !self.removed_by.is_empty();
        let is_asked = |r: &ReplicaId| {
            if may_be_removed {
                !self.removed_by.contains(*r)
            } else {
                !holders.contains(*r)
            }
        };
        let lacking: ReplicaSet = step.everyone().filter(is_asked).collect();
        if let Some(write_back) = &mut self.write_back
            && !write_back.is_due(step, lacking, wake)
        {
            return;
        }
        let Some(held) = self.verified_content(step, hash) else {
            return self.fetch_content(step, hash, wake);
        };
        let write_back = self.write_back.get_or_insert_with(|| WriteBack::new(step));
        write_back.send(step, self.id.clone(), hash, held.to_wire(), lacking);
    }

    /// Returns the content to try next. If the client has received this content but fewer than
    /// `f+1` replicas report it, verifies the content first.
    pub(in crate::client) fn best_verified_content(
        &mut self,
        step: &mut Step<'_>,
    ) -> Option<ContentHash> {
        loop {
            let hash = self.best_content(step.size())?;
            let is_unconfirmed = self.holders(hash).count() < step.size().weak_quorum();
            let is_known = self.contents.contains_key(&hash);
            if !is_unconfirmed || !is_known || self.verified_content(step, hash).is_some() {
                return Some(hash);
            }
        }
    }

    /// Returns whether this content is a valid entry that its creator may insert. A *partial*
    /// version (held by fewer than `q` replicas) needs this check, because its only source may be a
    /// faulty replica (R-4.2f).
    pub(super) fn is_allowed_entry(&mut self, step: &mut Step<'_>, hash: ContentHash) -> bool {
        let held = self.verified_content(step, hash);
        let proof = held.as_ref().map(|held| &held.proof);
        let policy = step.shared.options.configuration.policy();
        matches!(proof, Some(ContentProof::Entry(entry)) if policy.allows_entry(entry))
    }

    /// Returns the verified content. If a proof is invalid, its sender is faulty. The client then
    /// tries the proofs of other replicas, and asks the replicas that have not sent a proof.
    pub(super) fn verified_content(
        &mut self,
        step: &mut Step<'_>,
        hash: ContentHash,
    ) -> Option<HeldContent> {
        let content = self.contents.get_mut(&hash)?;
        let Some(verified) = content.verified(&step.shared.verifier, &self.id) else {
            // An outline has no proof, so the client must fetch the content.
            self.contents.remove(&hash);
            return None;
        };
        match verified {
            Ok(held) => Some(held.clone()),
            Err(invalid) => {
                let from = content.from;
                step.accuse(
                    from,
                    format_args!("sent a content of {}: {invalid}", self.id),
                );
                self.invalid_proofs.insert((hash, from));
                if content.use_next_proof() {
                    return self.verified_content(step, hash);
                }
                self.contents.remove(&hash);
                self.fetch.reset_backoff(step.now);
                None
            }
        }
    }
}
