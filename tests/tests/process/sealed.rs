//! Sealed spaces, beside a lying replica and a malicious client.

use std::assert_matches;
use std::time::Duration;

use bts_client::SealingKeyError;
use bts_client::seal::Protection::{Matchable, Open, Secret};
use bts_client::{Error, Prefix, Query, template};
use bts_tests::faulty::Behavior;

use crate::large::{Outcome, random, with_faulty_replica};

#[tokio::test]
async fn sealed_tuples_are_readable_only_for_members() -> Outcome {
    let (_cluster, clients) = with_faulty_replica(Behavior::Liar).await;
    let [founder, bob_key, carol_key] = clients.each_ref().map(|client| client.public_key());
    let [alice, bob, carol] = clients
        .each_ref()
        .map(|client| client.space("payroll.sealed").expect("a name"));
    let key = alice
        .create_sealing_key(&[Open, Matchable, Secret], &[bob_key])
        .await?;
    let (of_alice, of_bob) = (
        alice.sealed(&key),
        bob.sealed(&bob.load_sealing_key(founder).await?),
    );
    let refused = carol.load_sealing_key(founder).await;
    assert_matches!(
        refused,
        Err(Error::SealingKey(SealingKeyError::NotAMember { .. }))
    );

    of_alice.out(("salary", "dave", "classified")).await?;
    let stored = carol.raw().rd(template!["salary", _, _, _, _]).await?;
    let shown = bts_core::codec::encode(&stored).escape_ascii().to_string();
    assert!(!shown.contains("dave") && !shown.contains("classified"));
    let dave = template!["salary", "dave", ?String];
    let old = of_bob
        .swap((&dave).with_author(), |old| {
            ("salary", "dave", old.value.2 + "!")
        })
        .await?;
    assert!(old.author == Some(founder) && old.value.2 == "classified");
    assert_eq!(of_bob.rdp(template!["salary", "eve", _]).await?, None);

    assert_eq!(of_bob.count(template![Prefix("sal"), _, _]).await?, 1);
    let hidden = of_bob.rdp(template!["salary", Prefix("d"), _]).await;
    assert_matches!(hidden, Err(Error::Malformed(_)));

    of_alice.out(("balance", "dave", -1)).await?;
    assert_eq!(of_bob.rd_all(template!["balance", _, ?u64]).await?, []);

    // A client that may write cannot repeat a sealed tuple under its own name.
    assert_eq!(of_alice.take(&dave).await?.2, "classified!");
    carol.raw().out(&stored).await?;
    assert_eq!(of_bob.inp(&dave).await?, None);
    assert!(of_bob.raw().inp(template![_, _, _, _, _]).await?.is_some());

    // The stored tuples have almost exactly the maximum size.
    for size in 65_370..65_410 {
        of_bob.out(("edge", 1, random(size))).await?;
        of_bob.take(template!["edge", _, _]).await?;
    }

    // Bob's handle does not know the new key yet, but must not use the old one.
    let scan = random(300_000);
    of_bob.out(("scan", "old", &scan)).await?;
    bob.load_sealing_key(founder)
        .await?
        .replace(&[carol_key], &[founder])
        .await?;
    of_bob.out(("scan", "new", &scan)).await?;
    let of_carol = carol.sealed(&carol.load_sealing_key(founder).await?);
    let scans = of_carol.rd_all(template!["scan", _, ?Vec<u8>]).await?;
    assert!(scans.len() == 2 && scans.iter().all(|tuple| tuple.2 == scan));
    assert_matches!(
        of_alice.rdp(template!["scan", "new", _]).await,
        Err(Error::SealingKey(SealingKeyError::NotAMember { .. }))
    );
    assert!(of_alice.out(("salary", "alice", 1)).await.is_err());
    assert!(of_alice.inp(template!["scan", "old", _]).await.is_err());
    assert!(key.replace(&[founder], &[]).await.is_err());
    Ok(())
}

#[tokio::test]
async fn sealed_concurrent_replacements_of_the_key_both_count() -> Outcome {
    let (cluster, clients) = with_faulty_replica(Behavior::Liar).await;
    let [founder, bob, carol] = clients.each_ref().map(|client| client.public_key());
    let dave = [cluster.client(0).await.public_key()];
    let one = clients[0]
        .space("payroll.sealed")?
        .create_sealing_key(&[], &[bob, carol])
        .await?;
    let other = clients[1]
        .space("payroll.sealed")?
        .load_sealing_key(founder)
        .await?;
    tokio::try_join!(
        one.replace(&dave, &[]),
        other.replace(&[], std::slice::from_ref(&carol))
    )?;
    assert_eq!(one.members().await?, [founder, bob, dave[0]].into());
    Ok(())
}

/// A tuple that is put back has a new signer, so the client must seal it again.
#[tokio::test]
async fn sealed_cancelled_takes_lose_no_tuple() -> Outcome {
    let (_cluster, [writer, taker, _]) = with_faulty_replica(Behavior::Liar).await;
    let key = writer
        .space("jobs.sealed")?
        .create_sealing_key(&[Open], &[taker.public_key()])
        .await?;
    writer
        .space("jobs.sealed")?
        .sealed(&key)
        .out_all((0..40).map(|number| ("job", number)))
        .await?;
    let key = taker
        .space("jobs.sealed")?
        .load_sealing_key(writer.public_key())
        .await?;
    let (jobs, query) = (
        taker.space("jobs.sealed")?.sealed(&key),
        template!["job", ?u64],
    );
    let mut taken = Vec::new();
    for step in 1..=12 {
        let patience = Duration::from_millis(step * step * 3);
        let done = tokio::time::timeout(patience, jobs.take_up_to(3, &query)).await;
        taken.extend(done.ok().transpose()?.into_iter().flatten());
    }
    while taken.len() < 40 {
        taken.push(jobs.take(&query).await?);
    }
    taken.sort();
    assert!(taken.iter().map(|job| job.1).eq(0..40));
    Ok(())
}
