//! A task farm. Without arguments, `factors` runs a worker. `factors 91 97` adds two tasks and prints their results.

use bts_client::{Client, Config};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct Task {
    number: u64,
}

#[derive(Serialize, Deserialize)]
struct Factors {
    primes: Vec<u64>,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let settings = std::env::var("BTS_CONFIG").or(Err("set BTS_CONFIG to a client's settings"))?;
    let client = Client::connect(Config::load(settings)?).await?;
    let queue = client.space("farm")?.tasks::<Task, Factors>("factors");

    let arguments = std::env::args().skip(1);
    let numbers: Vec<u64> = arguments
        .map(|text| text.parse())
        .collect::<Result<_, _>>()?;
    if numbers.is_empty() {
        // Four tasks at a time, until Ctrl-C. A task that fails or panics gets up to three attempts.
        queue.work(4, |task| async move { factors(task) }).await?;
    } else {
        let tasks = numbers.into_iter().map(|number| Task { number });
        let mut missing = queue.push_all(tasks).await?;
        let mut results = queue.results();
        // All readers share the results of a queue, so this also prints those that earlier runs left.
        while !missing.is_empty() {
            let Some(finished) = results.next().await.transpose()? else {
                break;
            };
            missing.retain(|id| *id != finished.id);
            println!("{}: {:?}", finished.task.number, finished.result?.primes);
        }
        // Confirms the last result. Without this it is delivered again, as after a crash.
        results.finish().await?;
    }
    client.close().await;
    Ok(())
}

fn factors(task: Task) -> Factors {
    let (mut rest, mut primes) = (task.number, Vec::new());
    let mut divisor = 2;
    while divisor * divisor <= rest {
        if rest % divisor == 0 {
            primes.push(divisor);
            rest /= divisor;
        } else {
            divisor += 1;
        }
    }
    primes.push(rest);
    Factors { primes }
}
