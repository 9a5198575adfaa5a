//! Copies the large values of a backup. The replicas delete no file meanwhile, although clients may remove its tuple.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Mutex;
use std::time::Duration;

use bts_core::file::{Chain, FileRef, FileReply, FileRequest, Lack, Lacking};
use bts_core::ids::PublicKey;
use bts_link::{Download, FileLink};
use futures_util::StreamExt;
use tokio::time::{Instant, sleep, timeout};

use super::error::BackupError;
use super::file::Writer;
use crate::admin::Operator;
use crate::mutex::lock;
use crate::transfers::ask_all;

/// A pin lasts for a minute.
const RENEW_EVERY: Duration = Duration::from_secs(10);
/// How long the operator waits for the replies to a pin, and for the last `f` of them.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Replicas, each with the number of its pin.
type Pinned = BTreeMap<PublicKey, u64>;

pub(super) struct Pins {
    links: Vec<FileLink>,
    /// `n-f`.
    needed: usize,
    timeout: Duration,
    /// The replicas that have deleted nothing since before the backup.
    unbroken: Mutex<Pinned>,
}

impl Pins {
    /// Pins the files of `n-f` replicas.
    pub(super) async fn take(operator: &Operator) -> Result<Self, BackupError> {
        operator.check_is_operator()?;
        let pins = Self {
            links: operator.file_links(),
            needed: operator.cluster().configuration().size().all_but_f(),
            timeout: operator.timeout(),
            unbroken: Mutex::default(),
        };
        let began = Instant::now();
        while began.elapsed() < pins.timeout {
            let pinned = pins.ask().await;
            if pinned.len() >= pins.needed {
                *lock(&pins.unbroken) = pinned;
                return Ok(pins);
            }
            sleep(RETRY_PAUSE).await;
        }
        Err(BackupError::FilesUnavailable)
    }

    pub(super) async fn keep(&self) -> Infallible {
        loop {
            sleep(RENEW_EVERY).await;
            self.ask().await;
        }
    }

    /// Renews the pins, and returns their numbers.
    async fn ask(&self) -> Pinned {
        let mut replies = ask_all(&self.links, &FileRequest::Pin);
        let mut pinned = BTreeMap::new();
        let mut patience = REPLY_TIMEOUT;
        while let Ok(Some((position, reply))) = timeout(patience, replies.next()).await {
            if let Some(FileReply::Pinned(number)) = reply {
                pinned.insert(self.links[position].replica(), number);
            }
            if pinned.len() >= self.needed {
                patience = STRAGGLER_TIMEOUT;
            }
        }
        lock(&self.unbroken).retain(|key, number| pinned.get(key).is_none_or(|it| it == number));
        pinned
    }

    /// Adds files to the backup, except those that `n-f` replicas with unbroken pins lack. These were never acknowledged.
    pub(super) async fn copy_all(
        &self,
        mut files: Vec<FileRef>,
        to: &mut Writer,
    ) -> Result<(), BackupError> {
        let mut witnesses = lock(&self.unbroken).clone();
        let mut failing_since = None;
        while !files.is_empty() {
            let mut absent = Vec::new();
            for file in files {
                let lacking = self.copy(&file, &witnesses, to).await?;
                absent.extend(lacking.map(|it| (file, it)));
            }
            // Only the next reply shows whether a replica has restarted before its answers.
            witnesses = self.ask().await;
            witnesses.retain(|key, _| lock(&self.unbroken).contains_key(key));
            absent.retain(|(_, lacking)| !self.proves_absence(lacking, &witnesses));
            if witnesses.len() < self.needed {
                witnesses = lock(&self.unbroken).clone();
            }
            files = absent.into_iter().map(|it| it.0).collect();
            if !files.is_empty()
                && failing_since.get_or_insert_with(Instant::now).elapsed() > self.timeout
            {
                return Err(BackupError::FilesUnavailable);
            }
        }
        Ok(())
    }

    /// Adds a file to the backup, or else returns the replicas that lack it.
    async fn copy(
        &self,
        file: &FileRef,
        witnesses: &Pinned,
        to: &mut Writer,
    ) -> Result<Option<Lacking>, BackupError> {
        let start = to.begin_value(file)?;
        let mut download = Download::new(file.clone(), Chain::new(file.root), self.links.clone());
        let is_absent = |lacking: &Lacking| self.proves_absence(lacking, witnesses);
        while !download.chain().is_complete() {
            let began = Instant::now();
            let block = loop {
                if let Some(block) = download.next(is_absent).await {
                    break block;
                }
                if is_absent(download.lacking()) {
                    return to
                        .truncate(start)
                        .map(|()| Some(download.lacking().clone()));
                }
                if began.elapsed() > self.timeout {
                    return Err(BackupError::FilesUnavailable);
                }
                sleep(RETRY_PAUSE).await;
            };
            to.add_block(&block.into_block())?;
        }
        Ok(None)
    }

    fn proves_absence(&self, lacking: &Lacking, witnesses: &Pinned) -> bool {
        let says_so = |key: &&PublicKey| lacking.get(*key) == Some(&Lack::Absent);
        witnesses.keys().filter(says_so).count() >= self.needed
    }
}
