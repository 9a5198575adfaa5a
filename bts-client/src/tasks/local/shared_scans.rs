//! Caches the listings and scans of the files that all tasks of a queue handle share, so that each is hashed and
//! uploaded once.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};
use std::time::Instant;

use super::scan::{Listing, Scanned};
use super::stamp::{CachedStat, Stamp};
use crate::error::Error;
use crate::runtime::mutex::lock;
use crate::tasks::record::bundle::FILES_MAX;

/// The cache holds at most about this many files.
const CACHED_FILES_MAX: usize = 4 * FILES_MAX;

#[derive(Clone, Debug, Default)]
pub(crate) struct SharedScans(Arc<Mutex<Groups>>);

#[derive(Debug, Default)]
struct Groups {
    by_paths: BTreeMap<Vec<PathBuf>, Latest>,
    files: usize,
    /// By the paths that the user has named. A listing is kept only while callers wait for it.
    listings: BTreeMap<Vec<PathBuf>, Weak<LatestListing>>,
}

/// The latest listing, and when it began.
type LatestListing = tokio::sync::Mutex<Option<(Instant, Listing)>>;

/// The latest scan of a group.
type Latest = Arc<tokio::sync::Mutex<Option<(CachedStat<Vec<Stamp>>, Vec<Scanned>)>>>;

impl SharedScans {
    /// Runs `list`, unless a concurrent caller begins to list the same paths after this call began.
    pub(crate) async fn get_or_list(
        &self,
        paths: Vec<PathBuf>,
        list: impl Future<Output = Result<Listing, Error>>,
    ) -> Result<Listing, Error> {
        let since = now();
        let latest = self.listing_of(paths);
        let mut latest = latest.lock().await;
        if let Some((_, listing)) = latest.as_ref().filter(|(began, _)| *began > since) {
            return Ok(listing.clone());
        }
        let began = now();
        Ok(latest.insert((began, list.await?)).1.clone())
    }

    /// Returns the cached scan of a [group](super::scan::Group), or runs `scan` if the cache is
    /// stale or empty. Concurrent callers share one scan.
    pub(crate) async fn get_or_scan(
        &self,
        paths: Vec<PathBuf>,
        stamps: Vec<Stamp>,
        scan: impl Future<Output = Result<Vec<Scanned>, Error>>,
    ) -> Result<Vec<Scanned>, Error> {
        let since = now();
        let mut latest = self.latest_of(paths).lock_owned().await;
        if let Some((sighting, scanned)) = &*latest
            && sighting.is_current(&stamps, since)
        {
            return Ok(scanned.clone());
        }
        let sighting = CachedStat::new(stamps, now(), latest.as_ref().map(|latest| &latest.0));
        let fresh = scan.await?;
        let hashes = |files: &[Scanned]| Vec::from_iter(files.iter().map(|it| it.packed.sha256));
        let scanned = match latest.take() {
            // Keep the earlier source, which knows whether these bytes are already uploaded.
            Some((_, earlier)) if hashes(&earlier) == hashes(&fresh) => earlier,
            _ => fresh,
        };
        *latest = Some((sighting, scanned.clone()));
        Ok(scanned)
    }

    fn listing_of(&self, paths: Vec<PathBuf>) -> Arc<LatestListing> {
        let listings = &mut lock(&self.0).listings;
        listings.retain(|_, listing| listing.strong_count() > 0);
        let known = listings.entry(paths).or_default();
        let listing = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&listing);
        listing
    }

    fn latest_of(&self, paths: Vec<PathBuf>) -> Latest {
        let mut groups = lock(&self.0);
        if let Some(latest) = groups.by_paths.get(&paths) {
            return Arc::clone(latest);
        }
        if groups.files > CACHED_FILES_MAX {
            *groups = Groups::default();
        }
        groups.files += paths.len();
        Arc::clone(groups.by_paths.entry(paths).or_default())
    }
}

/// The simulation controls this clock.
fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::large::source::Bytes;

    #[tokio::test(start_paused = true)]
    async fn callers_share_only_a_listing_that_began_after_them() {
        let (scans, listings) = (SharedScans::default(), std::cell::Cell::new(0));
        let list = async || {
            listings.update(|count| count + 1);
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            Ok(Listing::new())
        };
        let callers = (0..9).map(|_| scans.get_or_list(Vec::new(), list()));
        futures_util::future::join_all(callers).await;
        assert_eq!(listings.get(), 2);
    }

    /// On a file system with coarse times, quick writes of one length leave the same stamp.
    #[tokio::test(start_paused = true)]
    async fn shared_file_is_scanned_again_until_its_stamp_has_settled() -> std::io::Result<()> {
        let stamp = Stamp::of(&tempfile::tempfile()?.metadata()?);
        let scans = SharedScans::default();
        let source_of = async |text: &str| {
            let scan = async { Scanned::of(Bytes::Memory(text.into()), None).map(|it| vec![it]) };
            let scanned = scans
                .get_or_scan(vec!["model".into()], vec![stamp], scan)
                .await;
            scanned.expect("memory can be read").remove(0).source
        };
        let first = source_of("one").await;
        let second = source_of("two").await;
        assert_ne!(first.root(), second.root());
        tokio::time::sleep(std::time::Duration::from_secs(3)).await;
        assert!(Arc::ptr_eq(&second, &source_of("two").await));
        assert!(Arc::ptr_eq(&second, &source_of("never read").await));
        Ok(())
    }
}
