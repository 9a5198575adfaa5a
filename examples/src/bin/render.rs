//! `render`: a task farm. Workers compute the tiles of a picture, and the terminal shows each tile when it is done.
//!
//! Meanwhile one of the four replicas lies, one worker is killed, and one worker stops responding. The picture in `render.png` is
//! still correct. To build a task farm of your own, copy `factors.rs` instead.

use std::io::{IsTerminal, stdout};
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use bts_client::tasks::Tasks;
use bts_client::{Client, Config};
use bts_examples::cluster::{CLIENT, Cluster};
use bts_examples::picture::{Picture, Tile};
use bts_examples::workers::{Worker, settings_of_worker};
use bts_examples::{Result, Target};
use clap::Parser;

const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(2);

fn main() -> ExitCode {
    match settings_of_worker() {
        Some(settings) => bts_examples::run(worker(&settings)),
        None => bts_examples::run(render(Target::parse())),
    }
}

/// The tasks are tiles, and their results are pixels.
fn tiles(client: &Client) -> Result<Tasks<Tile, Vec<u8>>> {
    Ok(client
        .space("render")?
        .tasks("tiles")
        .heartbeat_timeout(HEARTBEAT_TIMEOUT))
}

/// Computes tiles, one at a time, until there are no more.
async fn worker(settings: &Path) -> Result {
    let client = Client::connect(Config::load(settings)?).await?;
    tiles(&client)?
        .work(1, |tile| async move { tile.render() })
        .await?;
    client.close().await;
    Ok(())
}

/// Adds the tasks, and puts the results together.
async fn render(target: Target) -> Result {
    let processors = std::thread::available_parallelism()?.get();
    let lab = target.open(|| Cluster::start_with_faulty(4, 1, &[CLIENT]))?;
    let client = lab.client().await?;
    let tiles = tiles(&client)?;
    tiles.clear().await?; // An earlier run on your own cluster has closed the queue.
    let start = |_| Worker::start(&lab.settings);
    let mut workers = (0..processors + 2) // Two will fail.
        .map(start)
        .collect::<Result<Vec<_>>>()?;

    let began = Instant::now();
    let count = tiles.push_all(Tile::all()).await?.len();
    tiles.close().await?;

    let (mut picture, mut done) = (Picture::default(), 0);
    let mut results = tiles.results();
    while let Some(finished) = results.next().await {
        let finished = finished?;
        picture.add(finished.task, &finished.result?);
        if stdout().is_terminal() {
            picture.show()?;
        }
        done += 1;
        if done == count / 8 {
            workers[0].kill().await?;
        } else if done == count / 4 {
            workers[1].suspend().await?;
        }
    }
    let took = began.elapsed().as_secs_f64();
    picture.save(Path::new("render.png"))?;
    client.close().await;

    println!(
        "{done} tiles in {took:.1} s by {} workers; one was killed, one stopped responding",
        workers.len()
    );
    println!(
        "one process alone needs about {:.1} s",
        alone().as_secs_f64()
    );
    println!("the picture is in render.png");
    Ok(())
}

/// Estimates how long this process needs for all tiles, by rendering every fifth tile.
fn alone() -> Duration {
    let (began, mut rendered) = (Instant::now(), 0);
    for tile in Tile::all().step_by(5) {
        std::hint::black_box(tile.render());
        rendered += 1;
    }
    began
        .elapsed()
        .mul_f64(Tile::all().count() as f64 / f64::from(rendered))
}
