//! The operations of a space, over the network, on four real replicas.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::setup::{self, CLUSTER, open};
use bts_client::{
    Access, Client, Config, Effect, Error, Prefix, Query, Space, Template, Tuple, template, text,
};
use futures_util::StreamExt;
use tokio::task::JoinSet;

/// No step takes longer, unless something is broken.
const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn semaphore_without_permits_is_invalid() {
    let (_client, space) = open(&CLUSTER, "alice", "no-permits").await;
    let semaphore = space.semaphore("gpu", 0);
    let tried = semaphore.try_acquire().await;
    assert_matches!(tried, Err(Error::Invalid { .. }));
    let waited = semaphore.acquire().await;
    assert_matches!(waited, Err(Error::Invalid { .. }));
}

#[tokio::test]
async fn space_out_read_take_and_none() {
    let (client, jobs) = open(&CLUSTER, "alice", "out-read-take").await;
    let any = || template!["task", ?u64, _];

    assert_eq!(jobs.rdp(any()).await.expect("a quorum"), None);
    let id = jobs
        .out(("task", 17u64, vec![1u8, 2]))
        .await
        .expect("a quorum");
    assert_eq!(id.0.space().as_str(), "out-read-take");

    let (name, number, payload) = jobs.rd(any()).await.expect("it is there");
    assert_eq!((name.as_str(), number), ("task", 17));
    assert_eq!(payload, vec![1u8, 2].into());
    let other = client.space("other").expect("a good name");
    assert_eq!(
        other.rdp(any()).await.expect("a quorum"),
        None,
        "another space"
    );
    assert_eq!(
        jobs.inp(template!["task", 18u64, _])
            .await
            .expect("a quorum"),
        None
    );

    let (_, number, bytes) = jobs
        .take(template!["task", ?u64, ?Vec<u8>])
        .await
        .expect("there");
    assert_eq!((number, bytes), (17, vec![1, 2]));
    assert_eq!(
        jobs.inp(any()).await.expect("a quorum"),
        None,
        "it was taken"
    );
    client.close().await;
}

/// A large text is stored as a reference, which must neither hide its prefix nor have another one.
#[tokio::test]
async fn prefix_matches_short_and_large_texts() -> Result<(), Error> {
    let (_client, space) = open(&CLUSTER, "alice", "prefixes").await;
    let large = format!("a/{}", "€".repeat(30_000));
    space
        .out_all([("a/€",), ("a/b",), (large.as_str(),)])
        .await?;
    let starting = |prefix: &str| template![Prefix(prefix)];
    assert_eq!(space.purge(starting("b")).await?, 0);
    assert_eq!(space.count(starting("a/€")).await?, 2);
    assert_eq!(space.rd_all(starting("a/")).await?.len(), 3);
    let modest = space.with_size_limit(1000);
    let listed = modest.rd_all(starting("a/")).await;
    assert!(
        matches!(listed, Err(Error::Unreadable { .. })),
        "{listed:?}"
    );
    let streamed = modest.rd_all_stream(starting("a/")).map(|it| it.is_err());
    let is_error: Vec<_> = streamed.collect().await;
    assert!(is_error.is_sorted() && is_error.len() == 3 && is_error[2]);
    let streamed = space.take_stream(starting("a/€€"), 0, true).await?;
    streamed.expect("a match").put_back().await?;
    assert_eq!(space.take(starting(&large[..254])).await?.0, large);
    let claim = space.claim(starting("a/b")).await?;
    claim.commit([("done",)]).await?;
    space.wait_none(starting("a/b")).await?;
    let too_long = space.rdp(starting(&large[..257])).await;
    assert_matches!(too_long, Err(Error::Malformed(_)));
    let reserved = space.rdp(starting("bts-large-value:h")).await;
    assert_matches!(reserved, Err(Error::Invalid { .. }));
    Ok(())
}

#[tokio::test]
async fn keys_are_listed_by_prefixes_of_any_length() -> Result<(), Error> {
    let (_client, space) = open(&CLUSTER, "alice", "long-names").await;
    let long = "é".repeat(200);
    for name in [format!("{long}a"), format!("{long}b"), "other".into()] {
        space.key(&name).set(1).await?;
    }
    for (prefix, count) in [("", 3), (&long, 2), (&format!("{long}a"), 1)] {
        assert_eq!(space.keys(prefix).await?.len(), count);
    }
    Ok(())
}

/// Programs that use different integer types find each other's tuples.
#[tokio::test]
async fn space_integers_match_by_value() {
    let (client, jobs) = open(&CLUSTER, "alice", "integers-match-by").await;
    macro_rules! written_as {
        ($($integer:ty),*) => {$(
            jobs.out(("task", 17 as $integer)).await.expect("a quorum");
            taken_as!(i8, i16, i32, i64, isize, u8, u16, u32, u64, usize);
            let taken = jobs.take(template!["task", ?u64]).await.expect("it is there");
            assert_eq!(taken.1, 17);
        )*};
    }
    macro_rules! taken_as {
        ($($integer:ty),*) => {$(
            let found = jobs.rdp(template!["task", 17 as $integer]).await;
            assert_eq!(found.expect("a quorum").expect("it is there").1, 17);
            let task = template!["task", _].of::<(String, $integer)>();
            assert_eq!(jobs.rd(task).await.expect("it is there").1, 17);
        )*};
    }
    written_as!(i8, i16, i32, i64, isize, u8, u16, u32, u64, usize);

    jobs.out(("task", -5)).await.expect("a quorum");
    let unsigned = jobs.inp(template!["task", ?u64]).await;
    assert_eq!(unsigned.expect("a quorum"), None, "-5 is no u64");
    let signed = jobs.inp(template!["task", ?i64]).await;
    assert_eq!(signed.expect("a quorum").expect("it is there").1, -5);
    client.close().await;
}

/// Closing a client does not wait until QUIC has drained the connections. That would take more than
/// three times the 25 ms for which a peer may delay an acknowledgement.
#[tokio::test]
async fn space_client_closes_without_waiting_for_quic() {
    let began = Instant::now();
    loop {
        let (client, jobs) = open(&CLUSTER, "alice", "client-closes-without").await;
        assert_eq!(jobs.rdp(template![_]).await.expect("a quorum"), None);
        let closing = Instant::now();
        client.close().await;
        // On a busy machine it may take longer now and then.
        if closing.elapsed() < Duration::from_millis(75) {
            break;
        }
        assert!(began.elapsed() < TIMEOUT, "closing is always slow");
    }
}

#[tokio::test]
async fn space_swap_replaces_in_one_step() {
    let (client, jobs) = open(&CLUSTER, "alice", "swap-replaces-in").await;
    jobs.out(("task", 1u64)).await.expect("a quorum");

    let swapped = jobs.swap(template!["task", ?u64], |(_, n)| ("doing", n, "me"));
    assert_eq!(swapped.await.expect("it is there"), ("task".into(), 1));
    let invalid = jobs.swapp(template!["doing", _, _], |_| (vec![f64::NAN],));
    assert_matches!(invalid.await, Err(Error::NotATuple(_)));
    let done = |(_, n, me): (String, u64, String)| ("done", n, me);
    let swapped = jobs.swapp(template!["doing", ?u64, ?String], done);
    let taken = swapped.await.expect("a quorum").map(|(_, n, me)| (n, me));
    assert_eq!(
        taken,
        Some((1, "me".into())),
        "the invalid swap took nothing"
    );
    assert!(
        jobs.rdp(template!["done", 1u64, "me"])
            .await
            .expect("a quorum")
            .is_some()
    );
    let nothing = jobs.swapp(template!["task", ?u64], |_| ("never",)).await;
    assert_matches!(nothing, Ok(None));
    client.close().await;
}

#[tokio::test]
async fn space_blocked_take_gets_a_later_tuple() {
    let (alice, waiting) = open(&CLUSTER, "alice", "blocked-take-gets").await;
    let (bob, jobs) = open(&CLUSTER, "bob", "blocked-take-gets").await;
    let (waiting, reading) = (waiting.without_timeout(), jobs.clone());
    let taker = tokio::spawn(async move { waiting.take(template!["task", ?u64]).await });
    let reader = tokio::spawn(async move { reading.rd(template!["news", ?String]).await });
    until_waiting(&bob, 2).await;

    jobs.out(("task", 5u64)).await.expect("a quorum");
    jobs.out(("news", "x")).await.expect("a quorum");
    let taken = within(taker).await.expect("no panic").expect("it came");
    assert_eq!(taken, ("task".into(), 5));
    let read = within(reader).await.expect("no panic").expect("it came");
    assert_eq!(read, ("news".into(), "x".into()));
    alice.close().await;
    bob.close().await;
}

#[tokio::test]
async fn space_timeout_error_lists_the_replicas_that_answered() {
    let (client, jobs) = open(&CLUSTER, "alice", "timeout-error-lists").await;
    let mut timeout = Duration::from_secs(1);
    let (answers, effect) = loop {
        let began = Instant::now();
        let taken = jobs.with_timeout(timeout).take(template!["task", _]).await;
        assert!(began.elapsed() >= timeout);
        match taken {
            Err(Error::Timeout {
                answers, effect, ..
            }) => break (answers, effect),
            // The machine is busy.
            Err(Error::NoQuorum { .. }) if timeout < TIMEOUT => timeout *= 2,
            other => panic!("nothing was there to take: {other:?}"),
        }
    };
    assert!(answers.answered.len() >= 3, "{answers}");
    assert_eq!(effect, Effect::None);
    client.close().await;
}

/// A worker may wait for a match longer than any other operation may take, but not for replicas
/// that are down.
#[tokio::test]
async fn space_blocked_take_times_out_only_without_quorum() {
    let mut cluster = setup::start();
    let timeout = Duration::from_secs(3);
    let settings = std::fs::read_to_string(cluster.settings("alice")).expect("written");
    let path = cluster.directory().join("impatient.toml");
    let timeouts = format!(
        "{settings}\n[timeouts]\noperation_ms = {}\n",
        timeout.as_millis()
    );
    std::fs::write(&path, timeouts).expect("the directory can be written to");
    let config = Config::load(&path).expect("good settings");
    let client = Client::connect(config).await.expect("a quorum");
    let jobs = client.space("jobs").expect("a good name");

    let mut take = Box::pin(jobs.take(template!["task", ?u64]));
    let waited = tokio::time::timeout(timeout + Duration::from_secs(1), &mut take).await;
    assert!(waited.is_err(), "it still waits: {waited:?}");
    jobs.with_timeout(TIMEOUT)
        .out(("task", 1))
        .await
        .expect("a quorum");
    let taken = within(take).await.expect("it came");
    assert_eq!(taken, ("task".into(), 1));

    let take = tokio::spawn(async move { jobs.take(template!["task", ?u64]).await });
    until_waiting(&client, 1).await;
    cluster.stop(1);
    cluster.stop(3);
    let ended = within(take).await.expect("no panic");
    assert_matches!(ended, Err(Error::NoQuorum { .. }));
    client.close().await;
}

#[tokio::test]
async fn space_survives_one_crash_and_reports_two() {
    let mut cluster = setup::start();
    let (client, jobs) = open(&cluster, "alice", "jobs").await;
    jobs.out(("task", 1u64)).await.expect("a quorum");
    cluster.stop(1);
    jobs.out(("task", 2u64)).await.expect("three are a quorum");
    let first = jobs
        .take(template!["task", ?u64])
        .await
        .expect("three are a quorum");
    let second = jobs
        .take(template!["task", ?u64])
        .await
        .expect("three are a quorum");
    assert_eq!(BTreeSet::from([first.1, second.1]), [1, 2].into());
    assert_eq!(
        jobs.inp(template!["task", ?u64]).await.expect("a quorum"),
        None
    );

    cluster.stop(3);
    let mut timeout = Duration::from_secs(2);
    let answers = loop {
        let written = jobs.with_timeout(timeout).out(("task", 3u64)).await;
        let Err(Error::NoQuorum { answers, .. }) = written else {
            panic!("two of four are no quorum");
        };
        // A busy machine needs more time.
        if answers.silent.len() <= 2 || timeout > TIMEOUT {
            break answers;
        }
        timeout *= 2;
    };
    // The effect depends on whether the client has noticed the crash before it signs.
    assert_eq!(answers.needed, 3);
    let silent: Vec<_> = answers.silent.iter().map(|one| &one.replica).collect();
    assert_eq!(silent, ["replica-1", "replica-3"], "{answers}");
    client.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn space_many_takers_get_each_tuple_once() {
    const TASKS: u64 = 60;
    let (alice, of_alice) = open(&CLUSTER, "alice", "many-takers-get").await;
    let (bob, of_bob) = open(&CLUSTER, "bob", "many-takers-get").await;
    let mut writing = JoinSet::new();
    for number in 0..TASKS {
        let jobs = of_alice.clone();
        writing.spawn(async move { jobs.out(("task", number)).await });
    }
    let mut taking = JoinSet::new();
    for worker in 0..6 {
        let jobs = if worker % 2 == 0 { &of_alice } else { &of_bob }.clone();
        taking.spawn(async move {
            let mut taken = Vec::new();
            for _ in 0..TASKS / 6 {
                taken.push(
                    jobs.take(template!["task", ?u64])
                        .await
                        .expect("enough for all")
                        .1,
                );
            }
            taken
        });
    }
    for written in within(writing.join_all()).await {
        written.expect("a quorum");
    }
    let mut taken = within(taking.join_all()).await.concat();
    taken.sort_unstable();
    assert_eq!(taken, (0..TASKS).collect::<Vec<_>>());
    alice.close().await;
    bob.close().await;
}

/// The tuple has arrived, but the future is dropped before it is polled again. The client then
/// writes the tuple again, with the same access lists.
#[tokio::test]
async fn space_take_dropped_after_its_tuple_arrived_writes_it_again() {
    let (alice, jobs) = open(&CLUSTER, "alice", "take-dropped-after").await;
    let (bob, seen_by_bob) = open(&CLUSTER, "bob", "take-dropped-after").await;
    let jobs = jobs.with_access(Access {
        read: None,
        take: Some(vec![alice.public_key()]),
    });
    jobs.out(("task", 1u64)).await.expect("a quorum");
    let mut take = Box::pin(jobs.take(template!["task", ?u64]));
    tokio::select! {
        biased;
        _ = &mut take => panic!("it takes a round trip"),
        () = std::future::ready(()) => {}
    }
    let any = || template!["task", ?u64];
    while seen_by_bob.rdp(any()).await.expect("a quorum").is_some() {}
    assert_eq!(jobs.rdp(any()).await.expect("a quorum"), None);
    drop(take);
    let back = within(seen_by_bob.rd(any().with_author())).await;
    assert_eq!(back.expect("it was put back").author, None);
    assert_eq!(
        seen_by_bob.inp(any()).await.expect("a quorum"),
        None,
        "not for bob"
    );
    let back = within(jobs.take(any())).await;
    assert_eq!(back.expect("it was put back"), ("task".into(), 1));
    alice.close().await;
    bob.close().await;
}

/// Dropped futures lose no tuple: if they have won one, the client writes it again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn space_dropped_takes_lose_no_tuple() {
    const TASKS: u64 = 12;
    let (client, jobs) = open(&CLUSTER, "alice", "dropped-takes-lose").await;
    for number in 0..TASKS {
        jobs.out(("task", number)).await.expect("a quorum");
    }
    let mut kept = Vec::new();
    let mut dropping = JoinSet::new();
    for step in 0..120u64 {
        let jobs = jobs.clone();
        dropping.spawn(async move {
            let timeout = Duration::from_micros(step * 700 % 60_000);
            let take = jobs.take(template!["task", ?u64]);
            tokio::time::timeout(timeout, take).await.ok()
        });
        if step % 8 == 7 {
            kept.extend(within(std::mem::take(&mut dropping).join_all()).await);
        }
    }
    let kept: Vec<u64> = kept
        .into_iter()
        .flatten()
        .map(|taken| taken.expect("a quorum").1)
        .collect();
    let left = TASKS - u64::try_from(kept.len()).expect("few");
    let mut all = kept;
    for _ in 0..left {
        // The client may still be writing some of them.
        all.push(
            within(jobs.take(template!["task", ?u64]))
                .await
                .expect("it was put back")
                .1,
        );
    }
    all.sort_unstable();
    assert_eq!(all, (0..TASKS).collect::<Vec<_>>(), "each exactly once");
    client.close().await;
    let (bob, jobs) = open(&CLUSTER, "bob", "dropped-takes-lose").await;
    assert_eq!(
        jobs.inp(template!["task", _]).await.expect("a quorum"),
        None,
        "and no more"
    );
    bob.close().await;
}

#[tokio::test]
async fn space_rd_all_and_tuples_of_any_type() {
    let cluster = setup::start();
    let (client, things) = open(&cluster, "alice", "things").await;
    let tuple = |text| text::parse_tuple(text).expect("a tuple");
    let written: BTreeSet<Tuple> = [
        tuple(r#"("a", 1, 18446744073709551615, 0.5, true)"#),
        tuple(r#"("b", -1, 3, nan, false)"#),
    ]
    .into();
    for tuple in &written {
        things.out(tuple).await.expect("a quorum");
    }
    things.out(("c",)).await.expect("a quorum");
    let template: Template =
        text::parse_template("(string, int, uint, float, bool)").expect("good");
    let listed = things.rd_all(&template).await.expect("a quorum");
    assert_eq!(listed.into_iter().collect::<BTreeSet<_>>(), written);
    let wrong = things.inp(template!["c"].of::<(u64,)>()).await;
    assert_matches!(wrong, Err(Error::WrongType { tuple, .. }) if tuple.arity() == 1);
    let still = things.inp(template![?String]).await.expect("a quorum");
    assert_eq!(still, Some(("c".into(),)), "an unreadable tuple stays");
    assert_matches!(
        things.out((vec![f64::NAN],)).await,
        Err(Error::NotATuple(_))
    );
    client.close().await;
}

/// Waits until a quorum of replicas has this many waiters.
async fn until_waiting(client: &Client, waiters: u64) {
    let waiting = async {
        loop {
            let replicas = client.inspect(TIMEOUT).await.expect("not closed");
            let reports = replicas
                .iter()
                .filter_map(|replica| replica.report.as_ref());
            if reports.filter(|report| report.waiters >= waiters).count() >= 3 {
                return;
            }
        }
    };
    within(waiting).await;
}

async fn within<F: IntoFuture>(future: F) -> F::Output {
    let done = tokio::time::timeout(TIMEOUT, future).await;
    done.expect("the step ends in time")
}

#[allow(
    dead_code,
    reason = "compiles only if the futures of a space can be spawned"
)]
fn space_futures_are_send(space: &Space) {
    fn send<T: Send>(_: T) {}
    send(space.take(template!["task", _]));
    send(space.swap(template!["task", _], |_| ("x",)));
}

/// Programs keep many of these futures on the stack.
#[tokio::test]
async fn space_futures_are_small() {
    let (_, space) = open(&CLUSTER, "alice", "futures-are-small").await;
    let sizes = [
        size_of_val(&space.out((1,))),
        size_of_val(&space.rd(template![_])),
        size_of_val(&space.take(template![_])),
        size_of_val(&space.swap(template![_], |same| same)),
    ];
    assert!(sizes.iter().all(|size| *size < 4096), "{sizes:?}");
}
