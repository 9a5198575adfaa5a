//! Fetches the snapshots of a backup from all replicas at once, until they can be merged.

use std::collections::BTreeMap;
use std::time::Duration;

use bts_core::configuration::{ConfigurationId, Genesis};
use bts_core::crypto::sign::SignedBytes;
use bts_core::hash::FileId;
use bts_core::ids::ReplicaId;
use bts_core::reconfiguration::{
    BackupMerge, BackupProgress, ChangeReply, ChangeRequest, Download, DownloadProgress, Files,
    PartLength,
};
use bts_core::time::Span;
use bts_link::Poller;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};

use super::error::BackupError;
use super::scratch::Scratch;
use crate::admin::Operator;

/// Pause before a replica is asked for its snapshot again.
const POLL_PAUSE: Duration = Duration::from_millis(50);
/// The limits on snapshots grow each time that nothing has arrived for this part of the timeout.
const SILENCE_FRACTION: u32 = 8;

/// One replica, and the file that it delivers.
struct Source {
    replica: ReplicaId,
    poller: Poller,
    download: Option<Download>,
    part_length: PartLength,
}

/// What a request has brought.
enum Arrived {
    Nothing,
    Header(SignedBytes),
    Part,
    File(FileId, Vec<u8>),
}

/// Stores the initial state of the backup with which the operator's generation began. Fails if nothing arrives for the timeout.
pub(super) async fn merged(operator: &Operator, files: &Scratch) -> Result<Genesis, BackupError> {
    let next = operator.cluster().configuration();
    let mut merge = BackupMerge::new(next);
    let mut requests = FuturesUnordered::new();
    for (replica, poller) in next.replicas().zip(operator.pollers()?) {
        let source = Source {
            replica,
            poller,
            download: None,
            part_length: PartLength::default(),
        };
        requests.push(source.ask(next.id()));
    }
    let mut underway = BTreeMap::new();
    let mut heard_at = Instant::now();
    let mut silences = 0;
    while silences < SILENCE_FRACTION {
        if heard_at.elapsed() / (silences + 1) > operator.timeout() / SILENCE_FRACTION {
            silences += 1;
            merge.raise_limits();
        }
        let Ok(Some((mut source, arrived))) = timeout(POLL_PAUSE, requests.next()).await else {
            continue;
        };
        let is_progress = matches!(arrived, Arrived::Part | Arrived::File(..));
        match arrived {
            Arrived::Header(header) => merge.announce(&header),
            Arrived::File(file, bytes) => files.write(file, &bytes),
            Arrived::Part | Arrived::Nothing => {}
        }
        let merging_since = Instant::now();
        let progress = merge.merge(files);
        files.check()?;
        if let BackupProgress::Complete(genesis) = progress.map_err(|it| files.lost(it))? {
            return Ok(genesis);
        }
        heard_at += merging_since.elapsed();
        if is_progress {
            heard_at = Instant::now();
            silences = 0;
        }
        if source.download.is_none() {
            underway.remove(&source.replica);
            let others: Vec<_> = underway.values().copied().collect();
            let file = merge.file_to_fetch(source.replica, files, &others);
            underway.extend(file.map(|it| (source.replica, it)));
            source.download = file.map(Download::new);
        }
        requests.push(source.ask(next.id()));
    }
    Err(BackupError::Unavailable)
}

impl Source {
    /// Asks for the next part of the download, or else for the header of the snapshot.
    async fn ask(mut self, next: ConfigurationId) -> (Self, Arrived) {
        let arrived = match self.download.take() {
            Some(download) => self.fetch_part(download).await,
            None => match self.poller.request(&ChangeRequest::Snapshot(next)).await {
                Ok(ChangeReply::Snapshot(header)) => Arrived::Header(header),
                Ok(_) | Err(_) => Arrived::Nothing,
            },
        };
        if let Arrived::Header(_) | Arrived::Nothing = arrived {
            sleep(POLL_PAUSE).await;
        }
        (self, arrived)
    }

    async fn fetch_part(&mut self, download: Download) -> Arrived {
        let file = download.file;
        let request = ChangeRequest::Fetch {
            file: file.hash,
            offset: download.offset(),
            length: self.part_length.0,
        };
        let began = Instant::now();
        let Ok(ChangeReply::Part { bytes, .. }) = self.poller.request(&request).await else {
            self.download = Some(download);
            return Arrived::Nothing;
        };
        let took = Span::from_micros(began.elapsed().as_micros() as u64);
        self.part_length.adapt(bytes.len(), took);
        match download.with_part(&bytes) {
            DownloadProgress::Incomplete(rest) => {
                self.download = Some(rest);
                Arrived::Part
            }
            DownloadProgress::Complete(bytes) => Arrived::File(file, bytes),
            DownloadProgress::Failed => Arrived::Nothing,
        }
    }
}
