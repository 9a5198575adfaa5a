//! The malicious owner of one replica. It keeps all copies of its directory, and can write whatever
//! nobody signs.

use std::sync::Arc;

use bts_core::configuration::Configuration;
use bts_core::ids::{Lsn, ReplicaId, Session};
use bts_core::replica::Record;
use bts_test_signing::archives::MemoryDirectory;
use bts_test_signing::forge::{ClientForge, tombstone};

use super::site::Site;
use crate::sim::checks::change_check::entry_in;
use crate::sim::cluster::{space, tuple};

pub(super) const OWNER: ReplicaId = ReplicaId(0);

/// Returns the owner's accomplice, which the cluster has never admitted.
pub(super) fn stranger(site: &Site) -> ClientForge {
    let world = &site.cluster.world;
    ClientForge::new(&world.first, world.setup.operator_key(99), Session(1))
}

/// Returns a configuration that the cluster has never had.
pub(super) fn forge_configuration(site: &mut Site) -> Arc<Configuration> {
    let real = Arc::clone(&site.configurations[site.rng.index(site.configurations.len())]);
    if site.rng.chance(300) {
        // The rights were real, but this file would hide the changes that have withdrawn them.
        return Arc::new(real.at(1000, real.genesis()));
    }
    let mut policy = real.policy().clone();
    policy.clients.insert(stranger(site).public());
    policy.operators = [stranger(site).public()].into();
    let faults = site
        .rng
        .one_of([0, real.size().faults(), real.size().faults()]);
    let cluster = real.signing_context().cluster;
    let forged = Configuration::new(cluster, real.number(), real.keys().to_vec(), faults, policy);
    Arc::new(
        forged
            .expect("a legal size")
            .at(real.generation().number, real.genesis()),
    )
}

/// Returns edited copies of one of the owner's directories, which may support a forged
/// configuration.
pub(super) fn forge_directories(
    site: &mut Site,
    forged: Option<&Configuration>,
) -> Vec<MemoryDirectory> {
    let last = site.copies.len() - 1;
    let day = if site.rng.chance(700) {
        last
    } else {
        site.rng.index(last)
    };
    let mut dir = site
        .cluster
        .world
        .open_for_rescue(&site.copies[day][usize::from(OWNER.0)]);
    edit_records(site, &mut dir.records);
    if site.rng.chance(300) {
        dir.transitions.clear();
    }
    if site.rng.chance(300) {
        dir.archives = Default::default();
    }
    let copies = 1 + site.rng.index(4);
    let relabel = |number: usize| {
        let mut copy = dir.clone();
        let log = copy.log.as_mut().expect("the replica has run");
        let writer = log.writer.as_mut().expect("its log is intact");
        if let Some(forged) = forged {
            writer.terms = (forged.number(), forged.terms());
            writer.context = *forged.signing_context();
        }
        match site.rng.below(6) {
            0 | 1 => writer.key = site.configurations[0].keys()[number],
            2 => writer.written_at_ms = u64::MAX,
            3 => writer.wal.position = Lsn(u64::MAX),
            4 => log.writer = None,
            _ => {}
        }
        copy
    };
    (0..copies).map(relabel).collect()
}

fn edit_records(site: &mut Site, records: &mut Vec<Record>) {
    if site.rng.chance(500) {
        records.extend(site.kept.keys().map(tombstone));
    } else if site.rng.chance(500) {
        records.retain(|record| entry_in(record).is_none());
    }
    if site.rng.chance(500) {
        let stranger = stranger(site);
        let id = stranger.id(&space(), site.configuration().generation().first_seq().0);
        records.push(Record::Entry(stranger.entry(id, tuple("forged 1")), None));
    }
    if site.rng.chance(500) {
        let is_taken =
            |record: &Record| entry_in(record).is_some_and(|(_, id)| site.taken.contains_key(&id));
        records.retain(|record| entry_in(record).is_some() && !is_taken(record));
        records.extend(
            site.copies[1][usize::from(OWNER.0)]
                .disk
                .records()
                .filter(is_taken),
        );
    }
}
