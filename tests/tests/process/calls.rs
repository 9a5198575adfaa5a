//! Calls of several steps that fail, or are cancelled, at any step: their timeouts, and what their
//! errors say.

use std::assert_matches;
use std::time::Duration;

use bts_client::admin::Operator;
use bts_client::tasks::Push;
use bts_client::{Client, Config, Effect, Error, Space, Tuple, template};
use bts_core::configuration::{Allow, SpacePolicy};
use bts_core::ids::SpaceName;
use bts_tests::process::{Cluster, Deployment, NetworkConditions, Proxies, TIMEOUT, until};
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;

use crate::NODE;

type Outcome = Result<(), Box<dyn std::error::Error>>;

/// No round trip of the far client is shorter, however fast the machine is.
const ROUND_TRIP: Duration = Duration::from_millis(400);
/// Longer than any test, so that only a release frees a lease.
const TTL: Duration = Duration::from_secs(600);

/// One space, as seen by a client behind a slow network and by one beside the replicas.
struct Sites {
    far: Space,
    near: Space,
    _proxies: Proxies,
    _cluster: Cluster,
}

impl Sites {
    async fn start() -> Result<Self, Box<dyn std::error::Error>> {
        let cluster = Cluster::start(NODE, Deployment::new(4, 1, 2), &[]).await;
        let proxies = Proxies::start(cluster.deployment()).await;
        let config = Config::new(proxies.cluster.clone(), cluster.deployment().client(0))?;
        let client = Client::connect(config.with_connect_timeout(TIMEOUT)).await?;
        let far = client.space("jobs")?.with_lease_ttl(TTL);
        far.is_sealed().await?;
        let slow = NetworkConditions {
            latency_ms: ROUND_TRIP.as_millis() as u64 / 2,
            ..NetworkConditions::default()
        };
        proxies.set(0..4, slow);
        let near = cluster.space(1, "jobs").await.with_timeout(TIMEOUT);
        Ok(Self {
            far,
            near,
            _proxies: proxies,
            _cluster: cluster,
        })
    }

    /// Returns the far space with a timeout that ends during this round trip, counted from 0.
    fn failing_in(&self, round_trip: u32) -> Space {
        self.far
            .with_timeout(ROUND_TRIP * round_trip + ROUND_TRIP * 3 / 4)
    }
}

#[tokio::test]
async fn calls_share_one_timeout_among_their_steps() -> Outcome {
    let sites = Sites::start().await?;
    // Each call has at least two steps, and each step would fit.
    let space = sites.failing_in(1);
    assert!(space.key("key").set(1).await.is_err());
    assert!(space.key("other").compare_and_set(0, 1).await.is_err());
    assert!(space.counter("counter").add(1).await.is_err());
    assert!(space.log("log").append(1).await.is_err());
    assert!(space.mutex("lock").lock().await.is_err());
    Ok(())
}

#[tokio::test]
async fn calls_that_make_progress_outlast_their_timeout() -> Outcome {
    let sites = Sites::start().await?;
    // These writes need at least 14 round trips.
    let tuples = (0..14 * 128).map(|number| (number,));
    sites.failing_in(12).out_all(tuples).await?;
    Ok(())
}

#[tokio::test]
async fn calls_that_deny_an_effect_have_none() -> Outcome {
    let sites = Sites::start().await?;
    let check = async |step: u32| {
        let far = sites.failing_in(step);
        let name = format!("n{step}");
        let id = Push::default().id(&name);
        let pushed = far.tasks::<u64, u64>("q").push_with(1, id.clone()).await;
        if matches!(pushed, Err(error) if error.effect() == Effect::None) {
            let again = sites.near.tasks::<u64, u64>("q").push_with(2, id).await?;
            assert!(again.is_new(), "a push that failed in step {step}");
        }
        // Later writes of the same client queue behind the failed ones.
        let added = far.counter(&name).add(1).await;
        if added.is_err_and(|error| error.effect() == Effect::None) {
            assert_eq!(sites.far.counter(&name).add(2).await?, 2);
        }
        let appended = far.log(&name).append(1).await;
        if appended.is_err_and(|error| error.effect() == Effect::None) {
            assert_eq!(sites.far.log(&name).append(2).await?, 0);
        }
        Outcome::Ok(())
    };
    join_all((0..5).map(check)).await.into_iter().collect()
}

#[tokio::test]
async fn calls_on_many_tuples_admit_their_first_writes() -> Outcome {
    let sites = Sites::start().await?;
    let lengths = [1; 200].into_iter().chain([1000]);
    let tuples = lengths.map(|length| Tuple(vec![true.into(); length]));
    let written = sites.near.out_all(tuples).await;
    let error = written.expect_err("the last tuple has too many fields");
    assert_eq!(error.effect(), Effect::Possible, "{error}");
    Ok(())
}

#[tokio::test]
async fn calls_that_fail_release_what_they_win() -> Outcome {
    let sites = Sites::start().await?;
    let fail = async |step: u32| {
        let far = sites.failing_in(step);
        drop(far.mutex(&format!("mutex {step}")).lock().await);
        drop(far.rw_lock(&format!("shared {step}")).read().await);
        drop(far.semaphore(&format!("{step}"), 1).acquire().await);
        drop(far.election(&format!("{step}")).campaign(1).await);
        drop(far.hold(("held", step)).await);
    };
    join_all((0..4).map(fail)).await;
    drop(timeout(ROUND_TRIP / 2, sites.far.hold(("held", 9))).await);
    // This write follows all others.
    sites.far.out(("last",)).await?;
    until("all leases are released", async || {
        let locks = sites.near.locks().await.ok()?;
        let held = sites.near.count(template!["held", _]).await.ok()?;
        (locks.is_empty() && held == 0).then_some(())
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn calls_that_are_cancelled_return_their_claims() -> Outcome {
    let sites = Sites::start().await?;
    let cancel = async |step: u32| {
        let name = format!("q{step}");
        let near = sites.near.tasks::<u64, u64>(&name);
        near.push(1).await?;
        let worker = sites.far.tasks::<u64, u64>(&name).worker().claim_ttl(TTL);
        drop(timeout(ROUND_TRIP * step + ROUND_TRIP * 3 / 4, worker.claim()).await);
        drop(timeout(TIMEOUT, near.worker().claim()).await??);
        Outcome::Ok(())
    };
    join_all((0..3).map(cancel)).await.into_iter().collect()
}

#[tokio::test]
async fn watches_and_calls_that_wait_for_results_outlast_an_outage() -> Outcome {
    let mut cluster = Cluster::start(NODE, Deployment::new(1, 0, 1).durable(), &[]).await;
    let queue = cluster.space(0, "jobs").await.tasks::<u64, u64>("q");
    let id = queue.push(1).await?.id().to_owned();
    let path = cluster.deployment().path().join("c0.toml");
    let settings = std::fs::read_to_string(&path)? + "\n[timeouts]\noperation_ms = 1\n";
    std::fs::write(&path, settings)?;
    let client = Client::connect(Config::load(path)?.with_connect_timeout(TIMEOUT)).await?;
    let reader = client.space("jobs")?.tasks::<u64, u64>("q");
    cluster.stop(0).await;
    let task = reader.task(id);
    let follow = async { reader.follow().await.ok()?.next().await?.ok()?.result.ok() };
    let space = client.space("jobs")?;
    let watch = async {
        let (key, log) = (space.key("key"), space.log("log"));
        let (tuples, keys, versions) = tokio::join!(
            space.watch(template![_]),
            space.watch_keys::<u64>(""),
            key.watch::<u64>()
        );
        let appended = timeout(ROUND_TRIP, log.follow::<u64>(0).next()).await;
        tuples.is_ok() && keys.is_ok() && versions.is_ok() && appended.is_err()
    };
    let work = async {
        cluster.restart(0);
        tokio::spawn(queue.worker().run(|number, _| async move { number + 1 }));
    };
    let (waited, followed, watched, ()) = tokio::join!(task.wait(), follow, watch, work);
    assert_eq!((waited?, followed, watched), (2, Some(2), true));
    Ok(())
}

/// a faulty replica could keep a signed request until the right is granted. So only an
/// unsigned one has no effect.
#[tokio::test]
async fn calls_without_the_right_sign_nothing() -> Outcome {
    let cluster = Cluster::start(NODE, Deployment::new(1, 0, 1).durable(), &[]).await;
    let mut operator = forbid_inserts(&cluster, "pay").await?;
    let client = cluster.client(0).await;
    let pay = client.space("pay")?;
    let before = client.space("open")?.out((1,)).await?;
    for refused in [
        pay.out((1,)).await.err(),
        pay.key("key").set(1).await.err(),
        pay.counter("counter").add(1).await.err(),
        pay.log("log").append(1).await.err(),
        pay.mutex("lock").lock().await.err(),
    ] {
        assert_matches!(refused, Some(Error::Refused { .. }));
    }
    let after = client.space("open")?.out((2,)).await?;
    assert_eq!(after.0.seq().0, before.0.seq().0 + 1, "no entry in between");
    let mut change = operator.cluster().unchanged();
    change.policy.spaces.clear();
    operator.approve(change).await?;
    pay.out((1,)).await?;
    Ok(())
}

async fn forbid_inserts(
    cluster: &Cluster,
    space: &str,
) -> Result<Operator, Box<dyn std::error::Error>> {
    let mut operator = Operator::connect(&cluster.deployment().config(0)).await?;
    let mut change = operator.cluster().unchanged();
    let rights = SpacePolicy {
        insert: Allow::Keys([].into()),
        ..SpacePolicy::default()
    };
    change.policy.spaces.insert(SpaceName::new(space)?, rights);
    operator.approve(change).await?;
    Ok(operator)
}

#[tokio::test]
async fn cancelled_takes_without_the_right_to_insert_save_their_tuples() -> Outcome {
    const TUPLES: usize = 2000;
    // The test runs itself again, because the environment chooses the directory of the files.
    if std::env::var_os("BTS_HAS_OWN_STATE").is_none() {
        let state = tempfile::tempdir()?;
        let mut again = std::process::Command::new(std::env::current_exe()?);
        again.args(["--exact", std::thread::current().name().ok_or("no name")?]);
        again.env("XDG_STATE_HOME", state.path());
        assert!(again.env("BTS_HAS_OWN_STATE", "1").status()?.success());
        assert!(state.path().join("bts/taken").exists());
        return Ok(());
    }
    let cluster = Cluster::start(NODE, Deployment::new(1, 0, 1).durable(), &[]).await;
    let writer = cluster.client(0).await;
    let tuples = (0..TUPLES).map(|number| ("job", number));
    writer.space("pay")?.out_all(tuples).await?;
    forbid_inserts(&cluster, "pay").await?;
    let taker = cluster.client(0).await;
    let space = taker.space("pay")?;
    let mut takes: FuturesUnordered<_> = (0..TUPLES)
        .map(|_| space.take(template!["job", ?u64]))
        .collect();
    let (_, delivered) = takes.next().await.ok_or("no take")??;
    // Further takes win meanwhile, but nobody receives their tuples.
    while space.count(template!["job", _]).await? > TUPLES as u64 / 2 {}
    drop(takes);
    taker.close().await;

    let left = writer.space("pay")?.rd_all(template!["job", ?u64]).await?;
    let mut numbers: Vec<_> = left.into_iter().map(|(_, number)| number).collect();
    numbers.push(delivered);
    for file in std::fs::read_dir(bts_link::os::xdg::state_dir().join("taken"))? {
        for line in std::fs::read_to_string(file?.path())?.lines() {
            numbers.push(line.trim_matches(|it: char| !it.is_numeric()).parse()?);
        }
    }
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(0..TUPLES as u64));
    Ok(())
}
