//! `bts rescue`: turns the data directories of stopped replicas into a backup.

use std::path::{Path, PathBuf};

use bts_client::backup::{self, BackupError};
use bts_core::reconfiguration::{DataDirectory, Doubts, Finding};
use bts_link::cluster::Cluster;
use bts_replica::{StoppedDir, StoreError};

use crate::cluster::backup::{WithoutLostFiles, failure, print_saved, utc};
use crate::exit::{Exit, Failure};
use crate::output::Output;

#[derive(Debug, clap::Args)]
pub(crate) struct Rescue {
    /// The data directories of the replicas, or copies of them
    #[arg(required = true, value_name = "DIR")]
    directories: Vec<PathBuf>,
    /// The file to create
    file: PathBuf,
    /// The cluster file of a replica. It may be older than the last change
    #[arg(long, value_name = "FILE")]
    cluster: PathBuf,
    #[command(flatten)]
    lost_files: WithoutLostFiles,
}

impl Rescue {
    pub(crate) fn run(&self, output: &Output) -> Result<Exit, Failure> {
        let cluster = Cluster::load(&self.cluster);
        let cluster = cluster.map_err(|error| Failure::new(Exit::Usage, error))?;
        if self.file.is_dir() {
            let why = "the last argument names the backup to create, such as saved.bts";
            return Err(Failure::cannot("create", &self.file, why));
        }
        let opened = self.open(output)?;
        let directories = Vec::from_iter(opened.iter().map(|(_, dir)| dir as &dyn DataDirectory));
        let report = |newest: &Cluster, findings: &[Finding]| {
            for ((path, dir), finding) in opened.iter().zip(findings) {
                let origin = describe_origin(dir, newest);
                output.message(&format!("{}{origin} is {finding}", path.display()));
                dir.damage()
                    .for_each(|damage| output.message(&format!("  {damage}")));
            }
        };
        let to = (self.file.as_path(), self.lost_files.choice());
        let (saved, doubts) = match backup::rescue(&cluster, &directories, to, report) {
            Err(error @ BackupError::FilesLost(_)) => {
                let advice = "name further directories, or add --without-lost-files";
                return Err(Failure::new(Exit::Failed, format!("{error}\n{advice}")));
            }
            rescued => rescued.map_err(failure)?,
        };
        match doubts {
            Some(doubts) => describe_doubts(doubts)
                .iter()
                .for_each(|line| output.message(line)),
            None => output.message(
                "the directories are enough: no write is missing, and no taken tuple returns",
            ),
        }
        print_saved(&self.file, &saved, output)
    }

    /// Skips the directories of another version, because one damaged byte can look like that.
    fn open(&self, output: &Output) -> Result<Vec<(&Path, StoppedDir)>, Failure> {
        let mut opened = Vec::new();
        for path in &self.directories {
            match StoppedDir::open(path) {
                Ok(dir) => opened.push((path.as_path(), dir)),
                Err(error @ StoreError::Version { .. }) => {
                    output.message(&format!("not used: {error}. If its file `version` is only damaged, correct that in a copy"))
                }
                Err(error) => return Err(Failure::new(Exit::Usage, error)),
            }
        }
        Ok(opened)
    }
}

/// Returns words such as ` (node0, last written 2026-10-01 12:00:00 UTC)`.
fn describe_origin(dir: &StoppedDir, cluster: &Cluster) -> String {
    let writer = dir.log().and_then(|log| log.writer);
    let name = writer
        .and_then(|writer| cluster.name_of(&writer.key))
        .map(String::from);
    let time = dir
        .modified()
        .map(|time| format!("last written {}", utc(time)));
    let known = Vec::from_iter(name.into_iter().chain(time));
    if known.is_empty() {
        return String::new();
    }
    format!(" ({})", known.join(", "))
}

/// Says which guarantees are gone.
fn describe_doubts(doubts: Doubts) -> Vec<String> {
    let Doubts {
        whole,
        size,
        disputed,
        unauthorized,
        may_lack_a_change,
    } = doubts;
    let needed = size.all_but_f();
    let mut lines = vec![
        "WARNING: the last writes may be missing, and taken tuples may return, so tasks may run again".to_owned(),
    ];
    if may_lack_a_change {
        lines.push("all that happened after a change or a checkpoint may be missing: look for later directories, or a later cluster file".into());
    } else if whole < needed {
        lines.push(format!(
            "only {needed} whole directories would rule that out, and there are {whole}"
        ));
    } else {
        lines.push("the directories contradict each other, so a replica was faulty: add a further one, or try without each in turn".into());
    }
    if whole < size.weak_quorum() {
        lines.push(
            "if one of these replicas was malicious, it may also have hidden older data".into(),
        );
    }
    if disputed > 0 {
        lines.push(format!(
            "kept {disputed} tuples that one directory calls taken, but another still has. If a replica had been down for long, leave out its directory"
        ));
    }
    if unauthorized > 0 {
        lines.push(format!(
            "left out {unauthorized} tuples whose authors had no right to write them"
        ));
    }
    lines
}
