//! Refuses data that does not fit on the disk, or in the quota of a client.
//!
//! When only the headroom of the disk is left, the replica refuses operations that store more than they remove. When nothing can be
//! logged, it answers only requests that mutate nothing, and refuses or drops all other messages. Clients and peers repeat the
//! dropped messages. Meanwhile the cluster needs a quorum without this replica.

use super::Context;
use crate::content::{ContentProof, HeldContent, TakeRequest};
use crate::counters;
use crate::ids::{ClientId, PublicKey, RequestId};
use crate::message::{ClientBody, PeerMessage, Refused};
use crate::replica::kernel::PresentContent;
use crate::replica::quota::{
    Quota, charge_of, charge_of_entry, charge_of_replacement, padding_of, surcharge,
};
use crate::verified::Verified;

/// With a full quota, the request of a swap may have this much padding. It suffices for the Merkle path in a batch of 65,536.
const PADDING_MAX: usize = 16 * 33;
/// Swaps of a client key's own tuples, and the pieces of large values, may exceed its quota by this part.
const RESERVE_DIVISOR: u64 = 2;

/// How full a replica's disk is. Each string tells operators the reason.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum DiskState {
    /// More than the headroom is free.
    #[default]
    Normal,
    /// Only the headroom is left. Operations must not store more than they remove.
    Low(String),
    /// Nothing can be stored, so the replica logs no more records. All records that it logged before must be durable. If they are
    /// not, the driver must first restore the replica from its write-ahead log.
    Full(String),
}

impl DiskState {
    /// Returns why the disk is low or full, or `None` if it is neither.
    pub fn warning(&self) -> Option<&String> {
        match self {
            Self::Normal => None,
            Self::Low(why) | Self::Full(why) => Some(why),
        }
    }

    /// Returns whether nothing can be stored.
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Full(_))
    }
}

impl Context {
    /// Sets the state of the disk. Returns whether the state has just changed back to `Normal`.
    pub(in crate::replica) fn set_disk_state(&mut self, disk: DiskState) -> bool {
        self.count(match disk {
            DiskState::Normal => counters::DISK_NORMAL,
            DiskState::Low(_) => counters::DISK_LOW,
            DiskState::Full(_) => counters::DISK_FULL,
        });
        let before = std::mem::replace(&mut self.disk, disk);
        before != DiskState::Normal && self.disk == DiskState::Normal
    }

    /// Returns whether records can be logged.
    pub(in crate::replica) fn can_log(&self) -> bool {
        !self.disk.is_full()
    }

    /// Refuses a request that mutates the durable state, if nothing can be logged. Returns whether it did.
    pub(in crate::replica) fn refuse_if_disk_full(
        &mut self,
        from: ClientId,
        request: RequestId,
        body: &ClientBody,
    ) -> bool {
        let DiskState::Full(why) = &self.disk else {
            return false;
        };
        if !body.mutates() {
            return false;
        }
        // A client expects no answer to `RemovalHint`.
        if !matches!(body, ClientBody::RemovalHint { .. }) {
            let refused = Refused::DiskFull(why.clone());
            self.refuse(from, request, refused);
        }
        true
    }

    /// Returns whether to drop a message of a peer. If nothing can be logged, the replica only answers fetches and digests.
    pub(in crate::replica) fn drop_if_disk_full(&mut self, message: &PeerMessage) -> bool {
        let is_request = matches!(message, PeerMessage::Fetch(_) | PeerMessage::RangeDigest(_));
        let drops = !self.can_log() && !is_request;
        if drops {
            self.count(counters::DROPPED_DISK_FULL);
        }
        drops
    }

    /// Returns a refusal if the disk is low, or if `bytes` more do not fit in this quota.
    pub(in crate::replica) fn check_fits(&self, quota: Quota, bytes: u64) -> Option<Refused> {
        self.check_disk().or_else(|| self.check_quota(quota, bytes))
    }

    fn check_disk(&self) -> Option<Refused> {
        match &self.disk {
            DiskState::Low(why) => Some(Refused::DiskFull(why.clone())),
            DiskState::Normal | DiskState::Full(_) => None,
        }
    }

    fn check_quota(&self, quota: Quota, bytes: u64) -> Option<Refused> {
        let limit = self.options.limits.stored_bytes_per_client;
        let limit = match quota {
            Quota::Own(_) | Quota::Copies(_) | Quota::Ranges(_) | Quota::Patched(_) => limit,
            Quota::Takes(_) => limit.max(self.options.limits.takes_bytes_min),
        };
        let used = self.derived.quotas.used(quota);
        (used.saturating_add(bytes) > limit).then(|| {
            Refused::Limit(match quota {
                Quota::Own(key) | Quota::Ranges(key) => format!("client {key} may store at most {limit} bytes"),
                Quota::Copies(key) => format!(
                    "client {key} may write back at most {limit} bytes for clients that have reached their own limit"
                ),
                Quota::Patched(key) => format!(
                    "replicas keep at most {limit} bytes of tuples that expiries wrote for client {key}; take some, or wait"
                ),
                Quota::Takes(key) => format!(
                    "replicas keep at most {limit} bytes of decisions for client {key}; wait until they delete old ones"
                ),
            })
        })
    }

    /// Returns a refusal if the tombstone ranges or the takes of a client key alone exceed their limit. The take of a copy frees the
    /// copy quota, and leaves a decision and a range that cannot be refused. So the replica refuses further copies.
    pub(in crate::replica) fn check_overdraft(&self, creator: PublicKey) -> Option<Refused> {
        let ranges = self.check_quota(Quota::Ranges(creator), 0);
        ranges.or_else(|| self.check_quota(Quota::Takes(creator), 0))
    }

    /// Returns a refusal if an entry has a patch, and the replacements that expiries wrote for its creator exceed a quota. An
    /// expiry cannot be refused, and frees the quota of the entry. So the replica refuses further entries with patches.
    pub(in crate::replica) fn check_patch(&self, entry: &HeldContent) -> Option<Refused> {
        entry.attributes.as_ref()?.patch.as_ref()?;
        self.check_quota(Quota::Patched(entry.author()), 0)
    }

    /// Returns a refusal if the replacement of a take request does not fit, or if its client leaves the replica with too many
    /// decisions or earlier replacements. A full quota or disk never stops a request without a replacement, because it frees space.
    pub(in crate::replica) fn check_take_fits(
        &self,
        take: &Verified<TakeRequest>,
    ) -> Option<Refused> {
        let stored = charge_of_replacement(take);
        if stored == 0 {
            return self.check_quota(Quota::Takes(take.client), 0);
        }
        let limit = self.options.limits.stored_bytes_per_client;
        let left = self.derived.quotas.removed_replacements(&take.client);
        if left.saturating_add(stored) > limit {
            return Some(Refused::Limit(format!(
                "replicas keep at most {limit} bytes of replaced tuples for client {}; wait until they delete old ones",
                take.client
            )));
        }
        let own = Quota::Own(take.client);
        let taken = self.state().find(&take.id, &take.content);
        let quotas = &self.derived.quotas;
        let frees_own = taken.is_some_and(|it| quotas.quota_of(it.author(), &take.content) == own);
        let is_own = take
            .id
            .creator()
            .is_some_and(|it| frees_own || *it == take.client);
        let refused = self.check_own(take.client, stored, is_own);
        if self.stores_more_than_it_removes(take) {
            return self.check_disk().or(refused);
        }
        // The replacement counts against the swapping client. So it must fit into that client's quota, unless the old content used
        // the same quota. Otherwise two clients could store without limit: one writes tuples, and the other swaps them.
        let is_exempt = frees_own && padding_of(take) <= PADDING_MAX;
        refused.filter(|_| !is_exempt)
    }

    /// Returns a refusal if the disk is low, or if a client's new entry does not fit in its quota.
    pub(in crate::replica) fn check_entry_fits(&self, entry: &HeldContent) -> Option<Refused> {
        let (bytes, is_piece) = (self.charge_of_new(entry), entry.id.space().holds_pieces());
        self.check_disk()
            .or_else(|| self.check_own(entry.author(), bytes, is_piece))
    }

    /// Checks a client key's own quota. The *reserve* lets a client work off a backlog that has filled its quota.
    fn check_own(&self, key: PublicKey, bytes: u64, uses_reserve: bool) -> Option<Refused> {
        let limit = self.options.limits.stored_bytes_per_client;
        let reserve = u64::from(uses_reserve) * (limit / RESERVE_DIVISOR);
        let needed = self
            .derived
            .quotas
            .used(Quota::Own(key))
            .saturating_add(bytes);
        let refused = self.check_quota(Quota::Own(key), bytes);
        refused.filter(|_| needed > limit.saturating_add(reserve))
    }

    /// Returns whether a take request stores more than it removes while only the headroom is left. If a recovery is free to choose,
    /// replicas do not vote for such a request. So a faulty proposer cannot use up the headroom.
    pub(in crate::replica) fn needs_headroom(&self, take: &TakeRequest) -> bool {
        matches!(self.disk, DiskState::Low(_)) && self.stores_more_than_it_removes(take)
    }

    pub(in crate::replica) fn stores_more_than_it_removes(&self, take: &TakeRequest) -> bool {
        let taken = self.state().find(&take.id, &take.content);
        charge_of_replacement(take) > taken.map_or(0, PresentContent::charge)
    }

    /// Returns the bytes that will be charged for a content once it is inserted.
    pub(in crate::replica) fn charge_of_new(&self, content: &HeldContent) -> u64 {
        let charge = match &content.proof {
            ContentProof::Entry(entry) => charge_of_entry(entry),
            ContentProof::Replacement(_) => charge_of(&content.tuple, content.attributes.as_ref()),
        };
        let others = self.state().content_count(&content.id);
        u64::from(charge.saturating_add(surcharge(others)))
    }
}
