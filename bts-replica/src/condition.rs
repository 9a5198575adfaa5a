//! The condition of the running replica, as the reconfigurer needs it. This decides when the replica wishes for a renewal.

use bts_core::peer_wals::WalVerdict;
use bts_core::reconfiguration::Condition;

use crate::monitor::Monitor;
use crate::reconfiguration::History;
use crate::shared::Shared;
use crate::store::Sizes;

/// A renewal is due when it would free this part of a quota, long before a client is locked out.
const QUOTA_FRACTION: u64 = 8;
/// It is also due when it would free more than the length of the log, and at least this much. So its cost is amortized.
const FORGETTABLE_BYTES_MIN: u64 = 8 << 20;

pub(crate) fn condition(history: &History, running: &Shared, monitor: &Monitor) -> Condition {
    let (sizes, capacity) = {
        let host = monitor.host.borrow();
        (host.sizes, host.capacity)
    };
    let lacks_capacity = sizes.is_some_and(Sizes::lacks_room_for_change);
    let is_due = sizes.zip(capacity).is_some_and(|(sizes, capacity)| {
        is_worthwhile(
            monitor.forgettable_bytes(),
            sizes.used,
            capacity.quota_bytes,
        )
    });
    let (age, age_min) = (running.started.elapsed(), history.settings.generation);
    let generation = history.settings.cluster.configuration().generation();
    let can_renew = !lacks_capacity && !generation.is_last();
    Condition {
        has_lost_records: *running.wal_verdict.borrow() == WalVerdict::Rejected,
        lacks_capacity,
        wants_renewal: is_due && age >= age_min && can_renew,
        allows_renewal: can_renew,
    }
}

fn is_worthwhile(forgettable_bytes: u64, log_bytes: u64, quota_bytes: u64) -> bool {
    forgettable_bytes
        >= log_bytes
            .max(FORGETTABLE_BYTES_MIN)
            .min(quota_bytes / QUOTA_FRACTION)
}
