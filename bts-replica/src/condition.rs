//! The condition of the running replica, as the reconfigurer needs it. This decides when the replica wishes for a checkpoint.

use bts_core::peer_wals::WalVerdict;
use bts_core::reconfiguration::Condition;

use crate::files::Files;
use crate::monitor::Monitor;
use crate::reconfiguration::History;
use crate::shared::Shared;

/// A checkpoint is due when it would free this part of a quota, long before a client is locked out.
const QUOTA_FRACTION: u64 = 8;
/// This smaller part suffices while a client is near its quota, because its live data may leave no room for more.
const QUOTA_FRACTION_NEAR_LIMIT: u64 = 128;
/// It is also due when it would free more than the length of the log, and at least this much. So its cost is amortized.
const FORGETTABLE_BYTES_MIN: u64 = 8 << 20;

pub(crate) fn condition(
    history: &History,
    is_young: bool,
    running: &Shared,
    files: &Files,
    monitor: &Monitor,
) -> Condition {
    let (sizes, capacity, lacks_capacity) = {
        let host = monitor.host.borrow();
        (host.sizes, host.capacity, host.lacks_room_for_change)
    };
    let fraction = if monitor.is_a_client_near_its_quota() {
        QUOTA_FRACTION_NEAR_LIMIT
    } else {
        QUOTA_FRACTION
    };
    let is_due = sizes.zip(capacity).is_some_and(|(sizes, capacity)| {
        let amortized = sizes.used.max(FORGETTABLE_BYTES_MIN);
        monitor.forgettable_bytes() >= amortized.min(capacity.quota_bytes / fraction)
    });
    let settings = &history.settings;
    let is_last = settings.cluster.configuration().generation().is_last();
    let log_bytes = sizes.map_or(0, |sizes| sizes.used);
    let expected_pause = monitor.pauses.borrow().expected(log_bytes);
    Condition {
        expected_pause_ms: expected_pause.as_millis() as u64,
        has_lost_records: *running.wal_verdict.borrow() == WalVerdict::Rejected,
        lacks_capacity,
        is_copying_files: files.summary().inherited.files > 0,
        wants_checkpoint: is_due && running.started.elapsed() >= settings.generation,
        allows_stop: !is_young && !is_last,
    }
}
