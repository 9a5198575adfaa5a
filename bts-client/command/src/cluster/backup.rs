//! `bts cluster backup`: creates and verifies point-in-time snapshots.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bts_client::admin::Operator;
use bts_client::backup::{self, BackupError, IfLost, Saved};
use bts_client::{Config, PublicKey};
use bts_core::reconfiguration::SpaceStats;
use indicatif::HumanBytes;
use serde_json::{Value, json};
use time::OffsetDateTime;

use crate::cluster::overrule::Overrule;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::output::table::table;

/// Backups run unattended, so they wait longer for restarting replicas than other commands do.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const NO_FILE: &str = "a reference has no file";
pub(crate) const RESCUE_WARNING: &str = "WARNING: this backup was rescued from possibly incomplete directories: the last writes may be missing, and taken tuples may return";

#[derive(Debug, clap::Args)]
pub(crate) struct Backup {
    /// The file to create, or to verify
    file: PathBuf,
    /// Verify the hashes and references of an existing backup, and print a summary of its contents.
    /// Needs no cluster and no settings
    #[arg(long, conflicts_with = "without_lost_files")]
    pub(crate) verify: bool,
    #[command(flatten)]
    lost_files: WithoutLostFiles,
    #[command(flatten)]
    overrule: Overrule,
}

#[derive(Debug, clap::Args)]
pub(crate) struct WithoutLostFiles {
    /// Create the backup even if files are lost, and list the lost files. Their tuples and tasks
    /// are saved, but stay unreadable
    #[arg(long)]
    without_lost_files: bool,
}

impl WithoutLostFiles {
    pub(crate) fn choice(&self) -> IfLost {
        if self.without_lost_files {
            IfLost::Omit
        } else {
            IfLost::Fail
        }
    }
}

impl Backup {
    /// `has_timeout` says whether the user has chosen the timeouts in `config`.
    pub(crate) async fn run(
        &self,
        config: &Config,
        has_timeout: bool,
        output: &Output,
    ) -> Result<Exit, Failure> {
        let mut config = config.clone();
        if !has_timeout {
            config = config.with_connect_timeout(CONNECT_TIMEOUT);
        }
        let mut operator = Operator::connect(&config).await?;
        self.overrule.apply(&mut operator, output)?;
        let saved = backup::save(&mut operator, &self.file, self.lost_files.choice()).await;
        for name in operator.unheard().filter(|_| saved.is_ok()) {
            output.message(&format!("{name} did not respond in time, so it could not object to this backup: see `bts cluster status`"));
        }
        print_saved(&self.file, &saved.map_err(failure)?, output)
    }

    pub(crate) fn verify(&self, output: &Output) -> Result<Exit, Failure> {
        let saved = backup::Backup::open(&self.file).map_err(failure)?;
        let spaces = saved.verify().map_err(failure)?;
        let omitted = saved.omitted_files().map_err(failure)?;
        let omitted: Vec<_> = omitted.iter().map(ToString::to_string).collect();
        let missing = saved.missing_files().map_err(failure)?;
        let missing: Vec<_> = missing.iter().map(ToString::to_string).collect();
        let exit = Exit::found(missing.is_empty());
        let cluster = saved.cluster();
        let policy = cluster.configuration().policy();
        let name = |key: &PublicKey| policy.name_of(key).map_or(key.to_string(), String::from);
        let replicas: Vec<_> = cluster
            .replicas()
            .map(|(_, replica)| replica.name.clone())
            .collect();
        let operators: Vec<_> = policy.operators.iter().map(name).collect();
        let clients: Vec<_> = policy.clients.iter().map(name).collect();
        if output.json {
            let spaces = spaces
                .iter()
                .map(|(name, census)| (name.clone(), census_as_json(*census)));
            let json = json!({
                "made": saved.made_at().map(utc),
                "cluster": cluster.id().to_string(),
                "replicas": replicas,
                "operators": operators,
                "clients": clients,
                "spaces": spaces.collect::<Value>(),
                "omitted": omitted,
                "missing": missing,
                "may_lack_writes": saved.may_miss_writes(),
            });
            output.line(&json.to_string())?;
            return Ok(exit);
        }
        output.line(&format!("made       {}", date_of(&saved)))?;
        output.line(&format!("cluster    {}", cluster.id()))?;
        for (title, mut names) in [
            ("replicas", replicas),
            ("operators", operators),
            ("clients", clients),
        ] {
            names.sort();
            output.line(&format!("{title:11}{}", names.join(", ")))?;
        }
        output.lines(space_table(&spaces))?;
        output.lines(
            omitted
                .iter()
                .map(|file| format!("omits a lost file: {file}")),
        )?;
        output.lines(saved.may_miss_writes().then_some(RESCUE_WARNING))?;
        output.lines(missing.iter().map(|file| format!("{NO_FILE}: {file}")))?;
        output.line("not checked: whether references within sealed tuples and within files have their files")?;
        let verdict = if missing.is_empty() {
            "intact"
        } else {
            "restorable, but the files of some tuples are missing"
        };
        output.line(&format!("{verdict}: {}", describe(total(&spaces))))?;
        Ok(exit)
    }
}

pub(crate) fn date_of(saved: &backup::Backup) -> String {
    saved.made_at().map_or("an unknown time".into(), utc)
}

/// Loads this host's client settings. Missing settings are an error only if the user named them.
pub(crate) fn own_client(settings: &Path) -> Result<Option<Config>, Failure> {
    match Config::load(settings) {
        Err(_) if settings == Config::default_path() => Ok(None),
        loaded => Ok(Some(loaded?)),
    }
}

/// Prints a summary of a new backup, and the files that it omits.
pub(crate) fn print_saved(path: &Path, saved: &Saved, output: &Output) -> Result<Exit, Failure> {
    print_saved_with(path, saved, [], output)
}

/// Works like [`print_saved`], with further members of the JSON object.
pub(crate) fn print_saved_with<const N: usize>(
    path: &Path,
    saved: &Saved,
    members: [(&str, Value); N],
    output: &Output,
) -> Result<Exit, Failure> {
    let backup = backup::Backup::open(path).map_err(failure)?;
    let census = total(&backup.census().map_err(failure)?);
    let omitted: Vec<_> = saved.omitted.iter().map(ToString::to_string).collect();
    if output.json {
        let mut json = census_as_json(census);
        json["bytes"] = saved.bytes.into();
        json["omitted"] = omitted.into();
        json["may_lack_writes"] = backup.may_miss_writes().into();
        for (name, value) in members {
            json[name] = value;
        }
        output.line(&json.to_string())?;
    } else {
        output.lines(
            omitted
                .iter()
                .map(|file| format!("left out a lost file: {file}")),
        )?;
        let (path, bytes) = (path.display(), HumanBytes(saved.bytes));
        output.line(&format!("saved {path} ({bytes}): {}", describe(census)))?;
    }
    Ok(Exit::Done)
}

fn space_table(spaces: &BTreeMap<String, SpaceStats>) -> Vec<String> {
    let row = |(name, census): (&String, &SpaceStats)| {
        let SpaceStats {
            tuples,
            keys,
            files,
            file_bytes,
        } = *census;
        let bytes = HumanBytes(file_bytes).to_string();
        [
            name.clone(),
            tuples.to_string(),
            keys.to_string(),
            files.to_string(),
            bytes,
        ]
    };
    table(
        &["SPACE", "TUPLES", "KEYS", "FILES", "IN FILES"],
        spaces.iter().map(row),
    )
}

fn total(spaces: &BTreeMap<String, SpaceStats>) -> SpaceStats {
    let sum = |part: fn(&SpaceStats) -> u64| spaces.values().map(part).sum();
    SpaceStats {
        tuples: sum(|census| census.tuples),
        keys: sum(|census| census.keys),
        files: sum(|census| census.files),
        file_bytes: sum(|census| census.file_bytes),
    }
}

fn describe(census: SpaceStats) -> String {
    let counts = [
        (census.tuples, "tuple"),
        (census.keys, "key"),
        (census.files, "file"),
    ];
    let words =
        counts.map(|(count, noun)| format!("{count} {noun}{}", if count == 1 { "" } else { "s" }));
    words.join(", ")
}

fn census_as_json(census: SpaceStats) -> Value {
    json!({ "tuples": census.tuples, "keys": census.keys, "files": census.files, "file_bytes": census.file_bytes })
}

/// Returns a text such as `2026-10-01 12:00:00 UTC`.
pub(crate) fn utc(time: SystemTime) -> String {
    let seconds = time
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs();
    let Ok(time) = OffsetDateTime::from_unix_timestamp(seconds.try_into().unwrap_or(i64::MAX))
    else {
        return "an impossible date".into();
    };
    let (hour, minute, second) = time.to_hms();
    format!("{} {hour:02}:{minute:02}:{second:02} UTC", time.date())
}

pub(crate) fn failure(error: BackupError) -> Failure {
    let exit = match error {
        BackupError::Admin(error) => return error.into(),
        BackupError::Unavailable | BackupError::FilesUnavailable | BackupError::Interrupted => {
            Exit::Timeout
        }
        BackupError::Exists(_)
        | BackupError::NotABackup(_)
        | BackupError::OtherVersion { .. }
        | BackupError::NothingToRescue(_)
        | BackupError::Restore(_) => Exit::Usage,
        _ => Exit::Failed,
    };
    Failure::new(exit, error)
}
