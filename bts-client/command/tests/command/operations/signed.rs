//! Signed tasks of clients that operators exclude, and the workers of dependencies and jobs.

use std::assert_matches;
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
    let named = queue.clone().with_workers([eve.public_key()]);
    let of_eve = eve.space("default")?.tasks::<u8, u8>("q");
    let of_eve = of_eve.trust([alice.public_key()]).allow_any_worker();
    let answered = named.push(1).await?;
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
    site.expect("ann cluster change --remove eve", 0, "done");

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
    assert_eq!((voted.wait().await?, answered.wait().await?), (4, 1));
    site.expect(
        &format!("ann cluster change --drop client/{}", eve.public_key()),
        0,
        "done",
    );
    assert_matches!(
        answered.wait().await,
        Err(bts_client::Error::TaskGone { .. })
    );
    Ok(())
}

#[test]
fn only_workers_that_the_submitter_names_finish_a_dependency() {
    let site = Site::with_processes(1, "", "");
    site.expect(
        "echo test | alice tasks push q --id a --workers ann --readers all",
        0,
        "",
    );
    site.expect(
        "echo deploy | alice tasks push q --id b --after a --workers bob",
        0,
        "",
    );
    site.expect("eve tasks work q --until-empty -- echo forged", 0, "");
    site.expect("eve tasks cancel q alice/a || echo refused", 0, "refused");
    site.expect("alice tasks show q b", 0, "blocked");
    site.expect("ann tasks work q --until-empty -- cat", 0, "");
    site.expect("bob tasks work q --until-empty --trust alice -- cat", 0, "");
    site.expect("alice tasks wait q b", 0, "deploy");
    site.expect("bob tasks results q | wc -l", 0, "0");
    site.expect("bob tasks results q --trust alice | wc -l", 0, "2");
}

#[test]
fn resume_keeps_no_success_of_an_unnamed_worker() {
    let site = Site::with_processes(1, "", "");
    let job = |name, options| {
        format!("echo 1 | alice tasks map q --job {name} --resume {options} -- cat")
    };
    site.expect(&job("open", ""), 0, "1");
    site.expect(&job("open", "--workers bob"), 2, "the workers changed");
    site.expect(&job("named", "--workers bob"), 0, "1");
    site.expect(&job("named", "--workers ann"), 0, "1");
    site.expect(&job("named", ""), 2, "names its workers");
    site.expect(
        &job("named", "--workers bob --attesters bob"),
        2,
        "cannot be used with",
    );
}
