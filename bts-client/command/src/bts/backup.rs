//! `bts backup`.

use std::path::PathBuf;

use bts_client::Config;
use bts_client::admin::Operator;
use bts_client::backup::{self, BackupError};

use crate::exit::{Exit, Failure};
use crate::output::Output;

#[derive(Debug, clap::Args)]
pub(crate) struct Backup {
    /// The file to create
    file: PathBuf,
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

pub(crate) fn failure(error: BackupError) -> Failure {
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
