//! Claims and commits beside a lying replica: full quotas, sealed spaces and purges.

use std::time::Duration;

use bts_client::seal::Protection::Open;
use bts_client::{Effect, ErrorKind, Query, template};
use bts_core::state::Scope;
use bts_tests::faulty::Behavior;
use bts_tests::process::{Cluster, Deployment, until};

use crate::NODE;
use crate::large::{Outcome, random, with_faulty_replica};

/// No claim of these tests expires, however busy the machine is.
const LONG_TTL: Duration = Duration::from_secs(600);

#[tokio::test]
async fn commit_beyond_the_quota_keeps_the_claim() -> Outcome {
    assert_eq!(commit_beyond_the_quota(&[]).await?, 0);
    Ok(())
}

/// If the liar votes for the swap, a recovery may decide the swap in spite of the quota.
#[tokio::test]
async fn commit_beyond_the_quota_reports_its_effect_beside_a_liar() -> Outcome {
    assert!(commit_beyond_the_quota(&[(3, Behavior::Liar)]).await? <= 1);
    Ok(())
}

/// Replicas postpone the staged tuples of the first commit, and the swap of the second one. Returns
/// the number of tuples that the commits have written nevertheless.
async fn commit_beyond_the_quota(
    faulty: &[(u16, Behavior)],
) -> Result<u64, Box<dyn std::error::Error>> {
    let deployment = Deployment::new(4, 1, 1).with_limits("stored_bytes_per_client = 1048576");
    let cluster = Cluster::start(NODE, deployment, faulty).await;
    let client = cluster.client(0).await;
    let space = client.space("jobs")?.with_lease_ttl(LONG_TTL);
    space.out_all([("job", 0), ("job", 1)]).await?;
    // Swaps also use the overdraft of half a quota, so that about 25,000 bytes remain. There are
    // few swaps, because the collection of each decision frees some quota again.
    space.out_all([("filler", 0); 16]).await?;
    let ballast = (0..15).map(|_| ("ballast", random(60_000)));
    space.out_all(ballast).await?;
    for _ in 0..10 {
        let grow = |(tag, _)| (tag, random(60_000));
        space.swap(template!["filler", 0], grow).await?;
    }
    let mut written = 0;
    for (job, sizes) in [(0, &[10, 60_000][..]), (1, &[60_000])] {
        let mut may_have_committed = false;
        // A busy machine may miss a short timeout at any step.
        for seconds in [2, 8, 32, 128] {
            let impatient = space.with_timeout(Duration::from_secs(seconds));
            let Ok(claim) = impatient.claim(template!["job", job]).await else {
                if may_have_committed && space.count(template!["result", _]).await? > written {
                    written += sizes.len() as u64;
                    break;
                }
                continue;
            };
            let results = sizes.iter().map(|size| ("result", random(*size)));
            let Err(error) = claim.commit(results).await else {
                written += sizes.len() as u64;
                break;
            };
            may_have_committed |= error.effect() == Effect::Possible;
            if error.effect() == Effect::Possible || !error.to_string().contains("may store") {
                assert!(seconds < 128, "{error}");
                continue;
            }
            assert_eq!(error.kind(), ErrorKind::Timeout);
            assert_eq!(
                space.rdp(template!["job", job]).await?,
                None,
                "it is still claimed"
            );
            claim.remove().await?;
            break;
        }
        space.wait_none(template!["job", job]).await?;
        assert_eq!(space.count(template!["result", _]).await?, written);
    }
    Ok(written)
}

#[tokio::test]
async fn competing_commit_leaves_no_staged_tuple() -> Outcome {
    let (_cluster, [alice, ..]) = with_faulty_replica(Behavior::Liar).await;
    let space = alice.space("jobs")?.with_lease_ttl(LONG_TTL);
    space.out(("job", 0)).await?;
    let claim = space.claim(template!["job", 0]).await?;
    let single = claim.commit([("result", 1)]);
    let several = claim.commit([("result", 2), ("result", 3)]);
    let (single, several) = tokio::join!(biased; single, several);
    assert!(single.is_ok() && several.is_err());
    let all = Query::template(&template!["result", _]).with_scope(Scope::All);
    assert_eq!(space.raw().rd_all(all).await?.len(), 1);
    Ok(())
}

#[tokio::test]
async fn sealed_large_tuple_outlasts_its_writer_and_a_purge() -> Outcome {
    let (_cluster, [alice, bob, _]) = with_faulty_replica(Behavior::Liar).await;
    let plain = alice
        .space("scans")?
        .with_lease_ttl(Duration::from_secs(10));
    let key = plain
        .raw()
        .create_sealing_key(&[Open], &[bob.public_key()])
        .await?;
    let of_alice = plain.sealed(&key);
    let plain_of_bob = bob.space("scans")?.with_lease_ttl(LONG_TTL);
    let of_bob = plain_of_bob.sealed(&plain_of_bob.load_sealing_key(alice.public_key()).await?);
    let scan = random(100_000);
    let scans = template!["scan", ?Vec<u8>];
    of_alice.out(("scan", &scan)).await?;

    let claim = of_bob.claim(&scans).await?;
    assert_eq!(plain_of_bob.purge_own().await?, 0, "a claim keeps its file");
    claim.release().await?;
    assert_eq!(
        plain_of_bob.purge_own().await?,
        0,
        "so does a returned tuple"
    );
    until("the writer's file is deleted", async || {
        let usage = alice.file_usage().await.ok()?;
        usage
            .clients
            .values()
            .all(|bytes| *bytes == 0)
            .then_some(())
    })
    .await;
    let returned = of_alice.rd((&scans).with_author()).await?;
    assert!(returned.author.is_none() && returned.value.1 == scan);

    of_bob
        .claim(&scans)
        .await?
        .commit([("copy", &scan); 2])
        .await?;
    let copies = of_alice.rd_all(template!["copy", ?Vec<u8>]).await?;
    assert!(copies.len() == 2 && copies.iter().all(|copy| copy.1 == scan));
    Ok(())
}

/// Bob does not know that Alice has sealed the space.
#[tokio::test]
async fn plain_claim_skips_sealed_tuples() -> Outcome {
    let (_cluster, [alice, bob, _]) = with_faulty_replica(Behavior::Liar).await;
    let plain = alice.space("scans")?;
    let sealed = plain.sealed(&plain.raw().create_sealing_key(&[Open], &[]).await?);
    for size in [10, 100_000] {
        sealed.out(("scan", random(size))).await?;
    }
    let of_bob = bob.space("scans")?;
    let impatient = of_bob.with_timeout(Duration::from_secs(2));
    let refused = impatient.claim(template!["scan", _, _]).await;
    assert!(refused.is_err(), "{refused:?}");

    of_bob.out(("scan", 1, 2)).await?;
    let claim = of_bob.claim(template!["scan", _, _]).await?;
    assert_eq!(claim.tuple().1, 1.into());
    let scans = sealed.rd_all(template!["scan", ?Vec<u8>]).await?;
    assert_eq!(scans.len(), 2);
    Ok(())
}
