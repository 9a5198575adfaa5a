//! Faulty replicas as real processes. Most consist of the server of `bts-replica` and a state
//! machine of [`adversary`](crate::adversary). Some send only bytes that are not messages.

mod behavior;
mod noise;
mod replica;

use bts_replica::{RunError, Settings, Start};

pub use behavior::Behavior;

use noise::Noise;
use replica::FaultyReplica;

/// Runs a faulty replica until the process receives SIGTERM or SIGINT.
pub fn serve(settings: Settings, behavior: Behavior) -> Result<(), RunError> {
    tracing::warn!("this replica is faulty: {}", behavior.name());
    match Noise::of(behavior) {
        Some(noise) => noise::serve(settings, noise),
        None => bts_replica::serve(settings, |start: Start<'_>| {
            Ok(FaultyReplica::new(start, behavior))
        }),
    }
}
