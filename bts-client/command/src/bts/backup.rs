//! `bts backup` and `bts restore`.

use std::fs;
use std::path::{Path, PathBuf};

use bts_client::Config;
use bts_client::admin::Operator;
use bts_client::backup::{self, BackupError};
use bts_link::cluster::Cluster;
use bts_replica::StoreError;

use crate::exit::{Exit, Failure};
use crate::output::Output;

#[derive(Debug, clap::Args)]
pub(crate) struct Backup {
    /// The file to create
    file: PathBuf,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Restore {
    /// A file that `bts backup` has created
    file: PathBuf,
    /// The cluster file with the replicas and the policy of the restored cluster. It is rewritten
    #[arg(long, value_name = "FILE")]
    cluster: PathBuf,
    /// The data directory to create, for one of the replicas. The others fetch the data from it
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
}

impl Backup {
    pub(crate) async fn run(&self, config: &Config, output: &Output) -> Result<Exit, Failure> {
        let mut operator = Operator::connect(config).await?;
        let bytes = backup::save(&mut operator, &self.file)
            .await
            .map_err(failure)?;
        let generation = operator.cluster().configuration().generation().number;
        output.line(&match output.json {
            true => serde_json::json!({ "generation": generation, "bytes": bytes }).to_string(),
            false => format!("saved the start of generation {generation}: {bytes} bytes"),
        })?;
        Ok(Exit::Done)
    }
}

impl Restore {
    pub(crate) fn run(&self, output: &Output) -> Result<Exit, Failure> {
        let saved = backup::Backup::open(&self.file).map_err(failure)?;
        let new = Cluster::load(&self.cluster).map_err(|error| Failure::new(Exit::Usage, error))?;
        let restored = bts_replica::create_data_dir(&self.data_dir, |it| saved.restore(&new, it));
        let restored = restored.map_err(|error| Failure::new(Exit::Failed, error))?;
        let with_files = |cluster| self.restore_files(&saved).map(|()| cluster);
        let restored = restored.map_err(failure).and_then(with_files);
        // The directory was empty, and holds nothing that can be used.
        let restored = restored.inspect_err(|_| _ = fs::remove_dir_all(&self.data_dir))?;
        replace(&self.cluster, &restored.to_toml()).map_err(|error| {
            failure(BackupError::File {
                path: self.cluster.clone(),
                error,
            })
        })?;
        let (old, new) = (
            saved.cluster().configuration().policy(),
            new.configuration().policy(),
        );
        for (name, _) in old
            .names
            .iter()
            .filter(|(name, key)| new.names.get(*name) != Some(key))
        {
            output.message(&format!(
                "the restored cluster lacks the old key of {name}, which authors and access lists still name"
            ));
        }
        let (cluster, data_dir) = (self.cluster.display(), self.data_dir.display());
        output.line(&format!(
            "restored: give {cluster} to all replicas and clients, and {data_dir} to one replica. Start the others with empty data directories"
        ))?;
        Ok(Exit::Done)
    }

    fn restore_files(&self, saved: &backup::Backup) -> Result<(), Failure> {
        let restored = saved
            .restore_files(|file, bytes| bts_replica::restore_file(&self.data_dir, file, bytes));
        let restored = restored.map_err(failure)?;
        restored.map_err(|error| match error {
            StoreError::Other(_) => Failure::new(Exit::Usage, error),
            _ => Failure::new(Exit::Failed, error),
        })
    }
}

/// Replaces the text of a file in one step.
fn replace(path: &Path, text: &str) -> std::io::Result<()> {
    let new = path.with_extension("new");
    fs::write(&new, text)?;
    fs::File::open(&new)?.sync_all()?;
    fs::rename(new, path)
}

fn failure(error: BackupError) -> Failure {
    let exit = match error {
        BackupError::Admin(error) => return error.into(),
        BackupError::Unavailable | BackupError::FilesUnavailable => Exit::Timeout,
        BackupError::Exists(_)
        | BackupError::NotABackup(_)
        | BackupError::OtherVersion { .. }
        | BackupError::Restore(_) => Exit::Usage,
        _ => Exit::Failed,
    };
    Failure::new(exit, error)
}
