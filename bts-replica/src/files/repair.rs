//! The three loops that make the disk agree with the anchors. The *audit* deletes the files that have no anchor, and notices missing
//! ones. The *scrub* notices damaged ones. The third loop fetches what the replica lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bts_core::file::{Chain, FileRef, FileRefusal, Inheritance, Lack, Lacking, is_absent};
use bts_core::hash::Digest;
use bts_core::ids::PublicKey;
use bts_link::{Download, FileLink};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::disk::Listed;
use super::index::{Fetched, Held, Limits, Supplier};
use super::{Keeper, Phase};
use crate::reconfiguration::History;
use crate::store::free_bytes;

/// The pause after an audit and after a scrub: at least this time, and this many times as long as it took.
const AUDIT_PAUSE: (Duration, u32) = (Duration::from_secs(2), 100);
const SCRUB_PAUSE: (Duration, u32) = (Duration::from_secs(60), 50);
/// The scrub reads this many blocks at once, and then pauses for this time. That makes at most 16 MiB a second.
const SCRUB_STEP: (u64, Duration) = (16, Duration::from_millis(63));
/// Number of files that the replica fetches at the same time.
const FETCHES_AT_ONCE: usize = 16;
/// After this time, a fetch lets other files have their turn.
const FETCH_TIME: Duration = Duration::from_secs(10);
/// Files leave room for this many times the present store, with all copies that a change needs.
const STORE_GROWTH: u64 = 2;
const STORE_RESERVE_BYTES: u64 = 64 << 20;
/// Minimum time between two warnings that a file does not fit.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The links to the replicas that may have files.
#[derive(Default)]
struct Peers {
    /// The number of the configuration to which they belong.
    number: u64,
    links: BTreeMap<PublicKey, FileLink>,
}

impl Keeper {
    /// Runs the loops. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        tokio::join!(
            self.keep_auditing(),
            self.keep_scrubbing(),
            self.keep_fetching()
        );
    }

    async fn keep_auditing(self: &Arc<Self>) {
        loop {
            let began = Instant::now();
            if matches!(self.state().phase, Phase::Starting | Phase::Serving)
                && let Err(error) = self.on_disk(Self::audit).await
            {
                tracing::error!("cannot check the directory of files: {error}");
            }
            self.fetch_now.notify_one();
            let pause = AUDIT_PAUSE.0.max(began.elapsed() * AUDIT_PAUSE.1);
            let _ = timeout(pause.min(SCRUB_PAUSE.0), self.audit_now.notified()).await;
        }
    }

    /// Blocks.
    fn audit(&self) -> std::io::Result<()> {
        let listed = self.disk.list()?;
        let differing = {
            let state = self.state();
            let is_whole = |name, file: &FileRef| {
                let is_right = |it: &Listed| it.is_whole && it.bytes == file.root.stored_bytes();
                listed.get(name).is_some_and(is_right)
            };
            let all = state.index.after(None);
            let differing = all.filter(|(name, it)| {
                let is_new = it.held == Held::Unknown && listed.contains_key(name);
                is_new || (it.held == Held::Whole && !is_whole(*name, &it.file))
            });
            let mut names = BTreeSet::from_iter(differing.map(|it| *it.0));
            names.extend(listed.keys().filter(|it| state.index.get(it).is_none()));
            names.extend(state.index.orphans());
            names
        };
        for name in &differing {
            self.reconcile(name, listed.get(name))?;
        }
        let on_disk = listed.values().map(|it| it.bytes).sum();
        let limits = self.limits(on_disk)?;
        let mut state = self.state();
        state.index.limits = limits;
        if state.phase == Phase::Starting {
            state.phase = Phase::Serving;
        }
        if state.has_current_anchors && !state.index.has_uncopied() && !state.has_copied() {
            let marker = state.new_marker();
            state.marker = Some(marker.clone());
            drop(state);
            self.disk.set_marker(&marker)?;
        }
        Ok(())
    }

    /// Looks again at a file on which the listing and the index have disagreed.
    fn reconcile(&self, name: &Digest, listed: Option<&Listed>) -> std::io::Result<()> {
        let _lock = self.lock(name);
        let state = self.state();
        let is_pinned = state.pin.1 > Instant::now();
        let entry = state.index.get(name).map(|it| (it.held, it.file.clone()));
        drop(state);
        match entry {
            None if is_pinned => {}
            None => {
                self.disk.delete(name)?;
                self.state().index.on_deleted(name);
            }
            Some((Held::Whole, file)) => {
                if self.disk.examine(&file)? != Held::Whole {
                    self.on_damaged(name);
                }
            }
            Some((Held::Unknown, file)) if listed.is_some_and(|it| it.is_whole) => {
                // A failure is logged.
                let _ = self.examined(&file);
            }
            Some(_) if listed.is_some() => self.state().index.force_charge(name),
            Some(_) => {}
        }
        Ok(())
    }

    /// The store comes first. By default, files get half of the rest, because the limit of the store shrinks with the free space.
    fn limits(&self, on_disk: u64) -> std::io::Result<Limits> {
        let history = Arc::clone(&self.state().history);
        let settings = &history.settings;
        let free = free_bytes(self.disk.0.parent().unwrap_or(&self.disk.0))?;
        let copies = settings.cluster.configuration().size().replicas() as u64 + 4;
        let store = history.sizes().map_or(0, |it| it.used);
        let reserved = store * copies * STORE_GROWTH + STORE_RESERVE_BYTES;
        let available = (free + on_disk).saturating_sub(reserved);
        let total = settings.storage.file_bytes.unwrap_or(available / 2);
        let per_client = settings.storage.file_bytes_per_client.unwrap_or(total / 2);
        Ok(Limits {
            total: total.min(available),
            per_client,
        })
    }

    async fn keep_scrubbing(self: &Arc<Self>) {
        let mut pause = AUDIT_PAUSE.0;
        loop {
            sleep(pause).await;
            let began = Instant::now();
            let mut last = None;
            while let Some(file) = self.whole_file_after(last) {
                last = Some(file.name());
                self.scrub(file).await;
            }
            pause = SCRUB_PAUSE.0.max(began.elapsed() * SCRUB_PAUSE.1);
        }
    }

    fn whole_file_after(&self, name: Option<Digest>) -> Option<FileRef> {
        let state = self.state();
        let (_, entry) = state
            .index
            .after(name)
            .find(|it| it.1.held == Held::Whole)?;
        Some(entry.file.clone())
    }

    async fn scrub(self: &Arc<Self>, file: FileRef) {
        let (step, pause) = SCRUB_STEP;
        for first in (0..file.root.blocks()).step_by(step as usize) {
            let file = file.clone();
            let mut blocks = first..file.root.blocks().min(first + step);
            let part = (blocks.end - blocks.start) as u32;
            let check =
                move |it: &Self| blocks.all(|index| matches!(it.read(&file, index), Ok(Some(_))));
            let is_intact = self.on_disk(check).await;
            sleep(pause * part / step as u32).await;
            if !is_intact {
                return;
            }
        }
    }

    async fn keep_fetching(self: &Arc<Self>) {
        let mut fetches = JoinSet::new();
        let mut peers = Peers::default();
        let mut warned_at: Option<Instant> = None;
        loop {
            let mut due = None;
            if fetches.len() < FETCHES_AT_ONCE {
                let mut state = self.state();
                let may_fetch = state.phase == Phase::Serving && state.has_current_anchors;
                if may_fetch && let Some(file) = state.index.begin_fetch(Instant::now()) {
                    let history = Arc::clone(&state.history);
                    let has_copied = state.has_copied();
                    let links = self.links(&mut peers, &history, has_copied);
                    fetches.spawn(Arc::clone(self).fetch(file, history, has_copied, links));
                    continue;
                }
                due = state.index.next_due().filter(|_| may_fetch);
            }
            let due = due.map_or(Duration::MAX, |it| {
                it.saturating_duration_since(Instant::now())
            });
            tokio::select! {
                Some(ended) = fetches.join_next() => {
                    if let Ok(Err((author, why))) = ended
                        && warned_at.is_none_or(|it| it.elapsed() >= WARNING_INTERVAL)
                    {
                        warned_at = Some(Instant::now());
                        tracing::warn!("cannot copy a file of the client {author}: {why}");
                    }
                }
                _ = timeout(due, self.fetch_now.notified()) => {}
            }
        }
    }

    /// Returns links to the other current replicas, and to the previous ones while they are needed.
    fn links(&self, peers: &mut Peers, history: &History, has_copied: bool) -> Vec<FileLink> {
        let current = &history.settings.cluster;
        let number = current.configuration().number();
        if std::mem::replace(&mut peers.number, number) != number {
            peers.links.clear();
        }
        let previous = history.previous.iter().filter(|_| !has_copied);
        let all = previous.chain([current]).flat_map(|it| it.replicas());
        let mut others = BTreeMap::from_iter(all.map(|(_, it)| (it.key, it)));
        others.remove(&history.settings.public_key());
        let host = self.host.borrow();
        let link = |(key, replica)| {
            let open = || FileLink::open(&host.identity, current, replica);
            peers.links.entry(key).or_insert_with(open).clone()
        };
        others.into_iter().map(link).collect()
    }

    /// Makes one attempt to fetch a file. The error names its author, and says why it does not fit.
    async fn fetch(
        self: Arc<Self>,
        file: FileRef,
        history: Arc<History>,
        has_copied: bool,
        links: Vec<FileLink>,
    ) -> Result<(), (PublicKey, FileRefusal)> {
        let name = file.name();
        let examined = file.clone();
        let held = self.on_disk(move |it| it.held(&examined)).await;
        let fetched = match held {
            Ok(Held::Part(chain)) => {
                self.download(&file, chain, (&history, has_copied), links)
                    .await
            }
            other => other.map(|_| Fetched::Nothing),
        };
        self.state()
            .index
            .end_fetch(&name, fetched.unwrap_or(Fetched::Nothing), Instant::now());
        match fetched {
            Ok(_) | Err(FileRefusal::NotYet) => Ok(()),
            Err(why) => Err((file.author, why)),
        }
    }

    async fn download(
        self: &Arc<Self>,
        file: &FileRef,
        chain: Chain,
        (history, has_copied): (&History, bool),
        links: Vec<FileLink>,
    ) -> Result<Fetched, FileRefusal> {
        let current = history.settings.cluster.configuration();
        let inherited = match &history.previous {
            _ if has_copied => Inheritance::Copied,
            Some(previous) => Inheritance::From(previous.configuration()),
            None => Inheritance::Unknown,
        };
        let proves_absence = |lacking: &Lacking| {
            let mut lacking = lacking.clone();
            lacking.insert(history.settings.public_key(), Lack::Unsettled);
            is_absent(&lacking, current, inherited)
        };
        let began = Instant::now();
        let mut download = Download::new(file.clone(), chain, links);
        let mut index = chain.index();
        while began.elapsed() < FETCH_TIME
            && let Some(block) = download.next(proves_absence).await
        {
            let file = file.clone();
            let block = Some((index, block.into_block()));
            let from = Supplier::Peer(current.size());
            self.on_disk(move |it| it.store(&file, block, from)).await?;
            index += 1;
        }
        Ok(match index > chain.index() {
            _ if !download.chain().is_complete() && proves_absence(download.lacking()) => {
                Fetched::Absent
            }
            true => Fetched::SomeBlocks,
            false => Fetched::Nothing,
        })
    }
}
