//! Claims, commits and `wait_none` on four real replicas.

use std::assert_matches;
use std::time::Duration;

use bts_client::{
    Access, COMMIT_TUPLES_MAX, Error, Event, Query, Space, WatchOptions, template, to_tuple,
};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::setup::{CLUSTER, open};

type Outcome = Result<(), Error>;

/// No claim of these tests expires, however busy the machine is.
const LONG_TTL: Duration = Duration::from_secs(600);

async fn space_of(client: &str, name: &str) -> (bts_client::Client, Space) {
    let (client, space) = open(&CLUSTER, client, name).await;
    (client, space.with_lease_ttl(LONG_TTL))
}

#[tokio::test]
async fn claimed_tuple_is_hidden_until_it_returns() -> Outcome {
    let (alice, of_alice) = space_of("alice", "claim-hidden").await;
    let (bob, of_bob) = space_of("bob", "claim-hidden").await;
    let job = template!["job", ?u64];
    let both = Some(vec![alice.public_key(), bob.public_key()]);
    let access = Access {
        read: both.clone(),
        take: both,
    };
    of_alice.with_access(access).out(("job", 1)).await?;
    let options = WatchOptions::default().taken(true);
    let mut events = of_alice.watch_with(job.clone(), options).await?;

    let claim = of_bob.claim((&job).with_author()).await?;
    assert_eq!(claim.tuple().author, Some(alice.public_key()));
    assert_eq!(claim.deliveries(), 1);
    assert_eq!(of_alice.rdp(&job).await?, None);
    assert_eq!(of_alice.inp(&job).await?, None);
    assert_eq!(of_alice.count(&job).await?, 0);
    let impatient = of_alice.with_timeout(Duration::from_secs(1));
    assert!(impatient.wait_none(&job).await.is_err());
    assert_matches!(events.next().await, Some(Ok(Event::Taken(_))));

    drop(claim);
    assert_matches!(events.next().await, Some(Ok(Event::Written(_))));
    assert_eq!(of_bob.purge_own().await?, 0, "the tuple belongs to alice");
    let again = of_alice.claim((&job).with_author()).await?;
    assert_eq!((again.tuple().author, again.deliveries()), (None, 2));
    again.remove().await?;
    of_bob.wait_none(&job).await
}

#[tokio::test]
async fn closing_the_client_returns_its_claims() -> Outcome {
    let (alice, of_alice) = space_of("alice", "claim-close").await;
    let (_bob, of_bob) = space_of("bob", "claim-close").await;
    of_alice.out(("job",)).await?;
    let claim = of_alice.claim(template!["job"]).await?;
    alice.close().await;
    claim.lost().await;
    assert_matches!(claim.remove().await, Err(Error::LeaseLost));
    of_bob.rd(template!["job"]).await.map(drop)
}

#[tokio::test]
async fn commit_writes_each_tuple_once() -> Outcome {
    let (alice, space) = space_of("alice", "claim-commit").await;
    space.out(("root",)).await?;
    let claim = space.claim(template!["root"]).await?;
    let leaves = |count| (0..count).map(|number| ("leaf", number));
    let too_many = claim.commit(leaves(COMMIT_TUPLES_MAX + 1)).await;
    assert_matches!(too_many, Err(Error::Invalid { .. }));

    let mut tuples = vec![to_tuple(&("other", "shape", true))?];
    for leaf in leaves(COMMIT_TUPLES_MAX - 1) {
        tuples.push(to_tuple(&leaf)?);
    }
    claim.commit(tuples).await?;
    let repeated = claim.commit([("leaf", 0)]).await;
    assert_matches!(repeated, Err(Error::Invalid { .. }));
    claim.release().await?;
    assert_eq!(space.count(template!["leaf", _]).await?, 255);
    let other = space.rdp(template!["other", _, _].with_author()).await?;
    assert_eq!(
        other.and_then(|other| other.author),
        Some(alice.public_key())
    );
    space.wait_none(template!["root"]).await
}

#[tokio::test]
async fn commit_applies_lists_and_ttl_of_handle() -> Outcome {
    let (_alice, of_alice) = space_of("alice", "claim-lists").await;
    let (_bob, of_bob) = space_of("bob", "claim-lists").await;
    let private = Access {
        read: Some(Vec::new()),
        take: None,
    };
    let private = of_alice.with_access(private);
    of_bob.out(("request",)).await?;
    private.claim(template!["request"]).await?.release().await?;

    // Bob might have to finish a commit of several tuples, but could not read them.
    let claim = private.claim(template!["request"]).await?;
    let several = claim.commit([("reply", 1), ("reply", 2)]).await;
    assert_matches!(several, Err(Error::Invalid { .. }));
    claim.commit([("reply", 1)]).await?;
    assert_eq!(of_bob.rdp(template!["reply", _]).await?, None);

    let expiring = private.with_ttl(Duration::from_secs(1));
    let claim = expiring.claim(template!["reply", 1]).await?;
    claim.commit([("short", 1), ("short", 2)]).await?;
    assert_eq!(of_bob.rdp(template!["short", _]).await?, None);
    of_alice.wait_none(template!["short", _]).await
}

#[tokio::test]
async fn large_tuples_are_claimed_and_committed() -> Outcome {
    let (_alice, of_alice) = space_of("alice", "claim-large").await;
    let (_bob, of_bob) = space_of("bob", "claim-large").await;
    let large = |byte| vec![byte; 100_000];
    of_alice.out(("scan", large(1))).await?;
    let scan = template!["scan", ?Vec<u8>];
    of_bob.claim(&scan).await?.release().await?;
    let claim = of_alice.claim(&scan).await?;
    assert_eq!(claim.tuple().1, large(1));
    claim
        .commit([("half", large(2)), ("half", large(3))])
        .await?;
    let mut halves = of_bob.rd_all(template!["half", ?Vec<u8>]).await?;
    halves.sort();
    assert_eq!(
        halves,
        [("half".into(), large(2)), ("half".into(), large(3))]
    );
    let raw = of_bob.raw().claim(template!["half", _]).await;
    assert_matches!(raw, Err(Error::Invalid { .. }));
    Ok(())
}

/// Bob has learned the reference of a file that only Alice may read.
#[tokio::test]
async fn taker_passes_on_no_file_of_another_signer() -> Outcome {
    let (_alice, of_alice) = space_of("alice", "claim-foreign").await;
    let (_bob, of_bob) = space_of("bob", "claim-foreign").await;
    let private = of_alice.with_access(Access {
        read: Some(Vec::new()),
        take: None,
    });
    private.out(("secret", vec![7u8; 100_000])).await?;
    let (_, reference) = of_alice.raw().rd(template!["secret", _]).await?;
    of_alice.out(("job", "public")).await?;
    let jobs = template!["job", _];
    of_bob
        .raw()
        .swap(&jobs, move |(tag, _)| (tag, reference.clone()))
        .await?;
    assert_eq!(of_alice.inp(&jobs).await?, None);
    of_alice.out(("job", "public")).await?;
    assert_eq!(of_alice.claim(&jobs).await?.tuple().1, "public".into());
    Ok(())
}

#[tokio::test]
async fn tuple_of_another_type_blocks_no_worker() -> Outcome {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Node(String, Vec<u32>);

    let (_alice, space) = space_of("alice", "claim-types").await;
    let nodes = template!["node", ?String].of::<Node>();
    let node = |number| Node("node".into(), vec![number]);
    space.out_all((0..20).map(|_| ("node", "no list"))).await?;
    let alone = space.inp(&nodes).await;
    assert_matches!(alone, Err(Error::WrongType { .. }));

    let (claim, _) = tokio::try_join!(space.claim(&nodes), space.out(node(1)))?;
    assert_eq!(*claim.tuple(), node(1));
    claim.commit([node(2)]).await?;
    assert_eq!(space.rdp(&nodes).await?, Some(node(2)));
    assert_eq!(space.swap(&nodes, move |_| node(3)).await?, node(2));
    assert_eq!(space.take(&nodes).await?, node(3));
    assert_eq!(space.count(template!["node", "no list"]).await?, 20);
    Ok(())
}

#[tokio::test]
async fn large_tuple_of_another_type_is_downloaded_once() -> Outcome {
    let (_alice, space) = space_of("alice", "claim-download").await;
    space.out(("job", vec![7u8; 100_000])).await?;
    let jobs = template!["job", _].of::<(String, u64)>();
    let first = space.rdp(&jobs).await;
    assert_matches!(first, Err(Error::WrongType { .. }));
    let watched = space.with_progress(|_, _| panic!("the value is downloaded again"));
    assert_eq!(watched.rdp(&jobs).await?, None);
    Ok(())
}

/// Replicas cannot see the sign of a secret integer.
#[tokio::test]
async fn sealed_mismatch_ends_no_waiting_worker() -> Outcome {
    let (_alice, plain) = space_of("alice", "claim-sign").await;
    let space = plain.sealed(&plain.raw().create_sealing_key(&[], &[]).await?);
    space.out(("job", -1)).await?;
    let later = async {
        let alone = space.rdp(template![?String, ?u64]).await;
        assert_matches!(alone, Err(Error::BadValue { .. }));
        space.rdp(template![?String, ?i64]).await?;
        space.out(("job", 1)).await
    };
    let (claim, _) = tokio::try_join!(space.claim(template![?String, ?u64]), later)?;
    assert_eq!(claim.tuple().1, 1);
    Ok(())
}

#[tokio::test]
async fn workers_count_a_tree_exactly() -> Outcome {
    async fn work(space: Space) -> Outcome {
        loop {
            let claim = space.claim(template!["node", ?u64]).await?;
            let depth = claim.tuple().1;
            let mut new = vec![("count", 1)];
            if depth > 0 {
                new.extend([("node", depth - 1); 2]);
            }
            claim.commit(new).await?;
        }
    }

    let (_alice, space) = space_of("alice", "claim-tree").await;
    let (_bob, of_bob) = space_of("bob", "claim-tree").await;
    space.out(("node", 5)).await?;
    let workers = [&space, &space, &of_bob, &of_bob].map(|space| work(space.clone()));
    let mut workers: JoinSet<_> = workers.into_iter().collect();
    tokio::select! {
        ended = space.wait_none(template!["node", ?u64]) => ended?,
        Some(failed) = workers.join_next() => panic!("{failed:?}"),
    }
    assert_eq!(space.count(template!["count", 1]).await?, 63);
    Ok(())
}
