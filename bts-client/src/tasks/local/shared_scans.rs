//! Caches the scans of the files that all tasks of a queue handle share, so that each is hashed and
//! uploaded once.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use super::scan::Scanned;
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
}

/// The latest scan of a group.
type Latest = Arc<tokio::sync::Mutex<Option<(CachedStat<Vec<Stamp>>, Vec<Scanned>)>>>;

impl SharedScans {
    /// Returns the cached scan of a [group](super::scan::Group), or runs `scan` if the cache is
    /// stale or empty. Concurrent callers share one scan.
    pub(crate) async fn get_or_scan(
        &self,
        paths: Vec<PathBuf>,
        stamps: Vec<Stamp>,
        scan: impl Future<Output = Result<Vec<Scanned>, Error>>,
    ) -> Result<Vec<Scanned>, Error> {
        // The simulation controls this clock.
        let now = || tokio::time::Instant::now().into_std();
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::large::source::Bytes;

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
