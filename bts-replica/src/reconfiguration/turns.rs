//! Answers requests about changes. Any certificate holder may ask, because excluded clients and future replicas must learn of
//! changes too. Callers take turns, so that none of them can keep the replica busy.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bts_core::codec;
use bts_core::ids::PublicKey;
use bts_core::limits::SIGNED_CHANGE_BYTES_MAX;
use bts_core::reconfiguration::{Reply, Request};
use bts_link::Link;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

/// A connection without a request for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum pause between a reply and the next turn.
const PAUSE_MIN: Duration = Duration::from_millis(2);
/// A turn is followed by a pause of this many times its CPU time.
const PAUSE_FACTOR: u32 = 10;

/// Each public key has one turn at a time. All keys other than those of replicas and operators also share one turn.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    of_key: Mutex<BTreeMap<PublicKey, Weak<Mutex<()>>>>,
    of_others: Mutex<()>,
}

impl Turns {
    /// Answers the requests on a connection. `is_trusted` returns whether the key belongs to a replica or an operator. `ask` returns
    /// the reply, or `None` if the replica is shutting down.
    pub(crate) async fn serve<F: Future<Output = Option<Reply>>>(
        &self,
        mut link: Link,
        (key, is_trusted): (PublicKey, impl Fn() -> bool),
        ask: impl Fn(Request) -> F,
    ) {
        let own = self.turn_of(key).await;
        link.reader.set_frame_bytes_max(SIGNED_CHANGE_BYTES_MAX);
        while let Ok(Ok(Some(frame))) = timeout(IDLE_TIMEOUT, link.reader.next()).await {
            let _own = own.lock().await;
            let _shared = match is_trusted() {
                true => None,
                false => Some(self.of_others.lock().await),
            };
            let began = Instant::now();
            let asked = codec::decode_client(&frame).map(&ask);
            let mut used = began.elapsed();
            let reply = match asked {
                Ok(reply) => reply.await,
                Err(error) => Some(Reply::Refused(format!("your request is invalid: {error}"))),
            };
            let began = Instant::now();
            let sent = reply.map(|reply| link.writer.try_send(codec::encode(&reply)));
            used += began.elapsed();
            sleep(PAUSE_MIN + PAUSE_FACTOR * used).await;
            match sent {
                Some(Ok(())) => {}
                Some(Err(_)) => return link.closer.close("you do not read the replies"),
                None => return link.closer.close("this replica is shutting down"),
            }
        }
        link.closer.close("you have sent no further request");
    }

    async fn turn_of(&self, key: PublicKey) -> Arc<Mutex<()>> {
        let mut of_key = self.of_key.lock().await;
        of_key.retain(|_, turn| turn.strong_count() > 0);
        let turn = of_key.get(&key).and_then(Weak::upgrade).unwrap_or_default();
        of_key.insert(key, Arc::downgrade(&turn));
        turn
    }
}
