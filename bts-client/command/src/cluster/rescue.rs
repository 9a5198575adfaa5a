//! `bts cluster rescue`: offline disaster recovery, which turns the data directories of stopped
//! replicas into a backup.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bts_client::backup::{self, BackupError, KnownCluster, Saved};
use bts_core::reconfiguration::{
    self, DataDirectory, Doubts, RescuedState, SourcedDirectory, Trust,
};
use bts_link::cluster::Cluster;
use bts_replica::{StoppedDir, StoreError};

use crate::cluster::admin::statements;
use crate::cluster::backup::{WithoutLostFiles, failure, own_client, print_saved, utc};
use crate::exit::{Exit, Failure};
use crate::output::Output;

#[derive(Debug, clap::Args)]
pub(crate) struct Rescue {
    /// The data directories or copies, each with the name of the replica whose owner supplied it.
    /// Without a name, only the directory's signed records count
    #[arg(required = true, value_name = "NAME=DIR")]
    directories: Vec<Directory>,
    /// The file to create
    file: PathBuf,
    /// A cluster file from somebody else. A majority of the named replicas, and at least f+1, must
    /// confirm the file [default: your client's cluster file]
    #[arg(long, value_name = "FILE")]
    cluster: Option<PathBuf>,
    #[command(flatten)]
    lost_files: WithoutLostFiles,
}

#[derive(Clone, Debug)]
struct Directory {
    source: Option<String>,
    path: PathBuf,
}

impl Rescue {
    /// `settings` is the path of this host's client settings.
    pub(crate) fn run(&self, settings: &Path, output: &Output) -> Result<Exit, Failure> {
        let saved = self.save(settings, self.new_file()?, output)?;
        print_saved(&self.file, &saved, output)
    }

    pub(super) fn new_file(&self) -> Result<&Path, Failure> {
        let last = Directory::from(&*self.file.to_string_lossy());
        if last.path.is_dir() {
            let why = "the last argument names the backup to create, such as saved.bts";
            return Err(Failure::cannot("create", &self.file, why));
        }
        Ok(&self.file)
    }

    /// Returns the source, if it is one file instead of directories.
    pub(super) fn only_file(&self) -> Option<&Path> {
        match &self.directories[..] {
            [Directory { source: None, path }] if !path.is_dir() => Some(path),
            _ => None,
        }
    }

    pub(super) fn save(
        &self,
        settings: &Path,
        file: &Path,
        output: &Output,
    ) -> Result<Saved, Failure> {
        let known = self.known_cluster(settings)?;
        let opened = self.open(output)?;
        let directories = opened.iter().map(|(given, directory)| SourcedDirectory {
            source: given.source.as_deref(),
            directory,
        });
        let directories: Vec<_> = directories.collect();
        let report = |newest: &Cluster, found: &reconfiguration::Rescue| {
            let mut lines = describe_directories(&opened, found);
            if let Ok(state) = &found.state {
                lines.extend(describe_members(newest, known.trust()));
                lines.extend(describe_state(state));
            }
            lines.iter().for_each(|line| output.message(line));
        };
        match backup::rescue(&known, &directories, file, self.lost_files.choice(), report) {
            Err(error @ BackupError::FilesLost(_)) => {
                let advice = "name further directories, or add --without-lost-files";
                Err(Failure::new(Exit::Failed, format!("{error}\n{advice}")))
            }
            saved => saved.map_err(failure),
        }
    }

    fn known_cluster(&self, settings: &Path) -> Result<KnownCluster, Failure> {
        let named = self.cluster.as_deref().map(Cluster::load).transpose();
        let named = named.map_err(|error| Failure::new(Exit::Usage, error))?;
        let why = "this host has no usable client: name one with --config, or a cluster file with --cluster";
        KnownCluster::new(own_client(settings)?.as_ref(), named)
            .ok_or_else(|| Failure::new(Exit::Usage, why))
    }

    fn open(&self, output: &Output) -> Result<Vec<(&Directory, StoppedDir)>, Failure> {
        let mut opened = Vec::new();
        for given in &self.directories {
            // With a glob such as `*`, the supplier of a directory could choose the replica name.
            if let Some(source) = &given.source
                && let whole = format!("{source}={}", given.path.display())
                && Path::new(&whole).symlink_metadata().is_ok()
            {
                return Err(Failure::new(
                    Exit::Usage,
                    format!(
                        "{whole} is also the name of a file: write NAME=./{whole}, or rename it"
                    ),
                ));
            }
            match StoppedDir::open(&given.path) {
                Ok(dir) => opened.push((given, dir)),
                // One corrupt byte can look like another format version.
                Err(error @ StoreError::Version { .. }) => {
                    output.message(&format!("not used: {error}. If its file `version` is only damaged, correct that in a copy"))
                }
                Err(error) => return Err(Failure::new(Exit::Usage, error)),
            }
        }
        Ok(opened)
    }
}

impl From<&str> for Directory {
    fn from(text: &str) -> Self {
        let named = text
            .split_once('=')
            .filter(|(name, _)| !name.contains(std::path::is_separator));
        Self {
            source: named.map(|(name, _)| name.into()),
            path: named.map_or(text, |(_, path)| path).into(),
        }
    }
}

fn describe_directories(
    opened: &[(&Directory, StoppedDir)],
    found: &reconfiguration::Rescue,
) -> Vec<String> {
    let mut lines = Vec::new();
    for (index, ((given, dir), finding)) in opened.iter().zip(&found.findings).enumerate() {
        let writer = dir
            .log()
            .and_then(|log| log.writer)
            .filter(|writer| writer.written_at_ms > 0);
        let time = writer.map(|writer| format!("last written {}", date(writer.written_at_ms)));
        let origin: Vec<_> = given.source.iter().cloned().chain(time).collect();
        let origin = if origin.is_empty() {
            String::new()
        } else {
            format!(" ({})", origin.join(", "))
        };
        lines.push(format!("{}{origin} is {finding}", given.path.display()));
        lines.extend(dir.damage().map(|damage| format!("  {damage}")));
        if found.dissenters.contains(&index) {
            lines.push("  it claims that too many other replicas had lost records".into());
        }
    }
    lines
}

fn describe_members(newest: &Cluster, trust: Trust) -> Vec<String> {
    let origin = match trust {
        Trust::Own => "the cluster file of your client",
        Trust::Foreign => {
            "a cluster file that enough directories confirm, except for the names and addresses of replicas"
        }
    };
    let title = format!("these members and rights follow from {origin}:");
    let members = statements(&newest.unchanged())
        .into_iter()
        .map(|line| format!("  {line}"));
    [title].into_iter().chain(members).collect()
}

/// Describes the guarantees of the rescued state.
fn describe_state(state: &RescuedState) -> Vec<String> {
    let complete = match state.complete_until_ms {
        Some(time) => format!("the data is complete up to {}", date(time)),
        None => "these directories prove no time up to which the data is complete".into(),
    };
    match state.doubts {
        Some(doubts) => [complete]
            .into_iter()
            .chain(describe_doubts(doubts))
            .collect(),
        None => vec![format!(
            "{complete}, and no directory knows of later records"
        )],
    }
}

fn describe_doubts(doubts: Doubts) -> Vec<String> {
    let Doubts {
        whole,
        size,
        disputed,
        unauthorized,
        has_later_records,
        may_lack_a_change,
        has_forked,
    } = doubts;
    let needed = size.all_but_f();
    let mut lines = vec![
        "WARNING: the last writes may be missing, and taken tuples may return, so tasks may run again".to_owned(),
    ];
    if has_forked {
        lines.push("the cluster may have continued without some of its data: erase no disk, and see `When a replica dissents` in docs/recovering.md".into());
    }
    if may_lack_a_change {
        lines.push("all that happened after a change or a checkpoint may be missing: look for later directories".into());
    } else if whole < needed {
        lines.push(format!(
            "only intact directories of {needed} replicas would rule that out, and there are {whole}"
        ));
    } else if has_later_records {
        lines.push(
            "other directories have records that are missing from the intact ones. These records are saved"
                .into(),
        );
    }
    if whole < size.weak_quorum() {
        lines.push("if one of these replicas was malicious, it may also have hidden older data, and changes that your client has not seen".into());
    }
    if disputed > 0 {
        lines.push(format!(
            "kept {disputed} tuples that may have been taken, because too few replicas confirm that. If you trust the owner of the newest directory, leave out the older ones"
        ));
    }
    if unauthorized > 0 {
        lines.push(format!(
            "left out {unauthorized} tuples whose authors had no permission to write them"
        ));
    }
    lines
}

fn date(ms_since_1970: u64) -> String {
    let time = SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(ms_since_1970));
    time.map_or("an impossible date".into(), utc)
}
