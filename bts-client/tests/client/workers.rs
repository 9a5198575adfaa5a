//! The worker loop on tuples, dead letters, and the calls that clear what is stuck. The
//! simulation checks crashes and timing.

use std::assert_matches;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bts_client::seal::Protection;
use bts_client::template::Pattern;
use bts_client::{
    Access, ClaimState, Error, Lease, Outcome, Query, Space, Template, template, to_tuple,
};
use tokio::sync::mpsc;

use crate::setup::{CLUSTER, open};

type Tested = Result<(), Error>;

/// No claim of these tests expires, however busy the machine is.
async fn space_of(client: &str, name: &str) -> (bts_client::Client, Space) {
    let (client, space) = open(&CLUSTER, client, name).await;
    (client, space.with_lease_ttl(Lease::TTL_MAX))
}

#[tokio::test]
async fn claim_makes_progress_beside_a_busy_branch() -> Tested {
    let (_alice, space) = space_of("alice", "work-select").await;
    space.out_all((0..5).map(|number| ("job", number))).await?;
    let mut deliveries = Vec::new();
    while deliveries.len() < 5 {
        tokio::select! {
            biased;
            claim = space.claim(template!["job", ?u64]) => {
                let claim = claim?;
                deliveries.push(claim.deliveries());
                claim.remove().await?;
            }
            () = tokio::time::sleep(Duration::from_micros(1)) => {}
        }
    }
    assert_eq!(deliveries, [1; 5]);
    Ok(())
}

#[tokio::test]
async fn claims_are_listed_and_broken() -> Tested {
    let (alice, of_alice) = space_of("alice", "work-break").await;
    let (_bob, of_bob) = space_of("bob", "work-break").await;
    let (jobs, large) = (template!["job", ?u64, _], vec![7u8; 100_000]);
    of_alice
        .out_all([("job", 1, &large), ("job", 2, &vec![])])
        .await?;
    of_alice
        .claim(template!["job", 1, _])
        .await?
        .put_back()
        .await?;
    let held = of_alice.claim(template!["job", 1, _]).await?;
    let delayed = of_alice.claim(template!["job", 2, _]).await?;
    let too_long = delayed.release_after(2 * Lease::TTL_MAX).await;
    assert_matches!(too_long, Err(Error::Invalid { .. }));
    delayed.release_after(Lease::TTL_MAX).await?;

    let mut claims = of_bob.claims(&jobs).await?;
    claims.sort_by_key(|claim| claim.tuple.clone());
    assert!(
        claims
            .iter()
            .all(|claim| claim.holder == alice.public_key())
    );
    assert_matches!(
        claims[0].state,
        ClaimState::Held {
            age: Some(_),
            deliveries: 1
        }
    );
    assert_matches!(claims[1].state, ClaimState::Delayed { deliveries: 1, .. });
    assert_eq!(of_bob.remove_all(&jobs).await?.left, 2);

    assert_eq!(of_bob.break_claims(&jobs).await?.removed, 2);
    assert_matches!(held.remove().await, Err(Error::LeaseLost));
    let again = of_alice.claim(template!["job", 1, ?Vec<u8>]).await?;
    assert!(again.deliveries() == 2 && again.tuple().2 == large);
    Ok(())
}

#[tokio::test]
async fn dead_letter_keeps_its_lists_and_fails_the_wait() -> Tested {
    let (_alice, of_alice) = space_of("alice", "work-letters").await;
    let (_bob, of_bob) = space_of("bob", "work-letters").await;
    let private = of_alice.with_access(Access {
        read: Some(Vec::new()),
        take: None,
    });
    let jobs = template!["job", ?u64];
    private
        .out_all((0..4).map(|number| ("job", number)))
        .await?;
    let handle = |(_, number)| match number {
        0 => panic!("in a handler"),
        1 => Outcome::Done(vec![("leaf",); 257]),
        2 => Outcome::GiveUp("hopeless".into()),
        _ => Outcome::Done(vec![("leaf",)]),
    };
    let worker = of_alice.worker(&jobs).backoff(Duration::ZERO);
    let worked = worker.until_empty().run_blocking(handle).await;
    assert_matches!(worked, Err(Error::DeadLetter { .. }));
    let mut letters = of_alice
        .rd_all(template!["job", ?u64, "bts-failed", ?String])
        .await?;
    letters.sort();
    assert_eq!(letters.len(), 3);
    for (letter, cause) in letters.iter().zip(["in a handler", "256", "hopeless"]) {
        assert!(letter.3.contains(cause), "{letter:?}");
    }
    assert_eq!(of_bob.count(template!["job", _, _, _]).await?, 0);

    assert_eq!(
        of_alice
            .discard_dead_letters(template!["job", 0])
            .await?
            .removed,
        1
    );
    assert_eq!(of_alice.retry_dead_letters(&jobs).await?.removed, 2);
    assert_eq!(of_bob.count(&jobs).await?, 0);
    assert_eq!(of_alice.rd((&jobs).with_author()).await?.author, None);
    let worked = of_alice
        .worker(&jobs)
        .until_empty()
        .run(async |_| ())
        .await?;
    assert_eq!(worked.finished, 2);
    Ok(())
}

#[tokio::test]
async fn sealed_dead_letter_reveals_no_reason() -> Tested {
    use Protection::{Open, Secret};
    for (name, layout) in [
        ("work-secret", &[Open][..]),
        ("work-open", &[Open, Secret, Open, Open]),
    ] {
        let (_alice, plain) = space_of("alice", name).await;
        let space = plain.sealed(&plain.raw().create_sealing_key(layout, &[]).await?);
        let jobs = template!["job", ?String];
        space.out(("job", "result", "is no", "letter")).await?;
        space.wait_none(&jobs).await?;
        space.out(("job", "hunter2")).await?;
        space
            .claim(&jobs)
            .await?
            .give_up("bad password hunter2")
            .await?;
        let Err(Error::DeadLetter { tuple, reason }) = space.wait_none(&jobs).await else {
            panic!("there is a dead letter");
        };
        assert_eq!(tuple, to_tuple(&("job", "hunter2"))?);
        assert_eq!(reason.contains("hunter2"), layout.len() == 1);
        let stored = plain.raw().rd_all(template![_, _, _, _, _]).await?;
        assert!(stored.len() == 2 && !format!("{stored:?}").contains("hunter2"));
        assert_eq!(space.discard_dead_letters(&jobs).await?.removed, 1);
        assert_eq!(space.count(template!["job", _, _, _]).await?, 1);
    }
    Ok(())
}

#[tokio::test]
async fn mistyped_tuples_starve_no_worker() -> Tested {
    let (_alice, space) = space_of("alice", "work-types").await;
    space.out_all((0..70).map(|_| ("node", "no list"))).await?;
    space.out(("node", [2u32])).await?;
    let nodes = template!["node", ?String].of::<(String, Vec<u32>)>();
    let worker = space.worker(nodes).expand_for(Lease::TTL_MAX);
    let stopper = worker.stopper();
    let handle = move |(_, path): (String, Vec<u32>)| match path[0] {
        0 => Ok(vec![to_tuple(&("done",))?]),
        left => [
            to_tuple(&("node", [left - 1])),
            to_tuple(&("node", "no list")),
        ]
        .into_iter()
        .collect(),
    };
    let stopping = async { space.rd(template!["done"]).await.map(|_| stopper.stop()) };
    let (worked, ()) = tokio::try_join!(worker.run_blocking(handle), stopping)?;
    assert_eq!(worked.finished, 3);
    assert_eq!(space.count(template!["node", "no list"]).await?, 72);
    Ok(())
}

#[tokio::test]
async fn restarts_cost_no_delivery() -> Tested {
    let (_alice, space) = space_of("alice", "work-restarts").await;
    space.out(("order",)).await?;
    for restart in 0..5 {
        let worker = space.worker(template!["order"]).grace(Duration::ZERO);
        let (stopper, (began, mut deliveries)) = (worker.stopper(), mpsc::unbounded_channel());
        let running = tokio::spawn(worker.run_with(move |_, delivery| {
            let _ = began.send(delivery.number());
            async move { delivery.stopped().await }
        }));
        assert_eq!(deliveries.recv().await, Some(1));
        match restart % 2 {
            0 => stopper.stop(),
            _ => running.abort(),
        }
        assert!(!matches!(running.await, Ok(Err(_))));
    }
    assert_eq!(space.claim(template!["order"]).await?.deliveries(), 1);
    Ok(())
}

#[tokio::test]
async fn thread_beyond_its_time_limit_loses_the_tuple() -> Tested {
    let (_alice, space) = space_of("alice", "work-limit").await;
    space.out(("job",)).await?;
    let (release, blocked) = std::sync::mpsc::channel::<()>();
    let blocked = std::sync::Mutex::new(blocked);
    let worker = space.worker(template!["job"]).slots(1).attempts(1);
    let worker = worker.time_limit(Duration::from_millis(50)).until_empty();
    let worked = worker
        .run_blocking(move |_| blocked.lock().expect("one slot").recv())
        .await;
    assert_matches!(worked, Err(Error::DeadLetter { reason, .. }) if reason.contains("time limit"));
    drop(release);
    Ok(())
}

/// Bob may take the root, so he might have to finish a commit of several private tuples.
#[tokio::test]
async fn chain_of_private_commits_is_not_merged() -> Tested {
    let (_alice, space) = space_of("alice", "work-chain").await;
    space.out(("step", 2)).await?;
    let private = space.with_access(Access {
        read: Some(Vec::new()),
        take: None,
    });
    let calls = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&calls);
    let handle = move |(_, left): (String, u64)| {
        counted.fetch_add(1, Ordering::Relaxed);
        match left {
            2 => vec![("step", 1)],
            _ => vec![("done", 1), ("done", 2)],
        }
    };
    let worker = private.worker(template!["step", ?u64]).until_empty();
    worker
        .expand_for(Lease::TTL_MAX)
        .run_blocking(handle)
        .await?;
    assert_eq!(calls.load(Ordering::Relaxed), 2);
    assert_eq!(space.count(template!["done", _]).await?, 2);
    Ok(())
}

#[tokio::test]
async fn worker_refuses_what_it_could_not_finish() {
    let (_alice, space) = space_of("alice", "work-refusals").await;
    let wide = space.worker(Template::new(vec![Pattern::Any; 63]));
    for worker in [wide, space.raw().worker(Template::default())] {
        let worked = worker.run(|_| pending::<()>()).await;
        assert_matches!(worked, Err(Error::Invalid { .. }));
    }
}

#[tokio::test]
async fn keys_deduplicate_until_they_are_deleted() -> Tested {
    let (_alice, of_alice) = space_of("alice", "work-keys").await;
    let (_bob, of_bob) = space_of("bob", "work-keys").await;
    let keys = [&of_alice, &of_bob].map(|space| space.key("seen/a"));
    let (one, other) = tokio::try_join!(keys[0].set_if_absent(1), keys[1].set_if_absent(2))?;
    assert_eq!(one, other);
    of_alice.key("seen/b").once(1).await?;
    let _held = of_bob.key("seen/c").hold(1).await?;
    of_bob.key("other").set(1).await?;
    let removal = of_bob.delete_keys("seen/").await?;
    assert_eq!((removal.removed, removal.left), (1, 2));
    assert_eq!(of_bob.keys("").await?.len(), 3);
    assert_eq!(keys[0].set_if_absent(3).await?, 3);
    Ok(())
}
