//! Reconfiguration under faults. Each correct replica stops at a random time, while operations run. The
//! operator uses the snapshot of a faulty replica if it passes the checks. Otherwise a replica with an empty log replaces the
//! faulty one. All clients end. Their results must still hold for the clients of the next configuration.

use std::collections::BTreeSet;
use std::sync::Arc;

use bts_core::codec;
use bts_core::configuration::Configuration;
use bts_core::crypto::sign::{SignedBytes, Signer};
use bts_core::hash::Digest;
use bts_core::ids::{EntryId, Lsn, ReplicaId, Session, TakeHash};
use bts_core::replica::reconfiguration::{
    InitialState, InvalidSnapshot, Snapshot, merge, sign_snapshot,
};
use bts_core::replica::{self, Input, Outputs, Record, Replica};
use bts_core::verified::Verifier;

use super::log_check::LogCheck;
use super::run::Run;
use super::setup::client_ref;
use super::world::World;
use crate::adversary::false_snapshots::{SignedLog, StoppedLogs};
use crate::adversary::stale_client::StaleClient;
use crate::kit::constants::{MALICIOUS, RESTART_US};
use crate::kit::rng::Rng;

/// The purpose for which the replicas stop.
pub(super) const RECONFIGURATION_ID: Digest = Digest([7; 32]);
/// Time within which all replicas are ordered to stop, in microseconds.
pub(super) const SPREAD_US: u64 = 100_000;
/// Time after which the order is repeated, in microseconds.
const AGAIN_US: u64 = 10_000;
/// Time limit for all replicas to stop, in microseconds. Crashed replicas restart first.
const STOP_TIMEOUT_US: u64 = 30_000_000;
/// How many snapshots a faulty replica tries until the operator accepts one.
const TRIES: usize = 3;
/// Clients of the next configuration, and the operations that each of them starts.
const CLIENTS: usize = 2;
const OPERATIONS: usize = 3;

impl Run {
    /// Changes the configuration, in runs that do so.
    pub(super) fn reconfigure(&mut self) {
        if !self.swarm.reconfigures || !self.world.violations().is_empty() {
            return;
        }
        let holders = self.swarm.lasting();
        let mut rng = self.fork();
        for id in holders.clone() {
            let at_us = rng.below(SPREAD_US);
            let ending = self.world.configuration.number();
            self.world
                .after(at_us, move |world| world.order_stop(id, ending));
        }
        let all = holders.clone();
        let stopped = move |world: &World| all.iter().all(|id| world.has_stopped(*id));
        if !self.run(STOP_TIMEOUT_US, stopped) {
            let what = "reconfiguration: not all correct replicas have stopped".to_owned();
            return self.world.violation(what);
        }
        for number in 0..self.world.clients.len() {
            self.world.crash_client(number);
        }
        for id in self.world.configuration.replicas() {
            self.world.crash_replica(id);
        }
        // Waits until all nodes know that the old connections have ended.
        self.run(RESTART_US, |_| false);
        if let Err(why) = self.begin_next(&holders, &mut rng) {
            return self.world.violation(format!("reconfiguration: {why}"));
        }
        self.world.observer.coverage.mark("configuration changed");
        self.run(SPREAD_US, |_| false);
    }

    /// Merges the snapshots of the replicas, and starts the next configuration with the result.
    fn begin_next(&mut self, holders: &[ReplicaId], rng: &mut Rng) -> Result<(), String> {
        let logs = self.world.stopped_logs(holders);
        let next = self.world.merge_snapshots(holders, &logs, rng)?;
        if !self.swarm.loses_work {
            self.world.enter(&next);
            for id in self.world.configuration.replicas() {
                self.world.begin_at(id, next.log_of(id))?;
            }
            self.world.connect_all(5_000);
            self.add_clients(&logs.correct, rng);
            return Ok(());
        }
        let (next, begun) = self.lose_work((holders, &logs), next, rng)?;
        if begun.is_empty() {
            self.world.enter(&next);
        }
        self.begin_rest(&next, &begun);
        if begun.is_empty() {
            self.add_clients(&logs.correct, rng);
        }
        Ok(())
    }

    /// Adds clients to the next configuration, including a malicious one that knows the old logs.
    pub(super) fn add_clients(&mut self, over: &[(SignedBytes, Vec<Record>)], rng: &mut Rng) {
        for _ in 0..CLIENTS {
            let client = self.world.add_client();
            self.world.connect_client(client, 5_000);
            self.plan_keys(client);
            for _ in 0..OPERATIONS {
                let number = self.next_number();
                let op = self.swarm.workload.next(rng, number);
                self.world.invoke(client, op);
            }
        }
        let over = over.iter().flat_map(|(_, log)| log);
        self.world.add_stale_client(over, rng);
    }
}

/// The next configuration, and the logs with which its replicas begin.
#[derive(Clone, Debug)]
pub(super) struct NextConfiguration {
    configuration: Arc<Configuration>,
    records: Vec<(Lsn, Record)>,
    /// Replicas that begin with an empty log.
    empty: BTreeSet<ReplicaId>,
    recovered: Vec<(EntryId, TakeHash)>,
}

impl NextConfiguration {
    /// Returns the replicas that begin with the merged state.
    pub(super) fn holders(&self) -> impl Iterator<Item = ReplicaId> {
        let all = self.configuration.replicas();
        all.filter(|id| !self.empty.contains(id))
    }

    /// Returns the log with which a replica begins.
    pub(super) fn log_of(&self, id: ReplicaId) -> Vec<(Lsn, Record)> {
        match self.empty.contains(&id) {
            true => Vec::new(),
            false => self.records.clone(),
        }
    }

    /// Returns the hash of the configuration.
    pub(super) fn digest(&self) -> Digest {
        self.configuration.signing_context().configuration
    }
}

impl World {
    /// Orders a replica to stop, again and again until it has logged that.
    fn order_stop(&mut self, id: ReplicaId, ending: u64) {
        if !self.has_stopped(id) && self.configuration.number() == ending {
            self.drive_replica(id, Input::Stop(RECONFIGURATION_ID));
            self.after(AGAIN_US, move |world| world.order_stop(id, ending));
        }
    }

    fn has_stopped(&self, id: ReplicaId) -> bool {
        let node = self.replicas.get(&id);
        let last = node.and_then(|node| node.disk.durable().last());
        matches!(last, Some((_, Record::Stopped(_))))
    }

    /// Merges the snapshots. Faulty replicas may send another snapshot at each call.
    pub(super) fn merge_snapshots(
        &mut self,
        holders: &[ReplicaId],
        logs: &StoppedLogs,
        rng: &mut Rng,
    ) -> Result<NextConfiguration, String> {
        let ending = Arc::clone(&self.configuration);
        let own = logs.correct.iter().zip(holders).map(|((header, log), id)| {
            let records = log.iter().map(codec::encode).collect();
            let snapshot = self.check(*id, (header.clone(), records));
            snapshot.map_err(|why| format!("the snapshot of {id}, which is correct: {why}"))
        });
        let mut snapshots: Vec<_> = own.collect::<Result<_, _>>()?;
        let (mut lost, mut empty) = (BTreeSet::new(), BTreeSet::new());
        for id in ending.replicas().filter(|id| !holders.contains(id)) {
            match self.check_faulty(id, logs, rng) {
                Some(snapshot) => snapshots.push(snapshot),
                None => _ = lost.insert(id),
            }
            // A replica may be replaced even though its snapshot was accepted.
            if lost.contains(&id) || rng.chance(500) {
                empty.insert(id);
            }
        }
        let merged = merge(ending.size(), &snapshots, &lost).map_err(|why| why.to_string())?;
        let state = InitialState::new(&merged, ending.signing_context());
        let recovered = merged.recovered.iter();
        Ok(NextConfiguration {
            configuration: self
                .setup
                .configuration_after(&ending, state.decisions_root)?,
            records: (1..).map(Lsn).zip(state.records).collect(),
            empty,
            recovered: recovered
                .map(|(id, take)| (id.clone(), take.hash()))
                .collect(),
        })
    }

    /// Makes this the current configuration.
    pub(super) fn enter(&mut self, next: &NextConfiguration) {
        for (id, hash) in &next.recovered {
            self.observer.coverage.mark("recovered by a merge");
            self.observer.conclude(id, *hash);
        }
        self.configuration = Arc::clone(&next.configuration);
        self.observer.begin_next(&self.configuration);
    }

    /// Adds a malicious client that knows the old logs.
    fn add_stale_client<'a>(&mut self, over: impl Iterator<Item = &'a Record>, rng: &mut Rng) {
        let key = self.setup.client_key(MALICIOUS + self.clients.len());
        let identity = client_ref(&key, Session(1));
        let stale_client = StaleClient::new(over, &self.configuration, rng.fork());
        let client = self.add_client_machine(Box::new(stale_client), identity, false);
        self.connect_client(client, 5_000);
    }

    /// Returns the logs of the replicas that have stopped, with the headers of their snapshots.
    fn stopped_logs(&self, holders: &[ReplicaId]) -> StoppedLogs {
        let of = |id: &ReplicaId| {
            let log = self.log_of(*id);
            let bytes: Vec<_> = log.iter().map(codec::encode).collect();
            let records = bytes.iter().map(Vec::as_slice);
            (
                sign_snapshot(&self.signer_of(*id), RECONFIGURATION_ID, records),
                log,
            )
        };
        StoppedLogs {
            correct: holders.iter().map(of).collect(),
            reconfiguration_id: RECONFIGURATION_ID,
        }
    }

    /// Returns the snapshot of a faulty replica, if it passes the operator's checks.
    fn check_faulty(
        &mut self,
        id: ReplicaId,
        logs: &StoppedLogs,
        rng: &mut Rng,
    ) -> Option<Snapshot> {
        if !rng.chance(800) {
            return None;
        }
        let signer = self.signer_of(id);
        for _ in 0..TRIES {
            let signed_log = logs.lie(&signer, rng);
            match self.check(id, signed_log) {
                Ok(snapshot) => {
                    self.observer.coverage.mark("false snapshot accepted");
                    return Some(snapshot);
                }
                Err(_) => self.observer.coverage.mark("false snapshot detected"),
            }
        }
        None
    }

    fn log_of(&self, id: ReplicaId) -> Vec<Record> {
        let log = self.replicas.get(&id).map(|node| node.disk.durable());
        let log = log.into_iter().flatten();
        log.map(|(_, record)| record.clone()).collect()
    }

    fn signer_of(&self, id: ReplicaId) -> Signer {
        bts_test_signing::signer(&self.configuration, self.setup.replica_key(id.0))
    }

    /// Verifies a snapshot as the operator's program does.
    fn check(
        &self,
        id: ReplicaId,
        (header, records): SignedLog,
    ) -> Result<Snapshot, InvalidSnapshot> {
        let ending = Arc::clone(&self.configuration);
        let verifier = Verifier::sharing(ending, self.setup.roots.clone());
        Snapshot::verify(&verifier, id, RECONFIGURATION_ID, header, records)
    }

    /// Starts a correct replica with this log.
    pub(super) fn begin_at(
        &mut self,
        id: ReplicaId,
        log: Vec<(Lsn, Record)>,
    ) -> Result<(), String> {
        let options = self.setup.replica_options(&self.configuration, id.0);
        let now_us = self.now_us();
        let (mut disk, mut out) = (self.settled_disk(id), Outputs::default());
        self.note_contents(id, &log);
        disk.append(log.clone(), Vec::new());
        disk.lose_unsynced(log.len());
        let node = self.replicas.get_mut(&id).ok_or("no such replica")?;
        let now = node.timing.restart(now_us);
        let machine = Replica::restore(options, now, log, &mut out);
        let machine: Replica = machine.map_err(|why: replica::Unreplayable| why.to_string())?;
        node.machine = Box::new(machine);
        let log_check = LogCheck::settled(self.configuration.size(), &disk);
        (node.log_check, node.lost, node.disk) = (Some(log_check), false, disk);
        (node.correct, node.alive, node.doomed) = (true, true, None);
        self.observer.trust_replica(id);
        self.carry_out(id, out);
        Ok(())
    }
}
