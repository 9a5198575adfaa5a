//! Drives the real [`Uploader`] over a slow link, as `bts-client/src/large/transfer.rs` does
//!

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use bts_core::configuration::Configuration;
use bts_core::file::{Block, Root, StorageCertificate, Uploader};
use bts_core::ids::{ReplicaId, VersionId};
use bts_core::time::Time;
use futures_util::future::join_all;

use super::stage::{Asker, Stage};

/// The time for one block on the writer's link, in microseconds.
const BLOCK_US: u64 = 100_000;
/// No slack is as long as this, in microseconds.
const STANDSTILL_MAX_US: u64 = 30_000_000;
const LIAR_AT: [&str; 4] = [
    "pipeline: a liar is first",
    "pipeline: a liar is second",
    "pipeline: a liar is third",
    "pipeline: a liar is fourth or later",
];

struct Driver<'a> {
    stage: &'a Stage,
    asker: Asker,
    configuration: &'a Configuration,
    blocks: &'a [Block],
    uploader: RefCell<Uploader>,
    /// The writer's link is busy until this time.
    sends_until_us: Cell<u64>,
    /// The blocks at a quorum and the number of pipelines, and since when they have been so.
    state: Cell<(u64, usize)>,
    since_us: Cell<u64>,
}

/// Sends a file until a quorum has signed. Returns `None` if a change voids the signatures first.
pub(super) async fn run(
    stage: &Stage,
    configuration: &Arc<Configuration>,
    anchor: VersionId,
    root: Root,
    blocks: &[Block],
) -> Option<StorageCertificate> {
    let driver = Driver {
        stage,
        asker: stage.connect(*anchor.origin()),
        configuration,
        blocks,
        uploader: RefCell::new(Uploader::new(Arc::clone(configuration), anchor, root)),
        sends_until_us: Cell::new(0),
        state: Cell::default(),
        since_us: Cell::new(0),
    };
    let members = stage.world().members(configuration);
    let targets = configuration.replicas().zip(members);
    join_all(targets.map(|(place, id)| driver.send_to(place, id))).await;
    stage.world().close_for_files(driver.asker.0);
    let uploader = driver.uploader.into_inner();
    uploader.certificate().cloned()
}

impl Driver<'_> {
    async fn send_to(&self, place: ReplicaId, id: ReplicaId) {
        // This decides the replica's place in the pipeline.
        let late_us = self.stage.rng().below(16 * BLOCK_US);
        self.stage.sleep(late_us).await;
        while !self.has_ended() {
            let put = self.uploader.borrow_mut().next_put(place);
            let mut pause = Some(Uploader::POLL);
            if let Some(put) = put {
                let block = put.index.map(|index| self.blocks[index as usize].clone());
                if block.is_some() {
                    self.occupy_link().await;
                }
                let reply = self.stage.ask(self.asker, id, put.with(block)).await;
                self.note_situation(place, id);
                let now = Time::from_micros(self.stage.world().now_us());
                pause = self.uploader.borrow_mut().on_reply(now, place, reply);
                self.check_standstill(now.as_micros());
            }
            if let Some(pause) = pause {
                self.stage.sleep(pause.as_micros()).await;
            }
        }
    }

    fn check_standstill(&self, now_us: u64) {
        let uploader = self.uploader.borrow();
        let state = (uploader.blocks_at_quorum(), uploader.pipelines().len());
        if self.state.replace(state) != state || uploader.pipelines().is_empty() {
            self.since_us.set(now_us);
        } else if now_us > self.since_us.get() + STANDSTILL_MAX_US {
            self.stage
                .violate("a writer keeps a pipeline that stands still".into());
        }
    }

    fn has_ended(&self) -> bool {
        let latest = self.stage.configuration();
        let is_void = latest.signing_context() != self.configuration.signing_context();
        if is_void {
            self.mark("pipeline: a change during the upload");
        }
        is_void || self.uploader.borrow().certificate().is_some()
    }

    async fn occupy_link(&self) {
        let now_us = self.stage.world().now_us();
        let until_us = now_us.max(self.sends_until_us.get()) + BLOCK_US;
        self.sends_until_us.set(until_us);
        self.stage.sleep(until_us - now_us).await;
    }

    fn note_situation(&self, place: ReplicaId, id: ReplicaId) {
        let uploader = self.uploader.borrow();
        let mut members = uploader.pipelines().iter().flatten();
        let Some(position) = members.position(|member| *member == place) else {
            return;
        };
        let world = self.stage.world();
        if world.replicators().hosts[&id].forwarding_liar.is_some() {
            self.mark(LIAR_AT[position.min(LIAR_AT.len() - 1)]);
        }
        if !world.replicas[&id].alive {
            self.mark("pipeline: a replica restarts");
        }
        if uploader.pipelines().len() > 1 {
            self.mark("pipeline: split");
        }
    }

    fn mark(&self, situation: &'static str) {
        self.stage.ledger().coverage.insert(situation);
    }
}
