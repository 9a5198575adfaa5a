//! A full disk. When nothing can be logged, the replica answers requests that mutate nothing, and refuses or drops all
//! others. Clients and peers repeat what was dropped, and the other replicas are a quorum without this one.

use super::Replica;
use super::context::Room;
use crate::counters;
use crate::ids::{ClientRef, RequestId};
use crate::message::{ClientBody, PeerMessage, Refused};

impl Replica {
    /// Handles a report about the room on the disk.
    pub(super) fn on_room_changed(&mut self, room: Room) {
        let had_enough = self.ctx.room == Room::Enough;
        self.ctx.count(match room {
            Room::Enough => counters::ROOM_ENOUGH,
            Room::Reserve(_) => counters::ROOM_RESERVE,
            Room::Nothing(_) => counters::ROOM_NOTHING,
        });
        self.ctx.room = room;
        if self.ctx.room == Room::Enough && !had_enough {
            // Peers may hold entries that were refused here.
            for peer in self.ctx.connected.iter() {
                self.anti_entropy.start_pass(&mut self.ctx, peer);
            }
        }
    }

    /// Refuses a request that mutates the durable state, if nothing can be logged. Returns whether it did.
    pub(super) fn refuse_unlogged(
        &mut self,
        from: ClientRef,
        request: RequestId,
        body: &ClientBody,
    ) -> bool {
        let Room::Nothing(why) = &self.ctx.room else {
            return false;
        };
        if !body.mutates() {
            return false;
        }
        // A client expects no answer to `Dropped`.
        if !matches!(body, ClientBody::RemovalHint { .. }) {
            let refused = Refused::NoRoom(why.clone());
            self.ctx.refuse(from, request, refused);
        }
        true
    }

    /// Returns whether to drop a message of a peer. If nothing can be logged, the replica handles only requests.
    pub(super) fn drops_unlogged(&mut self, message: &PeerMessage) -> bool {
        let is_request = matches!(message, PeerMessage::Fetch(_) | PeerMessage::RangeDigest(_));
        let drops = !self.ctx.can_log() && !is_request;
        if drops {
            self.ctx.count(counters::DROPPED_WITHOUT_ROOM);
        }
        drops
    }
}
