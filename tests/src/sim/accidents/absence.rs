//! One replica is away while the others restart, make checkpoints and are replaced. The operator
//! then brings it back as the manual says. No disk goes back in time, so each replica must start,
//! and none may reject a log or dissent.

use bts_core::ids::{DiskId, PublicKey, ReplicaId};
use bts_core::reconfiguration::Preparation;

use super::site::Site;
use crate::sim::process::host::LogOrigin;

const FORGOTTEN_RUNS: &str = "peers forget their runs";

/// What happens during the absence.
#[derive(Clone, Copy, Debug)]
enum Event {
    CrashLoop,
    Checkpoint,
    LightChange,
    /// Some or all of the running replicas move to new hosts.
    Replacement,
}

pub(super) fn run(site: &mut Site) -> Result<(), String> {
    let absent = site.ids[site.rng.index(site.ids.len())];
    let client = site.cluster.client();
    site.keep(client);
    let first_peers = peers_of(site, absent);
    site.world().crash_replica(absent);
    for _ in 0..site.rng.between(1, 3) {
        let event = site.rng.one_of([
            Event::CrashLoop,
            Event::Checkpoint,
            Event::Checkpoint,
            Event::LightChange,
            Event::Replacement,
            Event::Replacement,
        ]);
        site.say(|| format!("{event:?} without {absent}"));
        happen(site, event, absent, client)?;
        site.keep(client);
    }
    let knows_a_peer = first_peers.iter().any(|peer| site.ids.contains(peer));
    if !knows_a_peer || site.rng.chance(300) {
        site.mark("absent replica gets the current cluster file");
        site.give_cluster_file(absent);
    }
    if site.rng.chance(200) {
        repair(site, absent)?;
    } else {
        come_back(site, absent)?;
    }
    check(site, absent)?;
    let is_provable = knows_a_peer && !site.coverage.contains(FORGOTTEN_RUNS);
    if is_provable && site.copies_of(absent).next().is_some() {
        return Err(format!(
            "{absent} keeps a copy, although a peer has all transitions"
        ));
    }
    Ok(())
}

fn happen(site: &mut Site, event: Event, absent: ReplicaId, client: usize) -> Result<(), String> {
    let mut policy = site.configuration().policy().clone();
    let has_ended = match event {
        Event::CrashLoop => {
            site.mark(FORGOTTEN_RUNS);
            return site.crash_loop(&peers_of(site, absent), client);
        }
        Event::Checkpoint => site.checkpoint(),
        Event::LightChange => {
            policy
                .clients
                .insert(PublicKey([policy.clients.len() as u8; 32]));
            site.change(policy, Vec::new())
        }
        Event::Replacement => return replace_peers(site, absent),
    };
    has_ended
        .then_some(())
        .ok_or_else(|| format!("{event:?} does not end"))
}

fn replace_peers(site: &mut Site, absent: ReplicaId) -> Result<(), String> {
    let mut removed = peers_of(site, absent);
    if site.rng.chance(400) {
        removed.truncate(1);
    }
    let mut members = site.ids.clone();
    for member in members.iter_mut().filter(|id| removed.contains(id)) {
        *member = ReplicaId(site.world().replicas.len() as u16);
        site.world().add_spare(member.0);
        start_empty(site, *member, Preparation::FirstStart)?;
    }
    let policy = site.configuration().policy().clone();
    if !site.change_to(&members, policy, Vec::new()) {
        return Err("a replacement does not end".into());
    }
    site.ids = members;
    site.wait();
    for id in removed {
        site.world().crash_replica(id);
    }
    Ok(())
}

/// Starts the replica, and stops it some times while it catches up.
fn come_back(site: &mut Site, id: ReplicaId) -> Result<(), String> {
    for _ in 0..site.rng.sometimes(700, 1, 6) {
        let files = site.world().node(id).host.files.clone();
        site.start(id)?;
        // Each step of catching up ends with a file.
        for _ in 0..3000 {
            site.cluster.run_ms(1);
            if site.world().node(id).host.files != files {
                site.mark("replica stops while it catches up");
                break;
            }
        }
        site.world().crash_replica(id);
    }
    site.start(id)
}

fn repair(site: &mut Site, id: ReplicaId) -> Result<(), String> {
    let disk = DiskId(site.rng.number());
    start_empty(site, id, Preparation::Repair(disk))?;
    let policy = site.configuration().policy().clone();
    let has_ended = site.change(policy, vec![disk]);
    has_ended
        .then_some(())
        .ok_or_else(|| "a repair does not end".into())
}

fn start_empty(site: &mut Site, id: ReplicaId, purpose: Preparation) -> Result<(), String> {
    let dir = site.empty_dir(LogOrigin::Prepared(purpose));
    site.world().mount(id, dir);
    site.give_cluster_file(id);
    site.start(id)
}

/// Checks that the replica serves, and has all tuples.
fn check(site: &mut Site, id: ReplicaId) -> Result<(), String> {
    let is_back = |site: &Site| {
        let host = &site.cluster.world.replicas[&id].host;
        host.is_serving(&site.configuration()) && site.held_by(id).len() == site.kept.len()
    };
    for _ in 0..10 {
        site.wait();
        if let Some(violation) = site.world().violations().first() {
            return Err(violation.clone());
        }
        if is_back(site) {
            if site.copies_of(id).next().is_some() {
                site.mark("absent replica keeps a copy");
            }
            return Ok(());
        }
    }
    Err(format!("{id} does not come back"))
}

fn peers_of(site: &Site, id: ReplicaId) -> Vec<ReplicaId> {
    site.ids
        .iter()
        .copied()
        .filter(|peer| *peer != id)
        .collect()
}
