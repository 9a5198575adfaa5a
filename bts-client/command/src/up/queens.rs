//! The demo's search on tuples, which counts the solutions of the seven queens puzzle.
//!
//! A tuple `("board", "24")` has one digit for the column of each placed queen. A worker claims a
//! board, and commits the boards with one more queen. The count is exact although workers are killed.

use std::time::Duration;

use bts_client::{Error, Field, Space, template};
use serde::Serialize;
use tokio::time::sleep;

pub(super) const SPACE: &str = "queens";
const QUEENS: u8 = 7;
/// The published number of solutions (OEIS A000170).
const SOLUTIONS: u64 = 40;
/// How long a worker holds each claim, so that people can see the claim in the console.
const CLAIM_TIME: Duration = Duration::from_millis(500);
const PROGRESS_EVERY: Duration = Duration::from_secs(1);

/// What the console shows of the searches.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Progress {
    queens: u8,
    known: u64,
    /// The boards of a whole search, and those that the current one has expanded.
    boards: u64,
    expanded: u64,
    /// The solutions of the current search so far.
    found: u64,
    /// The finished searches, and those whose count was not the known one.
    finished: u64,
    wrong: u64,
    last_count: Option<u64>,
}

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
pub(super) async fn repeat(space: &Space, show: impl Fn(Progress)) -> Result<!, Error> {
    let mut progress = Progress {
        queens: QUEENS,
        known: SOLUTIONS,
        boards: boards_from(""),
        ..Progress::default()
    };
    show(progress);
    // The search of an earlier demo may be unfinished.
    while space
        .page(template!["board", ?String], None, 1)
        .await?
        .items
        .len()
        == 1
    {
        space.break_claims(template!["board", ?String]).await?;
        space.remove_all(template!["board", ?String]).await?;
        sleep(CLAIM_TIME).await;
    }
    loop {
        start(space).await?;
        let count = tokio::select! {
            count = finish(space) => count?,
            Err(error) = follow(space, progress, &show) => return Err(error),
        };
        progress.finished += 1;
        progress.wrong += u64::from(count != SOLUTIONS);
        progress.last_count = Some(count);
        show(progress);
        space.key("queens/solutions").set(count).await?;
        space.counter("queens/searches").add(1).await?;
    }
}

/// Shows the progress of the current search, again and again.
async fn follow(
    space: &Space,
    mut progress: Progress,
    show: impl Fn(Progress),
) -> Result<!, Error> {
    loop {
        let pending = space
            .page(template!["board", ?String], None, usize::MAX)
            .await?;
        let left = pending
            .items
            .iter()
            .map(|listed| match listed.tuple.fields() {
                [_, Field::Text(board)] => boards_from(board),
                _ => 0,
            });
        progress.expanded = progress
            .boards
            .saturating_sub(left.fold(0, u64::saturating_add));
        progress.found = space.count(template!["solution", ?String]).await?;
        show(progress);
        sleep(PROGRESS_EVERY).await;
    }
}

/// Returns how many boards the workers must expand because of this one.
fn boards_from(board: &str) -> u64 {
    let children = children_of(board).into_iter();
    let boards = children.filter(|(kind, _)| *kind == "board");
    1 + boards.map(|(_, child)| boards_from(&child)).sum::<u64>()
}

async fn start(space: &Space) -> Result<(), Error> {
    space.remove_all(template!["solution", ?String]).await?;
    space.out(("board", "")).await.map(drop)
}

/// Waits until the workers have expanded all boards, and returns the number of solutions.
async fn finish(space: &Space) -> Result<u64, Error> {
    space.wait_none(template!["board", ?String]).await?;
    space.count(template!["solution", ?String]).await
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
    async fn each_search_counts_the_known_solutions() -> Result<(), Box<dyn std::error::Error>> {
        let cluster = bts_cluster::Cluster::start(1, &["searcher", "worker"])?;
        let searcher = cluster.client("searcher").await?;
        let worker = cluster.client("worker").await?;
        let (searched, expanded) = (
            searcher.space(SPACE)?.without_timeout(),
            worker.space(SPACE)?,
        );
        for _ in 0..2 {
            start(&searched).await?;
            tokio::select! {
                count = finish(&searched) => assert_eq!(count?, SOLUTIONS),
                Err(error) = expand(&expanded, Duration::ZERO) => return Err(error.into()),
            }
        }
        Ok(())
    }
}
