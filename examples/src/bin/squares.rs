//! Squares numbers on any number of hosts: the program of the tutorial "A worker in Rust".

use std::{env, error::Error, time::Duration};

use bts_client::tasks::Tasks;
use bts_client::{Client, Config};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[tokio::main]
async fn main() -> Result<()> {
    let settings = env::var("BTS_CONFIG").or(Err("set BTS_CONFIG to a client's settings"))?;
    let client = Client::connect(Config::load(settings)?).await?;
    let queue = client.space("default")?.tasks::<u64, u64>("squares");

    let arguments: Vec<String> = env::args().skip(1).collect();
    let outcome = match arguments.as_slice() {
        [verb, seconds] if verb == "work" => work(&queue, seconds.parse()?).await,
        [verb, numbers @ ..] if verb == "submit" => submit(&queue, numbers).await,
        _ => Err("usage: squares work SECONDS | squares submit NUMBER...".into()),
    };
    client.close().await;
    outcome
}

/// Runs two tasks at a time, until the process ends.
async fn work(queue: &Tasks<u64, u64>, seconds: u64) -> Result<()> {
    let square = move |number: u64, _attempt| async move {
        tokio::time::sleep(Duration::from_secs(seconds)).await; // stands for real work
        number.checked_mul(number).ok_or("the square is too large")
    };
    queue.worker().slots(2).run(square).await?;
    Ok(())
}

/// Adds a task for each number, and prints the results in the same order.
async fn submit(queue: &Tasks<u64, u64>, numbers: &[String]) -> Result<()> {
    let mut tasks = Vec::new();
    for number in numbers {
        tasks.push(queue.push(number.parse::<u64>()?).await?);
    }
    for (number, task) in numbers.iter().zip(tasks) {
        match task.wait().await {
            Ok(square) => println!("{number}: {square}"),
            Err(error) => println!("{number}: {error}"),
        }
    }
    Ok(())
}
