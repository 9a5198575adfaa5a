//! A task farm. Without arguments, `factors` runs a worker. `factors 91 97` adds two tasks and
//! prints their results.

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
    let queue = client.space("default")?.tasks::<Task, Factors>("factors");

    let numbers = std::env::args().skip(1).map(|text| text.parse());
    let numbers: Vec<u64> = numbers.collect::<Result<_, _>>()?;
    if numbers.is_empty() {
        let worker = queue.worker();
        let stopper = worker.stopper();
        // The first Ctrl-C lets running tasks finish. The second one returns them to the queue.
        tokio::spawn(async move {
            while tokio::signal::ctrl_c().await.is_ok() {
                stopper.stop();
            }
        });
        // One task per processor at a time. A task that fails or panics gets up to three attempts.
        worker.run_blocking(|task, _attempt| factors(task)).await?;
    } else {
        let tasks = numbers.iter().map(|&number| Task { number });
        for (number, task) in numbers.iter().zip(queue.push_all(tasks).await?) {
            println!("{number}: {:?}", task.wait().await?.primes);
        }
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
