//! Keeps `bts` from exiting with the only copy of a tuple.

use std::time::Duration;

use bts_client::{Client, Safekeeper};
use tokio::time::sleep;

use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::process::signals::Signals;

/// A take or a put-back that ends within this time leaves no file.
const PATIENCE: Duration = Duration::from_millis(500);

/// Runs a command, and closes its client. Meanwhile saves each taken tuple that is neither delivered
/// nor put back.
pub(crate) async fn run(
    client: &Client,
    command: impl Future<Output = Result<Exit, Failure>>,
    timeout: Option<Duration>,
    output: &Output,
) -> Result<Exit, Failure> {
    let mut keeper = client.safekeeper();
    let done = tokio::select! {
        done = command => done,
        never = keep_saving(&mut keeper, output) => never,
    };
    // Once the tuples are saved, the user need not wait until they are back.
    let given_up = async {
        let mut signals = Signals::listen();
        while !keeper.holds_any() {
            sleep(PATIENCE).await;
            save(&mut keeper, PATIENCE, output);
        }
        tokio::select! {
            () = signals.next() => {}
            () = sleep(timeout.unwrap_or(Duration::MAX)) => {}
            never = keep_saving(&mut keeper, output) => never,
        }
    };
    tokio::select! {
        () = client.close() => {}
        () = given_up => {}
    }
    save(&mut keeper, Duration::ZERO, output);
    done.map(|exit| {
        if keeper.holds_any() {
            Exit::Failed
        } else {
            exit
        }
    })
}

async fn keep_saving(keeper: &mut Safekeeper, output: &Output) -> ! {
    loop {
        sleep(PATIENCE).await;
        save(keeper, PATIENCE, output);
    }
}

fn save(keeper: &mut Safekeeper, age: Duration, output: &Output) {
    for message in keeper.save(age) {
        output.message(&message);
    }
}
