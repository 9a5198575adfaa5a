//! Backups during which the cluster changes or restarts.

use std::fs;
use std::future::poll_fn;
use std::path::Path;
use std::pin::pin;
use std::task::Poll;

use bts_client::admin::Operator;
use bts_client::backup::{self, Backup, IfLost};
use bts_client::{PublicKey, template};
use bts_tests::process::{Cluster, Deployment, TIMEOUT};

use crate::NODE;
use crate::large::{Outcome, random};

const TUPLES: u64 = 40;

/// Runs `disturb` when a backup has begun to fetch its snapshots. Returns by how many generations
/// the cluster has advanced.
async fn back_up_during(
    disturb: impl AsyncFnOnce(&mut Cluster, &mut Operator) -> Outcome,
) -> Result<u64, Box<dyn std::error::Error>> {
    let mut cluster =
        Cluster::start(NODE, Deployment::with_operators(4, 1, 1, 1).durable(), &[]).await;
    let space = cluster.space(0, "data").await;
    space
        .out_all((0..TUPLES).map(|_| (random(20_000),)))
        .await?;
    space.out(("file", random(200_000))).await?;
    let config = cluster.deployment().config(0).with_timeout(Some(TIMEOUT));
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("saved.bts");
    let mut operator = Operator::connect(&config).await?;
    {
        let mut saving = pin!(backup::save(&mut operator, &path, IfLost::Fail));
        let until_fetching = poll_fn(|context| {
            assert!(
                saving.as_mut().poll(context).is_pending(),
                "the backup has ended early"
            );
            if has_fetched(directory.path()) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        until_fetching.await;
        disturb(&mut cluster, &mut Operator::connect(&config).await?).await?;
        saving.await?;
    }
    let census = Backup::open(&path)?.verify()?["data"];
    assert_eq!((census.tuples, census.files), (TUPLES + 1, 1));
    assert_eq!(
        fs::read_dir(directory.path())?.count(),
        1,
        "temporary files are left"
    );
    let newest = Operator::connect(&config).await?;
    Ok(newest.cluster().configuration().generation().number)
}

/// The scratch directory has the unfinished backup from the start. Each further file is one of a
/// snapshot.
fn has_fetched(directory: &Path) -> bool {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut scratch = entries.flat_map(|entry| fs::read_dir(entry.path()));
    scratch.any(|files| files.count() > 1)
}

#[tokio::test]
async fn backup_continues_after_a_light_change() -> Outcome {
    let add_client = async |cluster: &mut Cluster, operator: &mut Operator| {
        cluster.deployment().add_client(1);
        let mut change = operator.cluster().unchanged();
        change
            .policy
            .clients
            .insert(PublicKey(cluster.deployment().client(1).identity().key));
        Ok(operator.approve(change).await.map(drop)?)
    };
    assert_eq!(back_up_during(add_client).await?, 2);
    Ok(())
}

/// The stop of a full change deletes the snapshots, as that of a checkpoint does.
#[tokio::test]
async fn backup_begins_again_after_a_full_change() -> Outcome {
    let replace_tuples = async |cluster: &mut Cluster, operator: &mut Operator| {
        let space = cluster.space(0, "data").await;
        for _ in 0..TUPLES {
            space.inp(template![?Vec<u8>]).await?;
        }
        space
            .out_all((0..TUPLES).map(|_| (random(20_000),)))
            .await?;
        Ok(operator.repair(&["replica-0"]).await.map(drop)?)
    };
    assert_eq!(back_up_during(replace_tuples).await?, 3);
    Ok(())
}

#[tokio::test]
async fn backup_survives_the_restart_of_all_replicas() -> Outcome {
    let restart = async |cluster: &mut Cluster, _: &mut Operator| {
        (0..4).for_each(|replica| cluster.restart(replica));
        Ok(())
    };
    back_up_during(restart).await.map(drop)
}

#[tokio::test]
async fn backups_and_repairs_may_be_dropped_at_any_time() -> Outcome {
    let cluster = Cluster::start(NODE, Deployment::with_operators(4, 1, 1, 1).durable(), &[]).await;
    let space = cluster.space(0, "data").await;
    space.out(("file", random(200_000))).await?;
    let config = cluster.deployment().config(0).with_timeout(Some(TIMEOUT));
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("saved.bts");
    let mut operator = Operator::connect(&config).await?;
    for polls in [1, 2, 4, 8, 16, 32] {
        let saving = backup::save(&mut operator, &path, IfLost::Fail);
        if drop_after(polls, saving).await.transpose()?.is_some() {
            fs::remove_file(&path)?;
        }
        assert_eq!(fs::read_dir(&directory)?.count(), 0, "it leaves no file");
    }

    let before = operator.cluster().configuration().number();
    for polls in [1, 3] {
        drop_after(polls, operator.repair(&["replica-0"])).await;
    }
    backup::save(&mut operator, &path, IfLost::Fail).await?;
    let repairs = operator.cluster().configuration().number() - before;
    assert!(repairs <= 2, "each call takes effect at most once");
    assert_eq!(space.count(template!["file", _]).await?, 1);
    Ok(())
}

/// Returns the output of a future, if it needs at most this many polls.
async fn drop_after<T>(mut polls: u32, future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    poll_fn(|context| {
        polls -= 1;
        match future.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending if polls == 0 => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    })
    .await
}
