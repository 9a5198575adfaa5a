//! Refusals for lack of room: on the disk, or in the quota of a client.
//!
//! When only the reserve of the disk is left, the replica refuses operations that store more than they remove. When nothing can
//! be logged, it answers only requests that mutate nothing, and refuses or drops all other messages. Clients and peers repeat
//! what was dropped, and the other replicas are a quorum without this one.

use super::Context;
use crate::content::TakePayload;
use crate::counters;
use crate::ids::{ClientRef, RequestId};
use crate::message::{ClientBody, PeerMessage, Refused};
use crate::replica::quota::{Quota, charge_of_replacement};

/// The room on a replica's disk. Each string tells operators the reason.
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
    /// Notes the room on the disk. Returns whether there is enough again after a shortage.
    pub(in crate::replica) fn set_room(&mut self, room: Room) -> bool {
        self.count(match room {
            Room::Enough => counters::ROOM_ENOUGH,
            Room::Reserve(_) => counters::ROOM_RESERVE,
            Room::Nothing(_) => counters::ROOM_NOTHING,
        });
        let before = std::mem::replace(&mut self.room, room);
        before != Room::Enough && self.room == Room::Enough
    }

    /// Returns whether records can be logged.
    pub(in crate::replica) fn can_log(&self) -> bool {
        !matches!(self.room, Room::Nothing(_))
    }

    /// Refuses a request that mutates the durable state, if nothing can be logged. Returns whether it did.
    pub(in crate::replica) fn refuse_unlogged(
        &mut self,
        from: ClientRef,
        request: RequestId,
        body: &ClientBody,
    ) -> bool {
        let Room::Nothing(why) = &self.room else {
            return false;
        };
        if !body.mutates() {
            return false;
        }
        // A client expects no answer to `RemovalHint`.
        if !matches!(body, ClientBody::RemovalHint { .. }) {
            let refused = Refused::NoRoom(why.clone());
            self.refuse(from, request, refused);
        }
        true
    }

    /// Returns whether to drop a message of a peer. If nothing can be logged, the replica only answers fetches and digests.
    pub(in crate::replica) fn drops_unlogged(&mut self, message: &PeerMessage) -> bool {
        let is_request = matches!(message, PeerMessage::Fetch(_) | PeerMessage::RangeDigest(_));
        let drops = !self.can_log() && !is_request;
        if drops {
            self.count(counters::DROPPED_WITHOUT_ROOM);
        }
        drops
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

    /// Returns a refusal if there is no room for the replacement of a take request. Also refuses a swap if kept decisions contain
    /// too many earlier replacements of its client. Requests without a replacement are never refused, because they free space.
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
    /// replicas do not vote for such a request. So a faulty proposer cannot use up the reserve.
    pub(in crate::replica) fn exceeds_reserve(&self, take: &TakePayload) -> bool {
        matches!(self.room, Room::Reserve(_)) && self.stores_more_than_it_removes(take)
    }

    pub(in crate::replica) fn stores_more_than_it_removes(&self, take: &TakePayload) -> bool {
        let removed = self.state().charge(&take.id, &take.content).unwrap_or(0);
        charge_of_replacement(take) > removed
    }
}
