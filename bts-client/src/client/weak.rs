//! Lets a language binding close its clients when the process exits, without keeping them alive.

use std::sync::{Arc, Weak};

use tokio_util::sync::CancellationToken;

use super::{Client, Shared};

/// A handle that does not keep its client open.
#[derive(Clone, Debug)]
pub struct WeakClient {
    shared: Weak<Shared>,
    ended: CancellationToken,
}

impl Client {
    #[doc(hidden)]
    pub fn downgrade(&self) -> WeakClient {
        WeakClient {
            shared: Arc::downgrade(&self.shared),
            ended: CancellationToken::clone(&self.shared.ended),
        }
    }
}

impl WeakClient {
    /// Returns whether the client has closed, and has finished its background work.
    pub fn has_ended(&self) -> bool {
        self.ended.is_cancelled()
    }

    /// [Closes](Client::close) the client, or waits until it has closed in the background.
    ///
    /// # Cancel safety
    ///
    /// Once the call has begun, it finishes in the background if the future is dropped.
    pub async fn close(self) {
        if let Some(shared) = self.shared.upgrade().filter(|_| !self.has_ended()) {
            Client { shared }.close().await;
        }
        self.ended.cancelled().await;
    }
}
