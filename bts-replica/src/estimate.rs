//! Estimates how long a full change would take. The replica measures its links for this, in the way
//! in which a change uses them.

use std::time::Duration;

use bts_core::reconfiguration::{ChangeReply, ChangeRequest};
use bts_link::Poller;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::monitor::Monitor;
use crate::settings::Settings;

/// The round trips of a pause in which no data has to be fetched.
const ROUND_TRIPS: u32 = 16;
/// While clients write, the snapshots of correct replicas differ in some chunks. A replica fetches
/// about this much.
const DIFFERING_BYTES: u64 = 4 << 20;
/// A measurement asks for no more after this time, or after this many bytes.
const MEASURED: (Duration, u64) = (Duration::from_millis(700), 8 << 20);
/// A peer that takes longer counts as absent.
const TIMEOUT: Duration = Duration::from_secs(6);
const FIRST_PART_BYTES: u64 = 16 << 10;

/// What a replica gets from one peer, while it fetches from all.
struct Speed {
    round_trip: Duration,
    bytes_per_second: f64,
}

pub(crate) async fn estimate(settings: &Settings, monitor: &Monitor) -> ChangeReply {
    let mut measuring = JoinSet::new();
    for (_, peer) in settings.cluster.replicas() {
        if peer.key != settings.public_key()
            && let Ok(poller) = Poller::new(&settings.identity, &settings.cluster, peer.clone())
        {
            measuring.spawn(timeout(TIMEOUT, measure(poller)));
        }
    }
    let measured = measuring.join_all().await.into_iter();
    let mut speeds: Vec<_> = measured.flatten().flatten().collect();
    speeds.sort_by_key(|speed| speed.round_trip);
    let needed = settings.cluster.configuration().size().all_but_f();
    let slowest_needed = speeds.iter().take(needed - 1).next_back();
    let round_trip = slowest_needed.map_or(Duration::ZERO, |speed| speed.round_trip);
    let bytes_per_second: f64 = speeds.iter().map(|speed| speed.bytes_per_second).sum();
    let to_fetch = |bytes: u64| {
        Duration::try_from_secs_f64(bytes as f64 / bytes_per_second).unwrap_or_default()
    };
    let log_bytes = monitor.host.borrow().sizes.map_or(0, |sizes| sizes.used);
    let on_links = ROUND_TRIPS * round_trip + to_fetch(log_bytes.min(DIFFERING_BYTES));
    let pause = monitor.pauses.borrow().expected(log_bytes, on_links);
    ChangeReply::Estimate {
        pause_ms: pause.as_millis() as u64,
        copy_ms: to_fetch(log_bytes).as_millis() as u64,
    }
}

async fn measure(mut poller: Poller) -> Option<Speed> {
    let mut fetch = async |length| match poller.request(&ChangeRequest::Padding(length)).await {
        Ok(ChangeReply::Part { bytes, .. }) => Some(bytes.len() as u64),
        _ => None,
    };
    // The first request opens the connection.
    fetch(0).await?;
    let began = Instant::now();
    fetch(0).await?;
    let round_trip = began.elapsed();
    let mut fetched = 0;
    let began = Instant::now();
    while began.elapsed() < MEASURED.0 && fetched < MEASURED.1 {
        fetched += fetch(fetched.max(FIRST_PART_BYTES)).await?;
    }
    Some(Speed {
        round_trip,
        bytes_per_second: fetched as f64 / began.elapsed().as_secs_f64(),
    })
}
