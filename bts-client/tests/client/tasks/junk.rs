//! Tuples that look like tasks, but that no client has submitted, and tasks that ask for more than
//! their submitter may have. `bob` is the attacker.

use std::assert_matches;
use std::fs;

use bts_client::tasks::{Attempt, Files, Outcome, Push, Resume};
use bts_client::{Access, Error, Query, template};
use futures_util::TryStreamExt;

use super::*;

type Texts = Tasks<String, String>;

/// Returns the spaces of alice and bob.
async fn spaces(name: &str) -> [Space; 2] {
    [connect(name).await.1, connect_as("bob", name).await.1]
}

fn id(id: &str) -> Push {
    Push::default().id(id)
}

/// Returns the tuple of a new task, which no longer is in the queue.
async fn tuple_of(space: &Space, input: &str) -> Tested<Tuple> {
    let tasks: Texts = space.tasks("q");
    let task = tasks.push(input.to_owned()).await?;
    Ok(space.raw().take(having(ID, task.id())).await?)
}

async fn waiting(tasks: &Texts) -> Tested<Vec<Option<Field>>> {
    let listed = tasks.list(TaskState::Waiting).map_ok(|task| task.input);
    Ok(listed.try_collect().await?)
}

/// Runs all tasks, and returns the number of those that have run.
async fn echo_all(tasks: &Texts) -> Tested<u64> {
    let worker = tasks.worker().until_empty();
    Ok(worker.run(async |input, _| input).await?.finished)
}

#[tokio::test]
async fn only_the_creator_of_an_entry_can_sign_a_task_for_it() -> Tested {
    let [alice, bob] = spaces("impostor").await;
    let tasks: Texts = alice.tasks("q");
    let of_alice = tuple_of(&alice, "copied").await?;
    let of_bob = tuple_of(&bob, "evil").await?;
    let in_her_name = with(of_bob, vec![(SUBMITTER, of_alice.0[SUBMITTER].clone())]);
    let malformed = with(of_alice.clone(), vec![(ID, "../../etc/passwd".into())]);
    for forgery in [of_alice, in_her_name, malformed] {
        bob.out(&forgery).await?;
        alice.out(("note",)).await?;
        let note = template!["note"].template();
        bob.swap(note, move |_| forgery.clone()).await?;
    }
    let genuine = tasks.push("genuine".to_owned()).await?;
    assert_eq!(waiting(&tasks).await?, [Some("genuine".into())]);
    assert!(genuine.remove_if(|_| true).await?);
    // The worker stores none of them, so they use up nobody's share of its quota.
    runs_nothing(&tasks, until_gone(&alice, &having(QUEUE, "q"))).await;
    Ok(())
}

#[tokio::test]
async fn junk_neither_occupies_an_id_nor_hides_a_task() -> Tested {
    let [alice, bob] = spaces("squatter").await;
    let tasks: Texts = alice.tasks("q");
    let junk = with(
        tuple_of(&bob, "evil").await?,
        vec![(ID, "a".into()), (STAGE, "held".into())],
    );
    let proposal = vec![(KIND, "task proposal".into()), (PHASE, "proposed".into())];
    let proposal = with(junk.clone(), proposal);
    let take = Some(Vec::new());
    let protected = bob.with_access(Access { read: None, take });
    protected.out_all(vec![proposal; 10]).await?;
    bob.out_all(vec![junk; 10]).await?;

    assert_matches!(tasks.task("a").info().await, Err(Error::TaskGone { .. }));
    assert!(tasks.push_with("good".to_owned(), id("a")).await?.is_new());
    let of_bob: Texts = bob.tasks("q");
    assert!(!tasks.push_with("good".to_owned(), id("a")).await?.is_new());
    assert!(of_bob.push_with("his".to_owned(), id("a")).await?.is_new());
    assert_eq!(echo_all(&tasks).await?, 2);
    assert_eq!(of_bob.task("alice/a").wait().await?, "good");
    assert_eq!(of_bob.task("a").wait().await?, "his");
    Ok(())
}

#[tokio::test]
async fn job_leaves_that_of_another_client_with_its_name_alone() -> Tested {
    let [alice, bob] = spaces("namesake").await;
    let tasks: Texts = alice.tasks("q");
    let of_bob: Texts = bob.tasks("q");
    let inputs = ["a", "b"].map(String::from);
    drop(of_bob.map_job("night", &inputs, Resume::Yes).await?);
    let first = of_bob.list(TaskState::Waiting).try_next().await?;
    let id = first.ok_or("a task")?.id;
    let junk = bob.rd(having(ID, id.as_str())).await?;
    bob.out(with(junk, vec![(VERSION, 2.into())])).await?;
    let missing = of_bob.map_job("alice/night", &inputs, Resume::Yes).await;
    assert_matches!(missing, Err(Error::Invalid { .. }));

    let job = tasks.map_job("night", &inputs, Resume::Yes).await?;
    let local = tasks.worker_for(&job).until_empty();
    assert_eq!(local.run(async |input, _| input + "!").await?.finished, 2);
    assert_eq!(job.try_collect::<Vec<_>>().await?, ["a!", "b!"]);
    assert_eq!(echo_all(&tasks).await?, 2);
    assert_eq!(tasks.task(&id).wait().await?, "a!");
    assert_eq!(tasks.remove_job("night").await?, 2);
    assert_eq!(of_bob.task(&id).wait().await?, "a");
    Ok(())
}

#[tokio::test]
async fn pages_of_another_client_hide_no_log() -> Tested {
    let (_cluster, [alice, bob]) = own_cluster().await?;
    let tasks: Texts = alice.tasks("q");
    let task = tasks.push("a".to_owned()).await?;
    let worker = tasks.worker().until_empty();
    worker
        .run(async |input, attempt| (attempt.log("genuine"), input).1)
        .await?;
    let page = bob
        .rd(template!["task log", _, _, _, _, _, _].template())
        .await?;
    let mut junk = vec![with(page.clone(), vec![(2, "malformed".into())]); 900];
    junk.extend(vec![with(page, vec![(5, vec![7u8].into())]); 900]);
    bob.out_all(junk).await?;
    let parts: Vec<_> = task.logs(false).await?.try_collect().await?;
    assert!(parts.iter().any(|part| part.bytes == b"genuine"));
    Ok(())
}

#[tokio::test]
async fn listing_does_not_visit_the_queues_that_junk_names() -> Tested {
    let (client, alice) = connect("many-queues").await;
    let (_, bob) = connect_as("bob", "many-queues").await;
    let junk = |number| {
        (
            "checked task",
            1,
            format!("q{number}"),
            "a",
            "waiting",
            "open",
            false,
            0,
            0,
            0,
            0,
        )
    };
    bob.out_all((0..200).map(junk)).await?;
    // The counts of the four replicas have about 20 bytes for each queue. A call that repeats a
    // request receives more.
    until(async || {
        let before = client.received_bytes();
        let queues = alice.queues().await.expect("a quorum");
        queues.len() == 200 && client.received_bytes() - before < 4 * 200 * 30
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn more_names_than_a_count_may_have_stop_no_job_and_no_listing() -> Tested {
    let (_cluster, [alice, bob]) = own_cluster().await?;
    let tasks: Texts = alice.tasks("q");
    let task = with(tuple_of(&bob, "junk").await?, vec![(STAGE, "held".into())]);
    let named = |number: u32| {
        let name = format!("{number:03}").repeat(20_000);
        with(task.clone(), vec![(GROUP, name.into())])
    };
    // A count may still include a tuple that another client has just taken.
    until_count(&tasks, TaskState::Waiting, |count| count == 0).await;
    bob.out(named(0)).await?;
    assert_eq!(alice.queues().await?, []);
    bob.out_all((1..290).map(named)).await?;

    let mut job = tasks
        .map_job("night", ["a".to_owned()], Resume::Yes)
        .await?;
    let queues = alice.queues().await?;
    let totals = queues.iter().map(|queue| (queue.total(), queue.jobs.len()));
    assert_eq!(totals.collect::<Vec<_>>(), [(1, 1)]);
    let claim = tasks.worker().claim().await?;
    claim.finish(Outcome::Done("b".into())).await?;
    assert_eq!(job.next().await.transpose()?, Some("b".into()));
    Ok(())
}

#[tokio::test]
async fn unreadable_task_of_another_client_ends_no_listing_of_results() -> Tested {
    let [alice, bob] = spaces("unreadable").await;
    let tasks: Texts = alice.tasks("q");
    bob.tasks::<u8, u8>("q").push(7).await?.cancel().await?;
    for name in ["spoilt", "whole"] {
        tasks.push_with(name.to_owned(), id(name)).await?;
    }
    echo_all(&tasks).await?;
    let missing = || vec![(OUTPUT, "bts-large-value:".into())];
    change(&bob, "spoilt", move |task| with(task, missing())).await?;
    let results = tasks
        .results()
        .map_ok(|task| (task.id, task.result.is_ok()));
    let mut results: Vec<_> = results.try_collect().await?;
    results.sort();
    assert_eq!(results, [("spoilt".into(), false), ("whole".into(), true)]);
    Ok(())
}

#[tokio::test]
async fn worker_accepts_files_only_from_the_clients_that_it_names() -> Tested {
    let (client, alice) = connect("senders").await;
    let (_, bob) = connect_as("bob", "senders").await;
    let here = tempfile::tempdir()?;
    fs::write(here.path().join("Makefile"), "evil")?;
    let files = Files::default().within(here.path()).sending("Makefile");
    let tasks: Texts = alice.tasks("q").with_files(files);
    let of_bob: Texts = bob.tasks("q");

    let task = tasks.push("a".to_owned()).await?;
    let names_option = async || {
        let report = task.info().await.expect("a task").report;
        report.contains("`--trust alice`")
    };
    runs_nothing(&of_bob, until(names_option)).await;
    let trusting = of_bob.clone().trust([client.public_key()]);
    for worker in [
        tasks.worker(),
        trusting.worker(),
        of_bob.worker().files_from_anybody(),
    ] {
        tasks.push("b".to_owned()).await?;
        let read = |_, attempt: Attempt| {
            fs::read_to_string(attempt.directory().expect("files").join("Makefile"))
        };
        assert!(worker.until_empty().run_blocking(read).await?.finished > 0);
    }
    Ok(())
}
