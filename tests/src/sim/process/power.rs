//! Crashes, restarts, pauses, and lost disks.

use std::collections::BTreeSet;
use std::sync::Arc;

use bts_core::configuration::Configuration;
use bts_core::ids::{Incarnation, Lsn, ReplicaId, RunId};
use bts_core::peer_wals::{WalHistory, WalVerdict};
use bts_core::reconfiguration::StartError;
use bts_core::replica::{self, Replica};

use super::host::Host;
use super::pause_state::Paused;
use crate::kit::node::Node;
use crate::sim::checks::work_limits::WorkLimits;
use crate::sim::environment::disk::Disk;
use crate::sim::environment::events::Event;
use crate::sim::environment::network::Link;
use crate::sim::setup::incarnation;
use crate::sim::world::{ReplicaNode, World};

impl World {
    /// Crashes a replica, and restarts it after `away_us`. Does nothing if the replica is down or
    /// paused. The postponed events of a paused replica would arrive after the restart.
    pub fn crash_for(&mut self, id: ReplicaId, away_us: u64) {
        let now_us = self.now_us();
        let runs = |node: &ReplicaNode| node.alive && node.timing.postponed(now_us).is_none();
        if self.replicas.get(&id).is_some_and(runs) {
            self.crash_replica(id);
            self.after(away_us, move |world| world.restart_replica(id));
        }
    }

    /// Crashes a replica at about the time when its next write is synced, and restarts it after
    /// `away_us`.
    pub fn crash_at_next_write(&mut self, id: ReplicaId, away_us: u64) {
        if let Some(node) = self.replicas.get_mut(&id) {
            node.crash_at_write = Some(away_us);
        }
    }

    /// Crashes a replica, as `kill -9` or a power failure does. A random prefix of its unsynced
    /// records survives.
    pub fn crash_replica(&mut self, id: ReplicaId) {
        self.trace(|| format!("{id} crashes"));
        if let Some(node) = self.replicas.get_mut(&id).filter(|node| node.alive) {
            node.alive = false;
            self.lose_some_unsynced(id);
            self.crash_replicator(id);
        }
        self.end_links_of(Node::Replica(id));
    }

    /// Keeps a random prefix of a replica's unsynced records. This covers the real store, in which
    /// all or nothing of the running batch survives (`bts-replica/src/store/tests/crash.rs`).
    pub(crate) fn lose_some_unsynced(&mut self, id: ReplicaId) {
        let Some(node) = self.replicas.get_mut(&id) else {
            return;
        };
        let mut surviving = node.take_unsynced();
        let lost = surviving.split_off(self.rng.between(0, surviving.len() as u64) as usize);
        if node.correct {
            self.observer.on_lost(id, &lost);
        }
        if !lost.is_empty() {
            self.observer.coverage.mark("crash before a sync");
        }
        node.disk.cut_power(surviving);
    }

    /// Restarts a crashed replica with what is left of its log.
    pub fn restart_replica(&mut self, id: ReplicaId) {
        let given = Arc::clone(self.cluster_files.get(&id).unwrap_or(&self.first));
        if let Err(why) = self.start_with(id, &given) {
            self.violation(format!("{id} does not start: {why}"));
        }
    }

    /// Starts a crashed replica with the configuration of a cluster file.
    pub(crate) fn start_with(
        &mut self,
        id: ReplicaId,
        given: &Arc<Configuration>,
    ) -> Result<(), StartError> {
        let restarts = |node: &&mut ReplicaNode| node.supervisor.is_some() && !node.alive;
        let run = self.rng.number();
        let Some(node) = self.replicas.get_mut(&id).filter(restarts) else {
            return Ok(());
        };
        let deleted = node.disk.clean(&mut self.rng);
        let (files, archives) = (node.host.files.clone(), node.host.archives.clone());
        let key = self.setup.replica_key(id.0);
        let origin = node.host.origin.clone();
        let log = self.log_state(&origin, &self.replicas[&id].disk, 0);
        let now_us = self.now_us();
        let node = self.node(id);
        node.host = Host::start(key, given, files, archives, origin, log)?;
        node.paused = Paused::at_start(&node.host, &node.timing, run, now_us);
        node.alive = true;
        self.check_restart(id);
        self.restart_replicator(id);
        self.recover(id, run);
        self.arm_host(id);
        let coverage = &mut self.observer.coverage;
        coverage.mark("restart");
        if deleted > 0 {
            coverage.mark("restart with a shortened log");
        }
        self.dial_all_of(id);
        Ok(())
    }

    /// Plans the connections from a replica to its peers, and from all nodes to it.
    pub(crate) fn dial_all_of(&mut self, id: ReplicaId) {
        for other in self.nodes() {
            let both = [(Node::Replica(id), other), (other, Node::Replica(id))];
            let dials = |link: &Link| link.0 != link.1 && matches!(link.1, Node::Replica(_));
            self.dial_all(both.into_iter().filter(dials));
        }
    }

    /// Recovers a replica from its log, unless the reconfigurer keeps it stopped.
    pub(crate) fn recover(&mut self, id: ReplicaId, run: u64) {
        self.node(id).disk.begin_run(RunId(run));
        let own = self.configuration_of(Node::Replica(id));
        let (Some(own), Some(mut out)) = (own, self.replay(id, run)) else {
            return;
        };
        let node = self.node(id);
        node.supervisor = Some(node.disk.supervisor(own.size(), id));
        // Nobody is connected yet.
        out.send.clear();
        self.drop_notices(Node::Replica(id));
        self.carry_out(id, out);
        // A single replica needs no peer to accept its write-ahead log.
        self.run_supervisor(id);
    }

    /// Replaces the state machine of a replica by one that has replayed its log. Returns the
    /// outputs of the replay.
    pub(crate) fn replay(&mut self, id: ReplicaId, run: u64) -> Option<replica::Outputs> {
        let now_us = self.now_us();
        let own = self.configuration_of(Node::Replica(id))?;
        let node = self.replicas.get_mut(&id)?;
        let records = node.disk.durable().to_vec();
        let mut options = self.setup.replica_options(&own, id.0);
        options.run = run;
        let now = node.timing.restart(now_us);
        self.trace.line(now_us, || {
            format!("{id} restarts with {} records", records.len())
        });
        let mut out = replica::Outputs::default();
        match Replica::restore(options, now, records, &mut out) {
            Ok(machine) => node.machine = Box::new(machine),
            Err(why) => {
                self.violation(format!("{id} cannot restart: {why}"));
                return None;
            }
        }
        node.work_limits = WorkLimits::after_replay(&out);
        self.note_restart(id);
        Some(out)
    }

    /// Returns a copy of a replica's disk.
    pub(crate) fn copy_of_disk(&self, id: ReplicaId) -> Option<Disk> {
        self.replicas.get(&id).map(|node| node.disk.copy())
    }

    /// Crashes a correct replica, and restarts it with an older copy of its disk, or with an empty
    /// disk. From then on the replica counts as faulty, unless the disk is empty or `f+1` correct
    /// peers remember a longer log.
    pub(crate) fn lose_log(&mut self, id: ReplicaId, copy: Option<Disk>, away_us: u64) {
        let is_whole = copy.is_none();
        let disk = copy.unwrap_or_else(|| Disk::new(Incarnation(self.rng.number())));
        let witnesses = self.peers_with_longer_log(id, disk.position()).count();
        let is_noticed = is_whole || witnesses >= self.configuration.size().weak_quorum();
        self.crash_replica(id);
        self.note_lost_log(id);
        let Some(node) = self.replicas.get_mut(&id) else {
            return;
        };
        (node.disk, node.lost, node.correct) = (disk, true, is_noticed);
        if !is_noticed {
            self.observer.distrust_replica(id);
        }
        if is_whole && self.peers_with_other_log(id).next().is_none() {
            let mark = "disk lost before anybody knew it";
            self.observer.coverage.mark(mark);
        }
        self.observer.coverage.mark(match (is_whole, is_noticed) {
            (true, _) => "disk lost",
            (false, true) => "older copy that is noticed",
            (false, false) => "older copy that may go unnoticed",
        });
        self.after(away_us, move |world| world.restart_replica(id));
    }

    /// Returns the correct replicas that durably remember a longer log of this replica.
    fn peers_with_longer_log(
        &self,
        id: ReplicaId,
        position: Lsn,
    ) -> impl Iterator<Item = ReplicaId> {
        let knows = move |node: &ReplicaNode| {
            let known = node.disk.peers().get(&id);
            known.is_some_and(|known| known.position > position)
        };
        let others = self.replicas.iter().filter(move |(other, node)| {
            **other != id && node.correct && node.supervisor.is_some() && knows(node)
        });
        others.map(|(other, _)| *other)
    }

    /// Returns whether each replica that lost records knows that its peers reject its log. Ignores
    /// losses that fewer than `f + 1` of the `reached` replicas can notice.
    pub(crate) fn rejects_lost_logs(&self, reached: &[ReplicaId]) -> bool {
        let mut lost = self
            .replicas
            .iter()
            .filter(|(_, node)| node.lost && node.correct)
            .filter(|(_, node)| node.host.is_serving(&self.configuration));
        lost.all(|(id, node)| {
            let position = node.disk.position();
            let more = self.peers_with_longer_log(*id, position);
            let who: BTreeSet<_> = more.chain(self.peers_with_other_log(*id)).collect();
            let count = who.iter().filter(|who| reached.contains(who)).count();
            let is_bound = count >= self.configuration.size().weak_quorum();
            !is_bound || node.wal_verdict() == WalVerdict::Rejected
        })
    }

    /// Returns an empty disk whose log all peers have already accepted.
    pub(crate) fn settled_disk(&self, id: ReplicaId) -> Disk {
        let known = |peer| WalHistory::new(incarnation(peer)).end(id);
        let peers = self.configuration.replicas().filter(|peer| *peer != id);
        Disk::settled(
            incarnation(id),
            peers.map(|peer| (peer, known(peer))).collect(),
        )
    }

    /// Replaces the disk of a replica by an empty one that claims to be the same. Neither the
    /// replica nor its peers can notice that. All replicas must be serving, and no batch may be in
    /// flight.
    pub fn lose_disk(&mut self, id: ReplicaId) {
        let empty = self.settled_disk(id);
        for (of, node) in &mut self.replicas {
            assert!(node.batch.is_none(), "{of} is syncing");
            if *of == id {
                node.disk = empty.clone();
            } else if let Some(supervisor) = &mut node.supervisor {
                node.disk.clear_positions();
                *supervisor = node.disk.settled_supervisor(self.configuration.size(), *of);
            }
        }
    }

    /// Crashes a replica. It loses all unsynced records.
    pub fn cut_power(&mut self, id: ReplicaId) {
        if let Some(node) = self.replicas.get_mut(&id) {
            node.take_unsynced();
        }
        self.crash_replica(id);
    }

    /// Crashes a client, as `kill -9` does. The client never returns.
    pub fn crash_client(&mut self, number: usize) {
        self.trace(|| format!("c{number} crashes"));
        self.clients[number].alive = false;
        self.end_links_of(Node::Client(number));
    }

    /// Stops a machine for a while, as SIGSTOP does. Its events are postponed.
    pub fn pause(&mut self, node: Node, span_us: u64) {
        if !self.is_alive(node) {
            return;
        }
        let until = self.now_us() + span_us;
        self.trace(|| format!("{node} pauses until {until}"));
        if let Some(timing) = self.timing_of(node) {
            timing.stop_until(until);
        }
    }

    /// Returns when an event can happen, if its machine is paused.
    pub(crate) fn postponed(&mut self, event: &Event<Self>) -> Option<u64> {
        let now_us = self.now_us();
        let timing = self.timing_of(event.node()?)?;
        let until = timing.postponed(now_us)?;
        if let Event::Tick(_) = event {
            timing.postpone_tick(now_us, until);
        }
        Some(until)
    }
}
