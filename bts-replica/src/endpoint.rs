//! Accepts connections until the replica stops.

use std::sync::Arc;

use bts_core::limits::CLIENT_FRAME_BYTES_MAX;
use bts_link::{LinkLimits, Listener};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant, sleep};

use crate::connection::serve;
use crate::run_error::RunError;
use crate::settings::Settings;
use crate::shared::Shared;

/// How long to retry if the previous listener's socket still uses the address.
const REBIND_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between two attempts to listen.
const REBIND_PAUSE: Duration = Duration::from_millis(5);

/// Listens for clients and peers at the address in the settings.
pub(crate) async fn listen(settings: &Settings, again: Again) -> Result<Listener, RunError> {
    let limits = LinkLimits {
        frame_bytes_max: CLIENT_FRAME_BYTES_MAX,
        queue_bytes_max: settings.connections.queue_bytes,
    };
    bind(settings, limits, again).await
}

/// Whether this process has used the address before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Again {
    /// The address is new to this process. If it is in use, another process uses it.
    No,
    /// This process has listened there before. The old socket may briefly outlive its listener.
    Yes,
}

/// Binds the address in the settings.
pub(crate) async fn bind(
    settings: &Settings,
    limits: LinkLimits,
    again: Again,
) -> Result<Listener, RunError> {
    let address = settings.listen;
    let began = Instant::now();
    loop {
        match Listener::bind(address, &settings.identity, limits) {
            Ok(listener) => return Ok(listener),
            Err(_) if again == Again::Yes && began.elapsed() < REBIND_TIMEOUT => {
                sleep(REBIND_PAUSE).await;
            }
            Err(source) => return Err(RunError::Listen { address, source }),
        }
    }
}

/// Serves each connection in its own task, until `stop` contains a reason.
pub(crate) async fn accept(
    shared: Arc<Shared>,
    mut listener: Listener,
    mut stop: watch::Receiver<Option<String>>,
) {
    let mut connections = JoinSet::new();
    let reason = loop {
        tokio::select! {
            reason = stopped(&mut stop) => break reason,
            Some(_) = connections.join_next() => {}
            peer = listener.accept() => match peer {
                Some(peer) => drop(connections.spawn(serve(shared.clone(), peer))),
                None => break String::new(),
            },
        }
    };
    listener.shutdown(&reason).await;
}

/// Waits until the replica stops, and returns the reason.
pub(crate) async fn stopped(stop: &mut watch::Receiver<Option<String>>) -> String {
    match stop.wait_for(Option::is_some).await {
        Ok(reason) => reason.clone().unwrap_or_default(),
        Err(_) => "this replica is stopping".into(),
    }
}
