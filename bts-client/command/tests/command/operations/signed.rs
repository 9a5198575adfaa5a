//! Signed tasks of clients that operators exclude, and of workers that do not trust each other.

use std::time::Duration;

use bts_client::tasks::{self, Check, Push};

use crate::site::{Outcome, Site};

#[tokio::test]
async fn signatures_of_an_excluded_client_count_for_nothing() -> Outcome {
    let site = Site::with_processes(1, "", "");
    let alice = site.client("alice").await;
    let eve = site.client("eve").await;
    let queue = alice.space("default")?.tasks::<u8, u8>("q");
    let queue = queue.trust([eve.public_key()]);
    let of_eve = eve.space("default")?.tasks::<u8, u8>("q");
    let of_eve = of_eve.trust([alice.public_key()]);
    let answered = queue.push(1).await?;
    let claim = of_eve.worker().claim().await?;
    claim.finish(tasks::Outcome::Done(1)).await?;
    let voted = queue
        .clone()
        .checked(Check::by([eve.public_key()]))?
        .push(4)
        .await?;
    let claim = of_eve.worker().claim().await?;
    claim.finish(tasks::Outcome::Done(4)).await?;
    of_eve.push_with(2, Push::default().id("plain")).await?;
    let checked = of_eve.checked(Check::by([alice.public_key()]))?;
    checked.push_with(3, Push::default().id("checked")).await?;
    site.expect("ann admin change --remove eve", 0, "done");

    let worker = queue.worker();
    for id in ["plain", "checked"].map(|id| format!("{}/{id}", eve.public_key())) {
        let declined = async {
            while !format!("{:?}", queue.task(&id).info().await).contains("does not admit") {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::select! {
            claim = worker.claim() => panic!("{} runs", claim?.attempt().id()),
            declined = tokio::time::timeout(Duration::from_secs(120), declined) => declined?,
        }
    }
    assert!(voted.wait().await.is_err());
    let error = answered.wait().await.expect_err("eve has signed it");
    assert!(error.to_string().contains("does not admit"), "{error}");
    Ok(())
}

#[tokio::test]
async fn only_workers_that_the_submitter_names_finish_a_dependency() -> Outcome {
    let site = Site::with_processes(1, "", "");
    let alice = site.client("alice").await.public_key();
    for (name, code, text) in [("ann", 0, "deploy"), ("eve", 1, "lacks the signature")] {
        site.expect("echo test | alice tasks push q --id a", 0, "");
        let queue = site
            .client(name)
            .await
            .space("default")?
            .tasks::<String, u8>("q");
        let claim = queue
            .trust([alice])
            .worker()
            .claim_ttl(Duration::MAX)
            .claim()
            .await?;
        let push = "echo deploy | alice tasks push q --id b --after a --trust ann,bob";
        site.expect(push, 0, "");
        claim.finish(tasks::Outcome::Done(1)).await?;
        site.expect("bob tasks work q --until-empty --trust alice -- cat", 0, "");
        site.expect("alice tasks wait q b", code, text);
        site.expect("alice tasks rm q a b", 0, "");
    }
    Ok(())
}
