//! `lock`: a mutex with fencing tokens, for workers that do not trust the servers.
//!
//! Ten workers acquire the lock, each with a higher token. A resource refuses workers whose token is lower than one that it has
//! seen. So a worker that has lost the lock without noticing it can do no harm.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const WORKERS: u64 = 10;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (_cluster, space) = bts_examples::playground().await?;
    let highest_token = Arc::new(AtomicU64::new(0));
    let mut workers = tokio::task::JoinSet::new();
    for worker in 1..=WORKERS {
        let (mutex, resource) = (space.mutex("printer"), Arc::clone(&highest_token));
        workers.spawn(async move {
            let lock = mutex.lock().await?;
            let token = lock.token().expect("a mutex has a fencing token");
            match resource.fetch_max(token, Ordering::SeqCst) < token {
                true => println!("worker {worker} holds the lock, token {token}"),
                false => println!("the resource refuses worker {worker}: token {token} is stale"),
            }
            lock.release().await
        });
    }
    while let Some(done) = workers.join_next().await {
        done??;
    }
    Ok(())
}
