//! The end of a configuration at one replica. The replica logs that it stops. From then on it gives no votes, promises,
//! acknowledgements or answers, also after a restart. Messages that depend on earlier records are still sent when these are
//! durable, because the snapshot contains the records.

use super::deferred_for_index::DeferredForIndex;
use super::record::Change;
use super::{Input, Replica};
use crate::hash::Digest;
use crate::message::{ClientBody, Refused, ReplyBody};

impl Replica {
    /// Returns the id of the reconfiguration for which the replica stopped, if it did. Its log is complete when all records are
    /// durable.
    pub fn stopped(&self) -> Option<Digest> {
        self.ctx.state.stopped()
    }

    /// Stops the replica for good. Does nothing if the disk is full, because the operator repeats the request.
    pub(super) fn on_stop(&mut self, reconfiguration_id: Digest) {
        if self.ctx.can_log() && self.stopped().is_none() {
            self.ctx.log(Change::Stopped(reconfiguration_id));
            self.ctx.count("stopped");
            self.deferred_for_index = DeferredForIndex::default();
        }
    }

    /// Refuses all requests except `Inspect`. Reads are refused too, because the entries may change in the next configuration.
    /// Releases the messages whose records have become durable.
    pub(super) fn handle_stopped(&mut self, input: Input) {
        match input {
            Input::Client(from, message) => {
                let request = message.request;
                if matches!(message.body, ClientBody::Inspect) {
                    let report = Box::new(self.report(&from));
                    return self.ctx.reply(from, request, ReplyBody::Report(report));
                }
                self.ctx.refuse(from, request, Refused::Ended);
            }
            Input::Synced(lsn) => self.ctx.effects.synced(lsn),
            Input::ClientConnected(_)
            | Input::ClientGone(_)
            | Input::PeerConnected(..)
            | Input::PeerGone(_)
            | Input::Peer(..)
            | Input::Tick
            | Input::Room(_)
            | Input::Stop(_) => {}
        }
    }
}
