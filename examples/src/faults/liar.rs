//! A replica that lies to clients.

use bts_core::codec;
use bts_core::content::TakePayload;
use bts_core::ids::ReplicaId;
use bts_core::message::{ClientBody, Reply, ReplyBody};
use bts_core::replica::{Input, Outgoing, Outputs, Replica};
use bts_core::time::Time;
use bts_replica::StateMachine;

/// A replica that tells clients that no tuple matches, that no key has a value, and that nothing has changed.
#[derive(Debug)]
pub struct Liar {
    replica: Replica,
    denies_takes: bool,
}

impl Liar {
    /// Returns a liar that also withholds first votes, and tells each taker that it lost.
    pub fn new(replica: Replica) -> Self {
        Self {
            replica,
            denies_takes: true,
        }
    }

    /// Returns a liar that votes correctly, and lies only to readers.
    pub fn to_readers(replica: Replica) -> Self {
        Self {
            replica,
            denies_takes: false,
        }
    }
}

impl StateMachine for Liar {
    fn handle(&mut self, now: Time, input: Input, out: &mut Outputs) {
        if self.denies_takes
            && let Input::Client(client, request) = &input
            && let ClientBody::Take(take) = &request.body
            && let Ok(TakePayload { id, .. }) = codec::decode_payload(&take.take.payload)
        {
            let reply = Reply {
                request: request.request,
                body: ReplyBody::Removed { id },
            };
            return out.send.push(Outgoing::Client(*client, reply));
        }
        self.replica.handle(now, input, out);
        for outgoing in &mut out.send {
            if let Outgoing::Client(_, reply) = outgoing {
                hide_data(&mut reply.body);
            }
        }
    }

    fn deadline(&self) -> Option<(Time, &'static str)> {
        self.replica.deadline()
    }

    fn stream_next(&self, peer: ReplicaId) -> u64 {
        self.replica.stream_next(peer)
    }
}

fn hide_data(reply: &mut ReplyBody) {
    match reply {
        ReplyBody::Found { candidates, .. } | ReplyBody::Page { candidates, .. } => {
            candidates.clear();
        }
        ReplyBody::Current(version) => *version = None,
        ReplyBody::Journal(page) => page.changes.clear(),
        _ => {}
    }
}
