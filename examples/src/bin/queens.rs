//! Counts the solutions of the n-queens problem: the program of the tutorial "A search on tuples".

use std::{env, error::Error, time::Duration};

use bts_client::{Client, Config, Space, template};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// A board: the tag "board", its size, and the column of the queen in each of its first rows.
type Board = (String, usize, Vec<usize>);

#[tokio::main]
async fn main() -> Result<()> {
    let settings = env::var("BTS_CONFIG").or(Err("set BTS_CONFIG to a client's settings"))?;
    let client = Client::connect(Config::load(settings)?).await?;
    let space = client.space("default")?;

    let arguments: Vec<String> = env::args().skip(1).collect();
    let outcome = match arguments.as_slice() {
        [verb] if verb == "work" => work(&space).await,
        [verb, size] if verb == "start" => start(&space, size.parse()?).await,
        [verb, size] if verb == "sum" => sum(&space, size.parse()?).await,
        _ => Err("usage: queens work | queens start SIZE | queens sum SIZE".into()),
    };
    client.close().await;
    outcome
}

/// Writes the empty board, which is the root of the search.
async fn start(space: &Space, size: usize) -> Result<()> {
    space.out(("board", size, Vec::<usize>::new())).await?;
    Ok(())
}

/// Replaces each board by its successors, or by a solution, until the process ends.
async fn work(space: &Space) -> Result<()> {
    let boards = template!["board", ?u64, ?String].of::<Board>();
    let worker = space.worker(boards).expand_for(Duration::from_secs(1));
    let expand = |(_, size, queens): Board| {
        let is_last_row = queens.len() + 1 == size;
        let tag = if is_last_row { "solution" } else { "board" };
        let new = successors(size, &queens).map(|next| (tag, size, next));
        new.collect::<Vec<_>>()
    };
    worker.run_blocking(expand).await?;
    Ok(())
}

/// Waits for the end of the search, and prints the total.
async fn sum(space: &Space, size: usize) -> Result<()> {
    space.wait_none(template!["board", size, _]).await?;
    let solutions = space.count(template!["solution", size, _]).await?;
    println!("{solutions} solutions");
    Ok(())
}

/// Returns the boards with one more queen, which no other queen attacks.
fn successors(size: usize, queens: &[usize]) -> impl Iterator<Item = Vec<usize>> {
    let is_safe = move |column: &usize| {
        let mut above = queens.iter().rev().zip(1..);
        above.all(|(queen, distance)| ![0, distance].contains(&queen.abs_diff(*column)))
    };
    let with_queen = move |column| [queens, &[column]].concat();
    (0..size).filter(is_safe).map(with_queen)
}
