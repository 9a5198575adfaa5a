//! Counts the solutions of the n-queens problem: the program of the tutorial "A search on tuples".

use std::{env, error::Error, time::Duration};

use bts_client::{Client, Config, Space, template, to_tuple};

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

/// Replaces each board by its successors or by its number of solutions, until the process ends.
async fn work(space: &Space) -> Result<()> {
    let boards = template!["board", ?u64, ?String].of::<Board>();
    loop {
        let claim = space.claim(&boards).await?;
        let (_, size, queens) = claim.tuple().clone();
        let mut new = Vec::new();
        if queens.len() < size.min(2) {
            for next in successors(size, &queens) {
                new.push(to_tuple(&("board", size, next))?);
            }
        } else {
            tokio::time::sleep(Duration::from_millis(300)).await; // stands for a larger board
            new.push(to_tuple(&("solutions", size, solutions(size, &queens)))?);
        }
        match claim.commit(new).await {
            // If the claim is lost, another worker has the board.
            Ok(()) | Err(bts_client::Error::LeaseLost) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Waits for the end of the search, and prints the total.
async fn sum(space: &Space, size: usize) -> Result<()> {
    space.wait_none(template!["board", size, _]).await?;
    let counts = space.rd_all(template!["solutions", size, ?u64]).await?;
    let total: u64 = counts.iter().map(|(_, _, count)| count).sum();
    println!("{total} solutions, from {} boards", counts.len());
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

fn solutions(size: usize, queens: &[usize]) -> u64 {
    if queens.len() == size {
        return 1;
    }
    let boards = successors(size, queens);
    boards.map(|next| solutions(size, &next)).sum()
}
