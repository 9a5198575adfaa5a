//! Backups. A backup is the state of a cluster at one instant, on which the replicas have agreed. [`save`] fetches
//! it, and [`Backup::restore`] turns it into the state with which a new cluster begins.
//!
//! Both block the calling thread while they access the file. `docs/operations.md` has the procedure.

mod error;
mod file;

use std::path::Path;
use std::time::{Duration, Instant};

use bts_core::hash::FileId;
use bts_core::reconfiguration::{
    ChangeReply, ChangeRequest, Download, DownloadProgress, Files, Manifest, PartLength,
    RestoreError, restore,
};
use bts_core::time::Span;
use bts_link::Poller;
use bts_link::cluster::Cluster;
use tokio::time::sleep;

pub use error::BackupError;
pub use file::Backup;
use file::Writer;

use crate::access::now_ms;
use crate::admin::{AdminError, Operator};

/// A replica that fails to deliver a file counts as this much slower than it was.
const FAILURE_PENALTY: Duration = Duration::from_secs(10);
/// The length of a part follows the speed of the link, so only a silent or faulty replica takes this long.
const PART_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The clock of a restore may be this far behind that of the backup.
const CLOCK_SKEW_MS: u64 = 60_000;

/// Saves the cluster in a new file, and returns its length in bytes. The backup has the effects of all operations that ended before
/// the call. Clients wait meanwhile as during any renewal. An error leaves no file.
pub async fn save(operator: &mut Operator, path: &Path) -> Result<u64, BackupError> {
    let mut file = Writer::create(path)?;
    operator.renew().await?;
    let genesis = operator.cluster().configuration().genesis();
    let state = genesis.expect("a transition has a genesis").state;
    let mut sources = Sources {
        by_speed: operator
            .pollers()?
            .into_iter()
            .map(|it| (Duration::ZERO, it))
            .collect(),
        timeout: operator.timeout(),
    };
    let manifest = sources.fetch(state).await?;
    file.add_header(operator.cluster(), now_ms())?;
    file.add(state, &manifest)?;
    for chunk in Manifest::parse(&manifest).all() {
        file.add(chunk, &sources.fetch(chunk).await?)?;
    }
    file.finish()
}

impl Backup {
    /// Writes the initial state of a new cluster to `target`, and returns its cluster file. `new` says which replicas and which
    /// policy it has. `bts_replica::create_data_dir` provides a target.
    pub fn restore(&self, new: &Cluster, target: &dyn Files) -> Result<Cluster, BackupError> {
        if now_ms().saturating_add(CLOCK_SKEW_MS) < self.made_at_ms {
            return Err(RestoreError::Clock.into());
        }
        let now = Span::from_millis(now_ms());
        let genesis = restore(self.cluster.configuration(), now, self, target)?;
        Ok(new
            .restored(&self.cluster, genesis)
            .map_err(AdminError::from)?)
    }
}

/// The replicas, each with the time that it took for its last file. So a slow or faulty replica delays a backup only once.
struct Sources {
    by_speed: Vec<(Duration, Poller)>,
    timeout: Duration,
}

impl Sources {
    async fn fetch(&mut self, file: FileId) -> Result<Vec<u8>, BackupError> {
        let (deadline, mut tried) = (Instant::now() + self.timeout, 0);
        while tried < self.by_speed.len() || Instant::now() < deadline {
            self.by_speed.sort_by_key(|(time, _)| *time);
            let (began, (time, fastest)) = (Instant::now(), &mut self.by_speed[0]);
            if let Some(bytes) = fetch_from(fastest, file).await {
                *time = began.elapsed();
                return Ok(bytes);
            }
            (*time, tried) = (*time + began.elapsed() + FAILURE_PENALTY, tried + 1);
            sleep(RETRY_PAUSE).await;
        }
        Err(BackupError::Unavailable)
    }
}

/// Returns a file, if this replica delivers bytes with its hash.
async fn fetch_from(replica: &mut Poller, file: FileId) -> Option<Vec<u8>> {
    let (mut download, mut length) = (Download::new(file), PartLength::default());
    loop {
        let request = ChangeRequest::Fetch {
            file: file.hash,
            offset: download.offset(),
            length: length.0,
        };
        let began = Instant::now();
        let reply = tokio::time::timeout(PART_TIMEOUT, replica.request(&request)).await;
        let Ok(Ok(ChangeReply::Part { bytes, .. })) = reply else {
            return None;
        };
        length.adapt(
            bytes.len(),
            Span::from_micros(began.elapsed().as_micros() as u64),
        );
        match download.with_part(&bytes) {
            DownloadProgress::Incomplete(rest) => download = rest,
            DownloadProgress::Complete(bytes) => return Some(bytes),
            DownloadProgress::Failed => return None,
        }
    }
}
