//! Refusals for lack of room: on the disk, or in the quota of a client.
//!
//! When only the reserve of the disk is left, the replica refuses operations that store more than they remove. `on_room.rs` handles
//! a disk on which nothing can be logged.

use super::Context;
use crate::content::TakePayload;
use crate::message::Refused;
use crate::replica::quota::{Quota, charge_of_replacement};

/// The room on a replica's disk. The texts give operators the reason.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Room {
    /// More than the reserve is free.
    #[default]
    Enough,
    /// Only the reserve is left. Operations must not store more than they remove.
    Reserve(String),
    /// Nothing can be stored, so the replica logs no more records. All records that it logged before must be durable. If they are
    /// not, the driver must first restore the replica from its write-ahead log.
    Nothing(String),
}

impl Room {
    /// Returns the reason why there is not enough room, or `None` if there is enough.
    pub fn trouble(&self) -> Option<&String> {
        match self {
            Self::Enough => None,
            Self::Reserve(why) | Self::Nothing(why) => Some(why),
        }
    }
}

impl Context {
    /// Returns whether records can be logged.
    pub(in crate::replica) fn can_log(&self) -> bool {
        !matches!(self.room, Room::Nothing(_))
    }

    /// Returns a refusal if this quota has no room for `bytes` more.
    pub(in crate::replica) fn refuse_bytes(&self, quota: Quota, bytes: u64) -> Option<Refused> {
        if let Room::Reserve(why) = &self.room {
            return Some(Refused::NoRoom(why.clone()));
        }
        self.refuse_over_quota(quota, bytes)
    }

    fn refuse_over_quota(&self, quota: Quota, bytes: u64) -> Option<Refused> {
        let limit = self.options.limits.stored_bytes_per_client;
        let used = self.state().quotas().used(quota);
        (used.saturating_add(bytes) > limit).then(|| {
            Refused::Limit(match quota {
                Quota::Own(key) => format!("client {key} may store at most {limit} bytes"),
                Quota::Copies(key) => format!(
                    "client {key} may write back at most {limit} bytes for clients that have reached their own limit"
                ),
            })
        })
    }

    /// Returns a refusal if there is no room for the replacement of a take request. This also applies if kept decisions contain
    /// too many earlier replacements of its client. Take requests without a replacement are never refused, because they free
    /// space.
    pub(in crate::replica) fn refuse_growth(&self, take: &TakePayload) -> Option<Refused> {
        let stored = charge_of_replacement(take);
        if stored == 0 {
            return None;
        }
        let limit = self.options.limits.stored_bytes_per_client;
        let left = self.state().quotas().removed_replacements(&take.client);
        if left.saturating_add(stored) > limit {
            return Some(Refused::Limit(format!(
                "replicas keep at most {limit} bytes of replaced tuples for client {}; wait until they delete old ones",
                take.client
            )));
        }
        let own = Quota::Own(take.client);
        if self.stores_more_than_it_removes(take) {
            return self.refuse_bytes(own, stored);
        }
        // A swap moves the charge to its client. Without this check, two clients could store any amount.
        let frees_own = self.state().quota_of(&take.id, &take.content) == Some(own);
        self.refuse_over_quota(own, stored).filter(|_| !frees_own)
    }

    /// Returns whether a take request stores more than it removes while only the reserve is left. If a recovery is free to choose,
    /// replicas do not vote for such a take request. So a faulty proposer cannot use up the reserve.
    pub(in crate::replica) fn exceeds_reserve(&self, take: &TakePayload) -> bool {
        matches!(self.room, Room::Reserve(_)) && self.stores_more_than_it_removes(take)
    }

    pub(in crate::replica) fn stores_more_than_it_removes(&self, take: &TakePayload) -> bool {
        let removed = self.state().charge(&take.id, &take.content).unwrap_or(0);
        charge_of_replacement(take) > removed
    }
}
