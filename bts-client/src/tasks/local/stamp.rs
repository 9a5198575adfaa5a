//! File change detection by `stat` data, as in Git's index: decides whether a file must be read
//! again.

use std::fs::Metadata;
use std::time::{Duration, Instant};

use super::disk::modified_ns;

/// A file that is younger than this may change again without a change of its timestamps.
const TIME_RESOLUTION: Duration = Duration::from_secs(2);

/// The `stat` data that changes whenever the contents at a path change. Size and modification time
/// are not enough, because programs can set the time, and package stores give all files the same
/// time. Git compares the same values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stamp {
    length: u64,
    modified_ns: u64,
    /// The inode change time (`ctime`), which no program can set.
    changed: Duration,
    /// The device and the inode.
    identity: (u64, u64),
}

/// The stamp that a file had just before this process read it, or the stamps of several files.
#[derive(Clone, Copy, Debug)]
pub(super) struct CachedStat<S = Stamp> {
    stamp: S,
    /// When this process first saw the stamp. The stamp's own times come from another clock.
    first_at: Instant,
    read_at: Instant,
}

impl Stamp {
    pub(crate) fn of(metadata: &Metadata) -> Self {
        #[cfg(unix)]
        let (changed, identity) = {
            use std::os::unix::fs::MetadataExt;
            let seconds = metadata.ctime().try_into().unwrap_or(0);
            let nanoseconds = metadata.ctime_nsec().try_into().unwrap_or(0);
            let changed = Duration::new(seconds, nanoseconds);
            (changed, (metadata.dev(), metadata.ino()))
        };
        #[cfg(not(unix))]
        let (changed, identity) = (Duration::from_nanos(modified_ns(metadata)), (0, 0));
        Self {
            length: metadata.len(),
            modified_ns: modified_ns(metadata),
            changed,
            identity,
        }
    }
}

impl<S: PartialEq> CachedStat<S> {
    /// Call this before reading the file. `earlier` belongs to the previous reading.
    pub(super) fn new(stamp: S, now: Instant, earlier: Option<&Self>) -> Self {
        let earlier = earlier.filter(|earlier| earlier.stamp == stamp);
        let first_at = earlier.map_or(now, |earlier| earlier.first_at);
        Self {
            stamp,
            first_at,
            read_at: now,
        }
    }

    /// Returns whether the cached read includes all changes before `since`, given the file's
    /// current stamp.
    pub(super) fn is_current(&self, stamp: &S, since: Instant) -> bool {
        // After this time, every change of the file changes the stamp.
        let is_settled = self.read_at - self.first_at > TIME_RESOLUTION;
        self.stamp == *stamp && (is_settled || self.read_at > since)
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn stamp_of_age(seconds: i64) -> Stamp {
        let now = UNIX_EPOCH.elapsed().expect("after 1970").as_secs();
        Stamp {
            changed: Duration::from_secs(now.saturating_add_signed(-seconds)),
            ..Stamp::default()
        }
    }

    #[test]
    fn stamp_settles_by_the_own_clock_if_that_of_the_file_server_is_wrong() {
        let began = Instant::now();
        for stamp in [0, 10, 30 * 86_400, -3600].map(stamp_of_age) {
            let mut latest = None;
            for (seconds, is_settled) in [(0, false), (1, false), (3, true)] {
                let sighting = CachedStat::new(stamp, began + seconds * SECOND, latest.as_ref());
                assert_eq!(sighting.is_current(&stamp, began + 9 * SECOND), is_settled);
                latest = Some(sighting);
            }
        }
    }

    #[test]
    fn changed_file_is_read_again() {
        let began = Instant::now();
        let [old, new] = [30 * 86_400, 0].map(stamp_of_age);
        let first = CachedStat::new(old, began + SECOND, None);
        assert!(first.is_current(&old, began));
        assert!(!first.is_current(&new, began));
        let second = CachedStat::new(new, began + 5 * SECOND, Some(&first));
        assert!(second.is_current(&new, began + 4 * SECOND));
        assert!(!second.is_current(&new, began + 6 * SECOND));
    }
}
