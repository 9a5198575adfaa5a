//! Rescues from old, unnamed, misnamed and forged directories, and the checks of what they save and
//! say.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bts_core::configuration::Configuration;
use bts_core::ids::{PublicKey, ReplicaId, VersionId};
use bts_core::reconfiguration::{
    ClusterFile, Finding, RescueError, RescuedState, SourcedDirectory, Trust, rescue, restore,
};
use bts_core::time::Span;
use bts_test_signing::archives::{MemoryDirectory, MemoryFiles};

use super::owner::{self, OWNER};
use super::site::Site;
use crate::sim::checks::change_check::entry_in;
use crate::sim::process::data_dirs::DataDir;

/// 1 January 2027, as the time since 1970.
const RESTORED_AT: Span = Span::from_millis(1_798_761_600_000);

/// A directory in the hands of the operator.
struct Supplied {
    dir: MemoryDirectory,
    /// The name that the operator gives.
    source: Option<String>,
    /// The replica and the time of a copy that nobody has edited.
    honest: Option<(ReplicaId, u64)>,
}

/// A backup that a rescue has made.
struct Saved {
    findings: Vec<Finding>,
    state: RescuedState,
    newest: Configuration,
    /// The entries, with their authors.
    present: BTreeMap<VersionId, PublicKey>,
    files: MemoryFiles,
}

/// Tries one rescue from the copies, and from what the malicious owner supplies.
pub(super) fn check(site: &mut Site) -> Result<(), String> {
    let forged = site
        .rng
        .chance(250)
        .then(|| owner::forge_configuration(site));
    let file = draw_cluster_file(site, forged.as_ref());
    let is_genuine = forged.is_none() && file.replicas == site.world().own_cluster_file().replicas;
    let mut supplied = collect(site);
    if site.rng.chance(700) {
        for dir in owner::forge_directories(site, forged.as_deref()) {
            let source = site.rng.chance(700).then(|| OWNER.to_string());
            supplied.push(Supplied {
                dir,
                source,
                honest: None,
            });
        }
    }
    let first = save(&file, &supplied)?.map(|saved| saved.state);
    site.rng.shuffle(&mut supplied);
    let saved = save(&file, &supplied)?;
    for (index, one) in supplied.iter().enumerate() {
        let finding = saved.as_ref().map(|saved| saved.findings[index]);
        site.say(|| {
            format!(
                "rescue: {:?} as {:?} is {finding:?}",
                one.honest, one.source
            )
        });
    }
    site.say(|| {
        format!(
            "with {:?}: {:?}",
            file.trust,
            first.as_ref().map(|state| state.doubts)
        )
    });
    if first.as_ref() != saved.as_ref().map(|saved| &saved.state) {
        return Err("the result of a rescue depends on the order of the directories".into());
    }
    let is_easy = is_genuine
        && supplied.iter().all(|one| one.honest.is_some())
        && witnesses_at(
            &file,
            &supplied,
            site.copies[site.copies.len() - 1][0].copied_at_ms,
        ) >= site.configuration().size().all_but_f();
    if is_easy && first.is_none_or(|state| state.doubts.is_some()) {
        return Err("a rescue doubts enough whole directories".into());
    }
    let Some(saved) = saved else {
        site.mark("rescue refused");
        return Ok(());
    };
    site.mark(
        saved
            .state
            .doubts
            .map_or("rescued without doubts", |_| "rescued with doubts"),
    );
    check_rights(site, &file, &supplied, &saved)?;
    check_data(site, &supplied, &saved)?;
    check_statements(site, &file, &supplied, &saved)
}

/// Checks a rescue from the directories that the replicas have after all repairs. One of them has
/// all tuples.
pub(super) fn check_mounted(site: &Site) -> Result<(), String> {
    let world = &site.cluster.world;
    let mounted = site
        .ids
        .iter()
        .map(|id| named(site, *id, &world.copy_data_dir(*id)));
    let saved = save(&world.own_cluster_file(), &mounted.collect::<Vec<_>>())?;
    let Some(saved) = saved else { return Ok(()) };
    let lost = site.kept.keys().find(|id| !saved.present.contains_key(id));
    let is_sure = saved.state.doubts.is_none() || saved.state.complete_until_ms.is_some();
    lost.filter(|_| is_sure).map_or(Ok(()), |id| {
        Err(format!(
            "a rescue after the accident calls data without {id} complete"
        ))
    })
}

/// Checks the advice to rescue an intact replica alone, although the operator's client has followed
/// the others.
pub(super) fn check_alone(site: &Site, id: ReplicaId) -> Result<(), String> {
    let world = &site.cluster.world;
    let file = ClusterFile {
        transitions: site.transitions.clone(),
        ..world.own_cluster_file()
    };
    let saved = save(&file, &[named(site, id, &world.copy_data_dir(id))])?;
    let is_whole = saved.is_some_and(|saved| {
        site.kept
            .keys()
            .all(|kept| saved.present.contains_key(kept))
    });
    is_whole
        .then_some(())
        .ok_or_else(|| format!("a rescue of {id} alone loses tuples"))
}

/// Restores the data of the first day into `target`. Returns the configuration in the new cluster
/// file.
pub(super) fn restore_first_day(
    site: &Site,
    target: &MemoryFiles,
) -> Result<Arc<Configuration>, String> {
    let copies = site
        .ids
        .iter()
        .zip(&site.copies[1])
        .map(|(id, copy)| named(site, *id, copy));
    let saved = save(
        &site.cluster.world.own_cluster_file(),
        &copies.collect::<Vec<_>>(),
    )?;
    let saved = saved.ok_or("a rescue finds nothing in the copies")?;
    let backup = Arc::new(saved.newest.after_checkpoint(Some(saved.state.genesis)));
    let genesis =
        restore(&backup, RESTORED_AT, &[], &saved.files, target).map_err(|why| why.to_string())?;
    let restored = Configuration::with_genesis(
        backup.signing_context().cluster,
        genesis.generation.restored_configuration_number(),
        backup.keys().to_vec(),
        backup.size().faults(),
        backup.policy().clone(),
        Some(genesis),
    );
    restored.map(Arc::new).map_err(|why| why.to_string())
}

fn draw_cluster_file(site: &mut Site, forged: Option<&Arc<Configuration>>) -> ClusterFile {
    let mut file = site.world().own_cluster_file();
    if let Some(forged) = forged {
        file.configuration = Arc::clone(forged);
    }
    if forged.is_some() || site.rng.chance(300) {
        file.trust = Trust::Foreign;
    }
    if file.trust == Trust::Foreign && site.rng.chance(200) {
        // Nobody signs the names in a cluster file.
        for (index, name) in [(1, 2), (2, 3), (3, 1)] {
            file.replicas[index].name = ReplicaId(name).to_string();
        }
    }
    if site.rng.chance(500) {
        file.transitions.clone_from(&site.transitions);
    }
    file
}

/// Returns some of the last directories of the honest owners, and some of one morning's copies.
fn collect(site: &mut Site) -> Vec<Supplied> {
    let last = site.copies.len() - 1;
    let mut supplied = Vec::new();
    for day in [site.rng.index(last), last] {
        let per_mille = site.rng.one_of([0, 400, 1000]);
        for id in site.ids.clone().into_iter().filter(|id| *id != OWNER) {
            let mut one = named(site, id, &site.copies[day][usize::from(id.0)]);
            match site.rng.below(20) {
                0 => one.source = None,
                1 => one.source = Some(ReplicaId(id.0 % 3 + 1).to_string()),
                2 | 3 => {
                    one.dir.is_damaged = true;
                    one.dir.log.iter_mut().for_each(|log| log.writer = None);
                }
                _ => {}
            }
            supplied.extend(site.rng.chance(per_mille).then_some(one));
        }
    }
    supplied
}

fn named(site: &Site, id: ReplicaId, dir: &DataDir) -> Supplied {
    Supplied {
        dir: site.cluster.world.open_for_rescue(dir),
        source: Some(id.to_string()),
        honest: Some((id, dir.copied_at_ms)),
    }
}

/// Returns `None` if the rescue refuses the cluster file, or saves nothing.
fn save(file: &ClusterFile, supplied: &[Supplied]) -> Result<Option<Saved>, String> {
    let directories = supplied.iter().map(|one| SourcedDirectory {
        source: one.source.as_deref(),
        directory: &one.dir,
    });
    let files = MemoryFiles::default();
    let rescued = match rescue(file, &directories.collect::<Vec<_>>(), &files) {
        Err(RescueError::UnconfirmedFile) => return Ok(None),
        rescued => rescued.map_err(|why| format!("a rescue fails: {why}"))?,
    };
    let Ok(state) = rescued.state else {
        return Ok(None);
    };
    let mut newest = Configuration::clone(&file.configuration);
    for transition in &state.transitions {
        newest = transition.verify(&newest).map_err(|why| why.to_string())?;
    }
    let records = files.initial_records(&Arc::new(newest.after_checkpoint(Some(state.genesis))));
    let present = records
        .iter()
        .filter_map(entry_in)
        .map(|(author, id)| (id, author))
        .collect();
    Ok(Some(Saved {
        findings: rescued.findings,
        state,
        newest,
        present,
        files,
    }))
}

/// Checks that the rights were granted, and that no honest directory and no client knows of their
/// withdrawal.
fn check_rights(
    site: &Site,
    file: &ClusterFile,
    supplied: &[Supplied],
    saved: &Saved,
) -> Result<(), String> {
    if site
        .configurations
        .iter()
        .all(|real| real.terms() != saved.newest.terms())
    {
        return Err("a rescue grants rights that nobody has granted".into());
    }
    let stored = supplied.iter().flat_map(|one| &one.dir.transitions);
    let mut changes = stored
        .chain(&file.transitions)
        .filter_map(|known| known.change());
    if changes.any(|change| change.number > saved.newest.number()) {
        return Err("a rescue grants rights that were withdrawn".into());
    }
    let stranger = owner::stranger(site).public();
    if saved.present.values().any(|author| *author == stranger) {
        return Err("a rescue saves the tuple of a stranger".into());
    }
    Ok(())
}

/// Checks that the owner hides nothing that an honest directory has, whatever its name and its
/// generation.
fn check_data(site: &Site, supplied: &[Supplied], saved: &Saved) -> Result<(), String> {
    let honest = supplied.iter().filter(|one| one.honest.is_some());
    let held = site.kept_in(honest.flat_map(|one| one.dir.records.clone()));
    let lost = held.iter().find(|id| !saved.present.contains_key(id));
    lost.map_or(Ok(()), |id| {
        Err(format!(
            "a rescue loses {id}, which an honest directory has"
        ))
    })
}

fn check_statements(
    site: &Site,
    file: &ClusterFile,
    supplied: &[Supplied],
    saved: &Saved,
) -> Result<(), String> {
    let until_ms = saved.state.complete_until_ms.unwrap_or_default();
    let mut earlier = site.kept.iter().filter(|(_, at_ms)| **at_ms < until_ms);
    if let Some((lost, _)) = earlier.find(|(id, _)| !saved.present.contains_key(id)) {
        return Err(format!(
            "a rescue says that it is complete up to {until_ms} ms, but lacks {lost}"
        ));
    }
    if saved.state.doubts.is_some() {
        return Ok(());
    }
    let newest_ms = supplied
        .iter()
        .filter_map(|one| one.honest)
        .map(|(_, at_ms)| at_ms)
        .max()
        .unwrap_or_default();
    // The owner may be one of the witnesses.
    if witnesses_at(file, supplied, newest_ms) + 1 < site.configuration().size().all_but_f() {
        return Err(
            "a rescue says that nothing is missing, although a directory knows of later records"
                .into(),
        );
    }
    let mut taken = site.taken.iter().filter(|(_, at_ms)| **at_ms < newest_ms);
    let revived = taken.find(|(id, _)| saved.present.contains_key(id));
    revived.map_or(Ok(()), |(id, _)| {
        Err(format!("a rescue revives {id} without a warning"))
    })
}

/// Counts the honest replicas whose intact copies of this time are supplied under the right names.
fn witnesses_at(file: &ClusterFile, supplied: &[Supplied], time_ms: u64) -> usize {
    let intact = supplied.iter().filter(|one| !one.dir.is_damaged);
    let copies = intact
        .filter_map(|one| one.witness(file))
        .filter(|(_, at_ms)| *at_ms == time_ms);
    copies.collect::<BTreeSet<_>>().len()
}

impl Supplied {
    /// Returns the replica and the time of an honest copy under its right name, or under the name
    /// that an edited cluster file gives its replica. An operator's mistake can match the edit.
    fn witness(&self, file: &ClusterFile) -> Option<(ReplicaId, u64)> {
        let (id, _) = self.honest?;
        let source = self.source.as_ref()?;
        let name_in_file = &file.replicas[usize::from(id.0)].name;
        self.honest
            .filter(|_| *source == id.to_string() || source == name_in_file)
    }
}
