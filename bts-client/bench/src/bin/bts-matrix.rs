//! The Rust client of the matrix in `tests/compare`, which describes the features and their inputs:
//! `bts-matrix SPACE FEATURE`.
//!
//! The program prints an empty line when it is connected, and the number of handled items when the
//! feature has run. After each of the two, it waits for a line or the end of stdin.

use std::{env, fs, io};

use bts_client::tasks::{Attempt, Files, Push};
use bts_client::{Client, Config, Error, Field, Mode, Space, template};
use futures_util::{StreamExt, TryStreamExt, stream};

const CONCURRENT: usize = 64;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let [_, name, feature] = &env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: bts-matrix SPACE FEATURE".into());
    };
    let values = fs::read_to_string("values")?;
    let values: Vec<_> = values.lines().collect();
    let client = Client::connect(Config::load(Config::default_path())?).await?;
    let space = client.space(name)?;
    let count = if space.is_sealed().await? {
        let sealed = space.sealed(&space.load_sealing_key(client.public_key()).await?);
        pause("")?;
        on_tuples(&sealed, feature, &values).await?
    } else {
        pause("")?;
        on_plain(&space, feature, &values).await?
    };
    pause(&count.to_string())?;
    client.close().await;
    Ok(())
}

async fn on_plain(space: &Space, feature: &str, values: &[&str]) -> Result<usize, Error> {
    let (log, queue) = (space.log("log"), space.tasks::<String, String>("queue"));
    let key = |index| space.key(&format!("key{index}"));
    let texts = || -> Vec<String> { values.iter().map(|value| (*value).into()).collect() };
    let files = Files::default().returning("out");
    let serve = async |task: String, attempt: Attempt| {
        if let Some(directory) = attempt.directory() {
            fs::rename(directory.join("in"), directory.join("out")).expect("the task has files");
        }
        task
    };
    Ok(match feature {
        "key-set" => each(values, async |index| key(index).set(values[index]).await).await?,
        "key-get" => each(values, async |index| key(index).get::<Field>().await).await?,
        "key-list" => space.keys("").await?.len(),
        "log-append" => each(values, async |index| log.append(values[index]).await).await?,
        "log-extend" => usize::try_from(log.append("last").await?).unwrap_or(0),
        "log-read" => count(log.read_from::<Field>(0)).await?,
        "lock" => {
            let lock = async |index| space.mutex(&format!("lock{index}")).lock().await;
            each(values, async |index| lock(index).await?.release().await).await?
        }
        "task-push" => queue.push_all(texts()).await?.len(),
        "task-name" => {
            let id = |index| Push::default().id(format!("task{index}"));
            each(values, async |index| {
                queue
                    .push_with(String::from(values[index]), id(index))
                    .await
            })
            .await?
        }
        "task-wait" => {
            each(values, async |index| {
                queue.task(format!("task{index}")).wait().await
            })
            .await?
        }
        "task-results" => count(queue.results()).await?,
        "map" => count(queue.map(texts()).await?).await?,
        "serve" => queue.worker().run(serve).await.map(|_| 0)?,
        "task-work" | "files-work" => {
            let worker = queue.worker().slots(CONCURRENT).until_empty();
            worker.run(serve).await?;
            values.len()
        }
        "files-push" => {
            let (queue, push) = (queue.with_files(files.sending("in")), Push::default());
            queue
                .push_with(String::from("task"), push.id("files"))
                .await?;
            values.len()
        }
        "files-save" => {
            queue.with_files(files).task("files").wait().await?;
            fs::read_dir("out").map_or(0, Iterator::count)
        }
        _ => on_tuples(space, feature, values).await?,
    })
}

async fn on_tuples<M: Mode>(
    space: &Space<M>,
    feature: &str,
    values: &[&str],
) -> Result<usize, Error> {
    let tuple = |index| ("item", index, values[index]);
    let (all, one) = (
        || template!["item", _, _],
        |index: usize| template!["item", index as u64, _],
    );
    Ok(match feature {
        "idle" => space.rdp(all()).await.map(|_| 1)?,
        "out" => each(values, async |index| space.out(tuple(index)).await).await?,
        "out-all" => space.out_all((0..values.len()).map(tuple)).await?.len(),
        "rd" => each(values, async |index| space.rd(one(index)).await).await?,
        "take-all" => space.take_up_to(values.len(), all()).await?.len(),
        "remove-all" => usize::try_from(space.remove_all(all()).await?.removed).unwrap_or(0),
        "list" | "list-large" => space.rd_all(all()).await?.len(),
        "claim" => {
            let commit = async |_| space.claim(all()).await?.commit([("done",)]).await;
            each(values, commit).await?
        }
        "work" => {
            let worker = space.worker(all()).slots(CONCURRENT).until_empty();
            worker.run(async |_| vec![("done",)]).await?;
            values.len()
        }
        "large-out" => space.out_file(("item", 0), "values").await.map(|_| 1)?,
        "large-rd" => space.rd(all()).await.map(|_| 1)?,
        _ => 0,
    })
}

/// Calls a function concurrently for the index of each value.
async fn each<T>(
    values: &[&str],
    call: impl AsyncFn(usize) -> Result<T, Error>,
) -> Result<usize, Error> {
    let calls = stream::iter(0..values.len()).map(|index| call(index));
    count(calls.buffer_unordered(CONCURRENT)).await
}

async fn count<T>(items: impl stream::Stream<Item = Result<T, Error>>) -> Result<usize, Error> {
    items.try_fold(0, async |count, _| Ok(count + 1)).await
}

fn pause(line: &str) -> io::Result<()> {
    println!("{line}");
    io::stdin().read_line(&mut String::new()).map(drop)
}
