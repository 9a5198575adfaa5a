//! Large values, and many tuples at once, beside a lying replica.

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bts_client::{Access, Client, Event, Field, Query, Space, WatchOptions, template};
use bts_tests::faulty::Behavior;
use bts_tests::kit::short_or_long;
use bts_tests::process::{Cluster, Deployment, until};
use rand::Rng;

use crate::NODE;

/// How long a file outlasts its tuple, and how long the machine may stall during an upload.
const FILE_TTL: Duration = Duration::from_secs(15);

pub(crate) type Outcome = Result<(), Box<dyn std::error::Error>>;

/// Starts four replicas, one of which misbehaves, and connects three clients.
pub(crate) async fn with_faulty_replica(behavior: Behavior) -> (Cluster, [Client; 3]) {
    let cluster = Cluster::start(NODE, Deployment::new(4, 1, 4), &[(1, behavior)]).await;
    let clients = [
        cluster.client(1).await,
        cluster.client(2).await,
        cluster.client(3).await,
    ];
    (cluster, clients)
}

pub(crate) fn random(size: usize) -> Vec<u8> {
    let mut bytes = vec![0; size];
    rand::rng().fill_bytes(&mut bytes);
    bytes
}

fn files(client: &Client) -> Space {
    client
        .space("files")
        .expect("a name")
        .with_lease_ttl(FILE_TTL)
}

async fn until_anchors(client: &Client, count: u64) {
    let anchors = client.space("files#files").expect("a name");
    let has_them = async || {
        let found = anchors
            .count(template![_, _, _, _])
            .await
            .expect("a quorum");
        (found == count).then_some(())
    };
    until("the anchors are as expected", has_them).await;
}

#[tokio::test]
async fn large_value_of_many_mb_arrives_intact_beside_a_liar() -> Outcome {
    let (mut cluster, [writer, reader, _]) = with_faulty_replica(Behavior::Altered).await;
    let value = Field::Bytes(random(short_or_long(10_000_000, 100_000_000)));
    writer.space("files")?.out(("image", &value)).await?;
    let (_, taken) = reader.space("files")?.take(template!["image", _]).await?;
    assert!(taken == value && cluster.node(1).is_alive());
    Ok(())
}

#[tokio::test]
async fn large_file_stays_exactly_as_long_as_its_tuple() -> Outcome {
    let (_cluster, [writer, reader, _]) = with_faulty_replica(Behavior::Liar).await;
    let (text, bytes) = ("\u{e9}".repeat(50_000), random(200_000));
    let mut events = files(&reader).watch(template!["file", _, _]).await?;
    files(&writer).out(("file", &text, &bytes)).await?;
    let event = events.next().await.transpose()?;
    assert_matches!(event, Some(Event::Written((_, Field::Text(seen), _))) if seen == text);
    tokio::time::sleep(FILE_TTL + Duration::from_secs(2)).await;
    let query = template!["file", ?String, ?Vec<u8>];
    assert!(files(&reader).rd_all(&query).await? == [("file".into(), text, bytes.clone())]);
    let shorten =
        |(name, _, bytes): (String, String, Vec<u8>)| (name, "short", bytes[..70_000].to_vec());
    files(&reader).swap(&query, shorten).await?;
    files(&reader).swap(&query, shorten).await?;
    until_anchors(&reader, 1).await;
    assert!(files(&writer).take(&query).await?.2 == bytes[..70_000]);
    // Another client cannot keep a file by keeping its entry.
    files(&writer).out(("file", "", &bytes)).await?;
    files(&reader).raw().swap(&query, |same| same).await?;
    until_anchors(&reader, 0).await;
    Ok(())
}

#[tokio::test]
async fn large_tasks_and_results_arrive_and_leave_no_files() -> Outcome {
    let (_cluster, [master, worker, _]) = with_faulty_replica(Behavior::Liar).await;
    let queue = files(&master).tasks::<Vec<u8>, Vec<u8>>("doubles");
    let tasks = [10, 40_000, 60_000, 500_000].map(random);
    let handles = queue.push_all(tasks.clone()).await?;
    let working = files(&worker).tasks::<Vec<u8>, Vec<u8>>("doubles");
    let working = working.worker().slots(2).until_empty();
    assert_eq!(working.run(async |task, _| task.repeat(2)).await?.failed, 0);
    for (task, handle) in tasks.iter().zip(handles) {
        assert!(handle.wait().await? == task.repeat(2));
        assert!(handle.remove().await?);
    }
    until_anchors(&master, 0).await;
    Ok(())
}

#[tokio::test]
async fn large_value_returns_if_its_consumer_fails_and_the_caller_stops_waiting() -> Outcome {
    let (_cluster, [writer, taker, _]) = with_faulty_replica(Behavior::Liar).await;
    let (value, query) = (random(500_000), template!["file", ?Vec<u8>]);
    files(&writer).out(("file", &value)).await?;
    let (space, (fail, failed)) = (files(&taker), tokio::sync::oneshot::channel());
    tokio::select! {
        biased;
        _ = failed => {}
        _ = space.take_and_consume(&query, true, |_| Err::<(), _>(fail.send(()))) => {}
    }
    taker.close().await;
    assert!(files(&writer).rdp(&query).await? == Some(("file".into(), value)));
    Ok(())
}

#[tokio::test]
async fn large_value_survives_a_closing_taker() -> Outcome {
    let (_cluster, [writer, taker, _]) = with_faulty_replica(Behavior::Liar).await;
    let (value, query) = (random(70_000), template!["file", ?Vec<u8>]);
    files(&writer)
        .out_all((0..40).map(|_| ("file", &value)))
        .await?;
    assert!(
        files(&writer)
            .with_size_limit(1_000_000)
            .rd_all(&query)
            .await
            .is_err()
    );
    let taken = WatchOptions::default().taken(true);
    let (mut events, space) = (
        files(&writer)
            .raw()
            .watch_with(query.clone(), taken)
            .await?,
        files(&taker),
    );
    let kept = tokio::select! {
        all = space.take_up_to(40, &query) => all?.len(),
        _ = events.next() => 0,
    };
    taker.close().await;
    assert_eq!(kept + files(&writer).rd_all(&query).await?.len(), 40);
    Ok(())
}

#[tokio::test]
async fn large_value_is_put_back_although_its_upload_stalls() -> Outcome {
    let (_cluster, [writer, taker, _]) = with_faulty_replica(Behavior::Liar).await;
    let query = template!["file", ?Vec<u8>];
    writer.space("files")?.out(("file", random(70_000))).await?;
    let must_stall = Arc::new(AtomicBool::new(false));
    let stalls = Arc::clone(&must_stall);
    // This blocks the thread that renews the lease of the upload.
    let space = files(&taker)
        .with_lease_ttl(Duration::from_secs(8))
        .with_progress(move |_, _| {
            if stalls.swap(false, Ordering::Relaxed) {
                std::thread::sleep(Duration::from_secs(9));
            }
        });
    let taken = space.take_stream(&query, 1, true).await?.expect("it waits");
    must_stall.store(true, Ordering::Relaxed);
    taken.put_back().await?;
    assert_eq!(files(&writer).rd_all(&query).await?.len(), 1);
    Ok(())
}

#[tokio::test]
async fn large_value_resists_a_malicious_client() -> Outcome {
    let (_cluster, [writer, reader, evil]) = with_faulty_replica(Behavior::Liar).await;
    let (value, query) = (random(100_000), template!["file", ?Vec<u8>]);
    let readers = Access {
        read: Some(vec![reader.public_key()]),
        take: None,
    };
    files(&writer)
        .with_access(readers)
        .out(("file", &value))
        .await?;
    let anchor = template![_, _, _, _];
    assert_eq!(evil.space("files#files")?.count(&anchor).await?, 0);
    assert!(reader.space("files#files")?.inp(&anchor).await?.is_none());
    assert!(files(&reader).rd(&query).await?.1 == value);

    let too_large = files(&reader).with_size_limit(99_999).inp(&query).await?;
    assert_eq!(too_large, None);
    assert_eq!(files(&reader).with_size_limit(1).purge(&query).await?, 0);
    let (_, reference) = files(&reader).raw().rd(&query).await?;
    files(&evil).raw().out(("copy", &reference)).await?;
    files(&evil).out(("copy", b"readable")).await?;
    for _ in 0..10 {
        assert_eq!(
            files(&evil).rd(template!["copy", ?Vec<u8>]).await?.1,
            b"readable"
        );
    }
    files(&evil)
        .take(template!["copy", b"readable".to_vec()])
        .await?;
    let stolen = files(&evil).inp(template!["copy", _]).await?;
    assert_eq!(stolen, None);
    assert_eq!(
        files(&reader).rdp(template!["copy", _]).await?,
        None,
        "the value is not that of its author"
    );
    assert_eq!(files(&evil).purge(template!["copy", _]).await?, 1);

    files(&writer).out(("like a reference", &reference)).await?;
    assert_eq!(
        files(&reader)
            .take(template!["like a reference", ?Vec<u8>])
            .await?
            .1,
        reference
    );
    Ok(())
}

#[tokio::test]
async fn many_tuples_are_listed_counted_and_taken_once_with_their_authors() -> Outcome {
    let (_cluster, [writer, one, other]) = with_faulty_replica(Behavior::Liar).await;
    let query = || template!["job", ?u64];
    let ids = files(&writer)
        .out_all((0..700).map(|number| ("job", number)))
        .await?;
    assert!(ids.len() == 700 && ids.is_sorted());
    files(&one).swap(template!["job", 7], |job| job).await?;
    let (mut all, mut listed) = (
        files(&other).rd_all_stream(query().with_author()),
        Vec::new(),
    );
    while let Some(job) = all.next().await.transpose()? {
        let author = if job.value.1 == 7 { &one } else { &writer };
        assert_eq!(job.author, Some(author.public_key()));
        listed.push(job.value.1);
    }
    listed.sort_unstable();
    assert_eq!(listed, (0..700).collect::<Vec<_>>());
    let spaces = [files(&one), files(&other)];
    let (some, more) = tokio::try_join!(
        spaces[0].take_up_to(60, query()),
        spaces[1].take_up_to(40, query())
    )?;
    assert_eq!(some.iter().chain(&more).collect::<BTreeSet<_>>().len(), 100);
    assert_eq!(files(&one).count(query()).await?, 600);
    files(&one).out(("last",)).await?;
    assert_eq!(
        files(&one)
            .take_up_to(usize::MAX, template!["last"])
            .await?
            .len(),
        1
    );
    Ok(())
}
