//! The demo's search on tuples, which counts the solutions of the six queens puzzle.
//!
//! A tuple `("board", "24")` has one digit for the column of each placed queen. A worker claims a
//! board, and commits the boards with one more queen. The count is exact although workers are killed.

use std::time::Duration;

use bts_client::{Error, Space, template};
use tokio::time::sleep;

pub(super) const SPACE: &str = "queens";
const QUEENS: u8 = 6;
/// How long a worker holds each claim, so that people can see the claim in the console.
const CLAIM_TIME: Duration = Duration::from_millis(700);

/// Expands boards until an error occurs.
pub(super) async fn work(space: &Space) -> Result<!, Error> {
    expand(space, CLAIM_TIME).await
}

async fn expand(space: &Space, claim_time: Duration) -> Result<!, Error> {
    let expand = move |(_, board): (String, String)| async move {
        sleep(claim_time).await;
        children_of(&board)
    };
    // The demo kills workers at any time, which must not make a board a dead letter.
    let worker = space.worker(template!["board", ?String]).attempts(u32::MAX);
    worker.slots(1).run(expand).await?;
    unreachable!("nobody stops the worker")
}

/// Starts one search after the other, and stores the number of solutions in a key.
pub(super) async fn repeat(space: &Space) -> Result<!, Error> {
    // The search of an earlier demo may be unfinished.
    space.wait_none(template!["board", ?String]).await?;
    loop {
        let count = search(space).await?;
        space.key("queens/solutions").set(count).await?;
        space.counter("queens/searches").add(1).await?;
    }
}

/// Lets the workers run one search, and returns the number of solutions.
async fn search(space: &Space) -> Result<u64, Error> {
    let solutions = template!["solution", ?String];
    space.remove_all(&solutions).await?;
    space.out(("board", "")).await?;
    space.wait_none(template!["board", ?String]).await?;
    space.count(&solutions).await
}

/// Returns the tuples of the boards that have one more queen, in the next row.
fn children_of(board: &str) -> Vec<(&'static str, String)> {
    let is_safe = |column: &u8| {
        let mut placed = board.bytes().rev().zip(1_usize..);
        placed.all(|(other, rows)| other != *column && usize::from(other.abs_diff(*column)) != rows)
    };
    let is_last = board.len() + 1 >= usize::from(QUEENS);
    let kind = if is_last { "solution" } else { "board" };
    let columns = (b'1'..b'1' + QUEENS).filter(is_safe);
    let child = |column| (kind, format!("{board}{}", char::from(column)));
    columns.map(child).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The worker has another client key, so the solutions are not the searcher's own tuples.
    #[tokio::test]
    async fn each_search_counts_four_solutions() -> Result<(), Box<dyn std::error::Error>> {
        let cluster = bts_cluster::Cluster::start(1, &["searcher", "worker"])?;
        let searcher = cluster.client("searcher").await?;
        let worker = cluster.client("worker").await?;
        let (searched, expanded) = (
            searcher.space(SPACE)?.without_timeout(),
            worker.space(SPACE)?,
        );
        for _ in 0..2 {
            tokio::select! {
                count = search(&searched) => assert_eq!(count?, 4),
                Err(error) = expand(&expanded, Duration::ZERO) => return Err(error.into()),
            }
        }
        Ok(())
    }
}
