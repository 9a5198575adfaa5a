//! Resumable uploads and downloads of files. Transfers run on the driver's thread.
//! A transfer resumes when a connection ends or the replicas change, and each block restarts its
//! timeout.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bts_core::crypto::sign::SigningContext;
use bts_core::file::{
    BLOCK_BYTES, Chain, FileAnswer, FileRef, FileRefusal, FileReply, FileReport, FileRequest,
    MissingReports, StorageCertificate, Uploader,
};
use bts_core::ids::{PublicKey, ReplicaId, VersionId};
use bts_core::message::Refused;
use bts_core::quorum::reached_by;
use bts_link::cluster::Cluster;
use bts_link::{Download, FileLink, ask_all};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use tokio::time::{interval, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::reference::Reference;
use super::source::{Source, apply_key};
use crate::client::Shared;
use crate::client::transfers::Progress;
use crate::driver::operation::TimeoutInfo;
use crate::entries::Entries;
use crate::error::{Effect, Error, Stage};
use crate::runtime::calls::{self, CallState};
use crate::runtime::clock::{Clock, uptime};
use crate::runtime::host;
use crate::runtime::mutex::lock;

/// The limits of the exponential backoff after a failure.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// How often an upload checks its progress.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// How long the client waits for the reports of the replicas before it retries, and how long it
/// caches its quota.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
const QUOTA_KNOWN_FOR: Duration = Duration::from_secs(60);
/// Number of blocks that are buffered for the reader.
const BLOCKS_AHEAD: usize = 8;

/// The disk space that large values and the files of tasks use, in all zones together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FileUsage {
    /// The bytes that count against the quota of this client, if any. Operators see all clients, or
    /// the 256 clients with the most bytes.
    pub clients: BTreeMap<PublicKey, u64>,
    /// The bytes that each client may use in each zone.
    pub quota_bytes: u64,
}

/// Why a download failed.
#[derive(Debug)]
pub(crate) enum DownloadError {
    /// The file does not exist, is lost, or this client may not read it.
    Absent,
    Failed(Error),
}

/// The signatures of a quorum that has stored a file.
#[derive(Debug)]
pub(super) struct Stored {
    pub(super) certificate: StorageCertificate,
    /// The replicas and the initial state for which the signatures are valid.
    pub(super) context: SigningContext,
}

/// A file that is to be sent to all replicas.
struct Sending {
    anchor: VersionId,
    source: Arc<Source>,
    may_be_stored: bool,
}

/// Reads one file.
#[derive(Debug)]
pub(crate) struct Reader {
    blocks: mpsc::Receiver<Result<Vec<u8>, DownloadError>>,
    left: u64,
    _task: AbortOnDropHandle<Result<(), Error>>,
}

impl From<Error> for DownloadError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// Returns the current configuration, and a link to each of its replicas. Must be called on the
/// driver's thread.
fn links(shared: &Shared) -> (Arc<Cluster>, Vec<FileLink>) {
    let cluster = shared.cluster();
    let number = cluster.configuration().number();
    let open = |(id, replica): (ReplicaId, &bts_link::cluster::ReplicaInfo)| match host::simulated()
    {
        None => FileLink::open(&shared.config.identity, &cluster, replica),
        Some(host) => {
            let (link, exchanges) = FileLink::unserved(replica);
            host.connect_for_files(id, exchanges);
            link
        }
    };
    let mut known = lock(&shared.transfers.links);
    known.take_if(|cached| cached.0 != number);
    let (_, links) = known.get_or_insert_with(|| (number, cluster.replicas().map(open).collect()));
    (Arc::clone(&cluster), links.clone())
}

/// Starts work on the driver's thread, as a step of this call. The work ends when the client
/// closes.
fn start<T: Send + 'static>(
    shared: &Shared,
    call: CallState,
    work: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Result<AbortOnDropHandle<Result<T, Error>>, Error> {
    let shutdown = shared.shutdown.guard();
    let until_closed = async move {
        tokio::select! {
            biased;
            () = shutdown.requested() => Err(Error::Closed),
            done = work => done,
        }
    };
    let task = shared.spawn(call.scope(Box::pin(until_closed)))?;
    Ok(AbortOnDropHandle::new(task))
}

async fn run<T: Send + 'static>(
    shared: &Shared,
    work: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Result<T, Error> {
    let task = start(shared, CallState::current(), work)?;
    task.await.unwrap_or(Err(Error::Closed))
}

/// Fails if the current call has used up its timeout. `answers` has one element for each replica.
fn check_timeout(
    entries: &Entries,
    answers: impl Iterator<Item = FileAnswer>,
) -> Result<(), Error> {
    let shared = &entries.shared;
    let left = shared
        .connections
        .left_of(entries.timeout, &CallState::current());
    let (Some(after), Some(Duration::ZERO)) = (entries.timeout.duration(), left) else {
        return Ok(());
    };
    let answered = |(replica, answer): (u16, FileAnswer)| match answer {
        FileAnswer::None => None,
        FileAnswer::Accepted => Some((ReplicaId(replica), None)),
        FileAnswer::Refused(why) => {
            Some((ReplicaId(replica), Some(Refused::Limit(why.to_string()))))
        }
    };
    let answered: BTreeMap<_, _> = (0..).zip(answers).filter_map(answered).collect();
    let overdue = TimeoutInfo {
        after,
        is_quorum_missing: answered.len() < shared.cluster().configuration().size().quorum(),
        answered,
        stage: Stage::Other,
    };
    Err(shared.timeout_error(overdue, Effect::None))
}

fn show_progress(entries: &Entries, blocks: u64, length: u64) {
    if let Some(Progress(show)) = &entries.progress {
        show(
            blocks.saturating_mul(BLOCK_BYTES as u64).min(length),
            length,
        );
    }
}

/// Uploads a file until a quorum has stored it. `may_be_stored` avoids sending the bytes of a short
/// file that the replicas probably have.
pub(super) async fn send(
    entries: &Entries,
    anchor: VersionId,
    source: Arc<Source>,
    may_be_stored: bool,
) -> Result<Stored, Error> {
    let own = entries.clone();
    let upload = Sending {
        anchor,
        source,
        may_be_stored,
    };
    let sending = async move {
        loop {
            if let Some(stored) = send_to_all(&own, &upload).await? {
                return Ok(stored);
            }
        }
    };
    run(&entries.shared, sending).await
}

/// Returns `None` if the configuration ends first.
async fn send_to_all(entries: &Entries, upload: &Sending) -> Result<Option<Stored>, Error> {
    let (cluster, links) = links(&entries.shared);
    let configuration = cluster.configuration();
    let size = configuration.size();
    let root = upload.source.root();
    let mut uploader = Uploader::new(Arc::clone(configuration), upload.anchor.clone(), root);
    if !upload.may_be_stored {
        uploader.expect_new_file();
    }
    let uploader = Mutex::new(uploader);
    let clock = Clock::start();
    let send = |(replica, link)| send_to(replica, link, &upload.source, &uploader, &clock);
    let mut senders: FuturesUnordered<_> = configuration.replicas().zip(&links).map(send).collect();
    let mut checks = interval(CHECK_EVERY);
    let mut reached = 0;
    let certificate = loop {
        tokio::select! {
            biased;
            Some(certificate) = senders.next() => break certificate?,
            _ = checks.tick() => {}
        }
        let latest = Arc::clone(entries.shared.cluster().configuration());
        if (latest.number(), latest.genesis()) != (configuration.number(), configuration.genesis())
        {
            return Ok(None);
        }
        lock(&uploader).tick(clock.now());
        let blocks = lock(&uploader).blocks_at_quorum();
        if blocks > reached {
            reached = blocks;
            entries.shared.transfers.uploading.note_served();
            calls::note_progress();
            show_progress(entries, reached, root.length);
        }
        let uploader = lock(&uploader);
        // One faulty replica can stall a pipeline. The stall is temporary, and must not fail the
        // call.
        if !uploader.pipelines().is_empty() {
            calls::note_progress();
        }
        let answers = uploader.answers();
        check_refusals(&answers, size.replicas() - size.quorum())?;
        check_timeout(entries, answers.into_iter())?;
    };
    calls::note_progress();
    entries.shared.transfers.uploading.note_served();
    show_progress(entries, u64::MAX, root.length);
    Ok(Some(Stored {
        certificate,
        context: *configuration.signing_context(),
    }))
}

/// Fails if more than `spare` replicas refuse for a lasting reason. At least one of these replicas
/// is then correct.
fn check_refusals(answers: &[FileAnswer], spare: usize) -> Result<(), Error> {
    let reason = |of: fn(&FileRefusal) -> bool| {
        let mut refusals = answers.iter().filter_map(|answer| match answer {
            FileAnswer::Refused(why) => Some(*why).filter(of),
            FileAnswer::None | FileAnswer::Accepted => None,
        });
        refusals.nth(spare).map(|why| why.to_string())
    };
    use FileRefusal::{DiskFull, QuotaFull, TooLarge, WrongBlock};
    if let Some(why) = reason(|refusal| matches!(refusal, TooLarge { .. } | WrongBlock)) {
        return Err(Error::invalid("file")(why));
    }
    match reason(|refusal| matches!(refusal, TooLarge { .. } | QuotaFull { .. } | DiskFull)) {
        Some(why) => Err(Error::NoCapacityForFile(why)),
        None => Ok(()),
    }
}

/// Sends the requests of an uploader to one replica, until a quorum has signed.
async fn send_to(
    replica: ReplicaId,
    link: &FileLink,
    source: &Arc<Source>,
    uploader: &Mutex<Uploader>,
    clock: &Clock,
) -> Result<StorageCertificate, Error> {
    let next_put = || lock(uploader).next_put(replica);
    let mut pending = VecDeque::new();
    loop {
        while link.has_free_window(pending.len())
            && let Some(put) = next_put()
        {
            let block = match put.index {
                Some(index) => Some(source.block(index).await?),
                None => None,
            };
            pending.push_back(link.request(put.with(block)));
        }
        let pause = match pending.pop_front() {
            Some(reply) => {
                let reply = reply.await.ok();
                lock(uploader).on_reply(clock.now(), replica, reply)
            }
            None => Some(Uploader::POLL),
        };
        if let Some(certificate) = lock(uploader).certificate() {
            return Ok(certificate.clone());
        }
        if let Some(pause) = pause {
            pending.clear();
            sleep(Duration::from_micros(pause.as_micros())).await;
        }
    }
}

impl Reader {
    /// Begins to read the file of a reference in this space.
    pub(crate) fn start(entries: &Entries, reference: Reference) -> Result<Self, Error> {
        let (sender, blocks) = mpsc::channel(BLOCKS_AHEAD);
        let own = entries.clone();
        let reading = async move {
            if let Err(unread) = receive(&own, reference, &sender).await {
                let _ = sender.send(Err(unread)).await;
            }
            Ok(())
        };
        Ok(Self {
            blocks,
            left: reference.root.blocks(),
            _task: start(&entries.shared, CallState::begin(), reading)?,
        })
    }

    /// Returns the next bytes, or `None` at the end. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<u8>>, DownloadError> {
        if self.left == 0 {
            return Ok(None);
        }
        let block = self.blocks.recv().await.ok_or(Error::Closed)??;
        self.left -= 1;
        calls::note_progress();
        Ok(Some(block))
    }
}

async fn receive(
    entries: &Entries,
    reference: Reference,
    to: &mpsc::Sender<Result<Vec<u8>, DownloadError>>,
) -> Result<(), DownloadError> {
    let file = FileRef {
        space: entries.name.files(),
        author: reference.author,
        root: reference.root,
    };
    let mut chain = Chain::new(file.root);
    let mut pause = BACKOFF_MIN;
    while !chain.is_complete() {
        let (cluster, links) = links(&entries.shared);
        let configuration = cluster.configuration();
        let is_absent = |lacking: &MissingReports| lacking.is_missing(configuration);
        let mut download = Download::new(file.clone(), chain, links);
        while !download.chain().is_complete()
            && entries.shared.cluster().configuration().number() == configuration.number()
        {
            let index = download.chain().index();
            if let Some(block) = download.next(is_absent).await {
                let mut bytes = block.into_block().bytes;
                apply_key(reference.key.as_ref(), index, &mut bytes);
                show_progress(entries, index + 1, file.root.length);
                to.send(Ok(bytes)).await.or(Err(Error::Closed))?;
                calls::note_progress();
                pause = BACKOFF_MIN;
                continue;
            }
            let lacking = download.lacking();
            if is_absent(lacking) {
                return Err(DownloadError::Absent);
            }
            let answer = |key| {
                lacking
                    .0
                    .get(key)
                    .map_or(FileAnswer::None, |_| FileAnswer::Accepted)
            };
            check_timeout(entries, configuration.keys().iter().map(answer))?;
            sleep(pause).await;
            pause = BACKOFF_MAX.min(2 * pause);
        }
        chain = download.chain();
    }
    Ok(())
}

/// Downloads a stored file into a local file. `name` is for error messages. Also adds the bytes to
/// `hash`, and returns the file and the hash.
pub(crate) async fn save(
    entries: &Entries,
    reference: Reference,
    mut file: File,
    name: &Path,
    mut hash: Option<Sha256>,
) -> Result<(File, Option<Sha256>), DownloadError> {
    let mut reader = Reader::start(entries, reference)?;
    while let Some(bytes) = reader.next().await? {
        let write = move || {
            hash.iter_mut().for_each(|hash| hash.update(&bytes));
            file.write_all(&bytes).map(|()| (file, hash))
        };
        let written = entries.shared.blocking(write).await?;
        (file, hash) = written.map_err(Error::file("write", name))?;
    }
    Ok((file, hash))
}

/// Asks the replicas how much disk space files use.
pub(crate) async fn usage(entries: &Entries) -> Result<FileUsage, Error> {
    let own = entries.clone();
    let asking = async move {
        loop {
            let (cluster, links) = links(&own.shared);
            let quorum = cluster.configuration().size().quorum();
            let mut replies = ask_all(&links, &FileRequest::Report);
            let mut answers = vec![FileAnswer::None; links.len()];
            let mut reports = Vec::new();
            while reports.len() < quorum
                && let Ok(Some((index, reply))) = timeout(REPORT_TIMEOUT, replies.next()).await
            {
                if let Some(FileReply::Report(report)) = reply {
                    answers[index] = FileAnswer::Accepted;
                    reports.push(report);
                }
            }
            if reports.len() == quorum {
                return Ok(median_of(reports));
            }
            check_timeout(&own, answers.into_iter())?;
            sleep(CHECK_EVERY).await;
        }
    };
    run(&entries.shared, asking).await
}

/// Returns the medians of the reports. With the reports of a quorum, each median lies between the
/// numbers of two correct replicas.
fn median_of(reports: Vec<FileReport>) -> FileUsage {
    let half = reports.len().div_ceil(2);
    let quota_bytes =
        reached_by(half, reports.iter().map(|report| report.quota_bytes)).unwrap_or(0);
    let used = reports
        .into_iter()
        .map(|report| report.used_bytes.into_iter().collect::<BTreeMap<_, _>>());
    let used: Vec<_> = used.collect();
    let median = |client: &PublicKey| {
        let bytes = reached_by(
            half,
            used.iter()
                .filter_map(|by_client| by_client.get(client).copied()),
        )?;
        (bytes > 0).then_some((*client, bytes))
    };
    let clients = used
        .iter()
        .flat_map(BTreeMap::keys)
        .filter_map(median)
        .collect();
    FileUsage {
        clients,
        quota_bytes,
    }
}

/// Returns the file quota of this client key in bytes, at least 1.
pub(crate) async fn quota(entries: &Entries) -> Result<u64, Error> {
    let known = &entries.shared.transfers.quota;
    if let Some((quota, _)) = lock(known).filter(|cached| uptime() < cached.1 + QUOTA_KNOWN_FOR) {
        return Ok(quota);
    }
    let quota = usage(entries).await?.quota_bytes.max(1);
    *lock(known) = Some((quota, uptime()));
    Ok(quota)
}
