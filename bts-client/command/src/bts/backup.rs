//! `bts backup`.

use std::path::PathBuf;

use bts_client::Config;
use bts_client::admin::Operator;
use bts_client::backup::{self, BackupError, IfLost};
use serde_json::json;

use crate::exit::{Exit, Failure};
use crate::output::Output;

#[derive(Debug, clap::Args)]
pub(crate) struct Backup {
    /// The file to create
    file: PathBuf,
    /// Make the backup even if files are lost, and list them. Their tuples and tasks are saved, but stay unreadable
    #[arg(long)]
    without_lost_files: bool,
}

impl Backup {
    pub(crate) async fn run(&self, config: &Config, output: &Output) -> Result<Exit, Failure> {
        let mut operator = Operator::connect(config).await?;
        let if_lost = if self.without_lost_files {
            IfLost::Omit
        } else {
            IfLost::Fail
        };
        let saved = backup::save(&mut operator, &self.file, if_lost).await;
        let saved = saved.map_err(failure)?;
        let generation = operator.cluster().configuration().generation().number;
        let bytes = saved.bytes;
        if output.json {
            let omitted = Vec::from_iter(saved.omitted.iter().map(ToString::to_string));
            let json = json!({ "generation": generation, "bytes": bytes, "omitted": omitted });
            output.line(&json.to_string())?;
        } else {
            output.lines(
                saved
                    .omitted
                    .iter()
                    .map(|file| format!("left out a lost file: {file}")),
            )?;
            output.line(&format!(
                "saved the start of generation {generation}: {bytes} bytes"
            ))?;
        }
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
