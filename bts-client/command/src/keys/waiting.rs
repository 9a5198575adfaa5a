//! Tells the user who has the lock or the key for which a command waits.

use std::future::pending;
use std::time::Duration;

use bts_client::{Client, Error, Space};
use tokio::time::sleep;

use crate::authors::short_name;
use crate::output::Output;

const PATIENCE: Duration = Duration::from_secs(3);

#[derive(Clone, Copy)]
pub(super) enum Wanted<'a> {
    /// A lock, a semaphore or an election.
    Lock(&'a str),
    Key(&'a str),
}

/// Prints the holders once, unless the future is dropped first.
pub(super) async fn explain(
    wanted: Wanted<'_>,
    client: &Client,
    space: &Space,
    output: &Output,
) -> ! {
    loop {
        sleep(PATIENCE).await;
        if let Ok(Some(message)) = message(wanted, client, space).await {
            output.message(&message);
            pending::<()>().await;
        }
    }
}

async fn message(
    wanted: Wanted<'_>,
    client: &Client,
    space: &Space,
) -> Result<Option<String>, Error> {
    Ok(match wanted {
        Wanted::Lock(name) => {
            let locks = space.locks().await?;
            let held = locks.iter().filter(|lock| lock.name == name);
            let holders: Vec<_> = held.map(|lock| short_name(client, lock.holder)).collect();
            let holders = Some(holders.join(", ")).filter(|all| !all.is_empty());
            holders.map(|holders| format!("waiting for {name:?}, which is held by {holders}"))
        }
        Wanted::Key(name) => {
            let keys = space.keys(name).await?;
            let author = keys
                .iter()
                .find(|key| key.name == name)
                .and_then(|key| key.author);
            author.map(|author| {
                let author = short_name(client, author);
                format!(
                    "waiting until the key {name:?} has no value: {author} has set it or holds it"
                )
            })
        }
    })
}
