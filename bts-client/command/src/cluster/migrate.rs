//! `bts cluster migrate` and `bts tasks migrate`: carry the data of format 23 over to this release.

use std::path::Path;

use bts_client::Client;
use bts_client::backup::Migration;
use bts_client::tasks::format23;
use serde_json::json;

use crate::authors;
use crate::cluster::backup::{failure, print_saved_with};
use crate::cluster::rescue::Rescue;
use crate::exit::{Exit, Failure};
use crate::output::Output;

/// Converts a backup, or the data directories that a rescue would read.
pub(crate) fn data(options: &Rescue, settings: &Path, output: &Output) -> Result<Exit, Failure> {
    let migration = Migration::begin(options.new_file()?).map_err(failure)?;
    let temporary = migration.temporary();
    let old = options.only_file().unwrap_or(&temporary);
    if old == temporary {
        bts_core::format23::within(|| options.save(settings, old, output))?;
    }
    let migrated = migration.finish(old).map_err(failure)?;
    let held = [("held_tasks", json!(migrated.held))];
    print_saved_with(options.new_file()?, &migrated.saved, held, output)?;
    output.message("continue with `bts cluster restore`");
    for (name, tasks) in &migrated.held {
        output.message(&format!(
            "then {name} must run `bts tasks migrate`, because it has submitted {tasks} of the tasks"
        ));
    }
    Ok(Exit::Done)
}

#[derive(Debug, clap::Args)]
pub(crate) struct MigrateTasks {
    /// Migrate only the queues with this name, for example because they trusted other workers
    queue: Option<String>,
    /// The named workers for the tasks that were pushed with `trust`
    #[arg(long, value_name = "CLIENTS", value_delimiter = ',')]
    workers: Option<Vec<String>>,
    /// If none of the --workers has finished such a task, discard its outcome, and mark it as
    /// cancelled. `retry` then runs the task again
    #[arg(long, requires = "workers")]
    cancel_untrusted: bool,
}

/// Renews the tasks of this client in all spaces.
pub(crate) async fn tasks(
    client: &Client,
    options: &MigrateTasks,
    output: &Output,
) -> Result<Exit, Failure> {
    let resolve = |names| authors::resolve_all(client, names);
    let choices = format23::Choices {
        queue: options.queue.clone(),
        workers: options.workers.as_deref().map(resolve).transpose()?,
        cancels_untrusted: options.cancel_untrusted,
    };
    let (mut migrated, mut left) = (0, 0);
    for space in client.spaces().await? {
        let renewed = format23::migrate(&client.space(&space.name)?, &choices).await?;
        for why in &renewed.left {
            output.message(&format!("space {:?}: {why}", space.name));
        }
        migrated += renewed.tasks;
        left += renewed.left.len();
    }
    output.line(&if output.json {
        json!({ "migrated": migrated, "left": left }).to_string()
    } else {
        format!("{migrated} migrated, {left} left")
    })?;
    Ok(if left == 0 {
        Exit::Done
    } else {
        Exit::NotFound
    })
}
