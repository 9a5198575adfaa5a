//! The disk space of a store. A part of it is reserved for operations that free space, and for compaction. New entries
//! cannot use this reserve.

use std::io;

use bts_core::replica::DiskState;

use super::directory::Directory;
use super::format::{SEGMENT_BYTES, State};

/// The reserve is the total space divided by `RESERVE_FRACTION`, between `RESERVE_MIN` and `RESERVE_MAX`. The minimum suffices
/// for the next segment, for a compacted file, and for the entries that arrive before the replica refuses them.
const RESERVE_FRACTION: u64 = 8;
const RESERVE_MIN: u64 = 4 * SEGMENT_BYTES;
const RESERVE_MAX: u64 = 128 * SEGMENT_BYTES;
/// Hysteresis: after the disk was low, the replica accepts new entries again when the free space reaches `reserve + reserve /
/// MARGIN_FRACTION`.
const MARGIN_FRACTION: u64 = 4;

/// The total and the free disk space of one store.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskSpace {
    /// The maximum length of the write-ahead log, if there is a limit besides the size of the disk.
    limit: Option<u64>,
    total: u64,
    /// The free space at the last check.
    free: u64,
    is_low: bool,
}

impl DiskSpace {
    /// Measures the space for a store in this state.
    pub(super) fn measure(
        dir: &dyn Directory,
        state: &State,
        limit: Option<u64>,
    ) -> io::Result<Self> {
        let on_disk = dir.free()?.saturating_add(state.bytes());
        let total = limit.map_or(on_disk, |limit| limit.min(on_disk));
        Ok(Self {
            limit,
            total,
            free: total.saturating_sub(state.bytes()),
            is_low: false,
        })
    }

    /// Returns how much space the store had when it was measured.
    pub(super) fn total(&self) -> u64 {
        self.total
    }

    /// Returns the free space for new entries at the last check.
    pub(super) fn free_besides_reserve(&self) -> u64 {
        self.free.saturating_sub(self.reserve())
    }

    fn reserve(&self) -> u64 {
        (self.total / RESERVE_FRACTION).clamp(RESERVE_MIN, RESERVE_MAX)
    }

    /// Returns whether only the reserve was left at the last check.
    pub(super) fn is_low(&self) -> bool {
        self.is_low
    }

    /// Measures the free space. If the ballast is gone, the result is `Low`: a write has found the disk full, even if the file
    /// system reports free space.
    pub(super) fn check(
        &mut self,
        dir: &dyn Directory,
        state: &State,
        has_ballast: bool,
    ) -> io::Result<DiskState> {
        let within = |limit: u64| limit.saturating_sub(state.bytes());
        self.free = dir.free()?.min(self.limit.map_or(u64::MAX, within));
        let reserve = self.reserve();
        let margin = match self.is_low {
            true => reserve / MARGIN_FRACTION,
            false => 0,
        };
        self.is_low = !has_ballast || self.free < reserve + margin;
        Ok(match self.is_low {
            true => DiskState::Low(format!(
                "the store is full except for the last {} MiB, which are reserved for taking tuples",
                reserve >> 20
            )),
            false => DiskState::Normal,
        })
    }
}
