//! Tasks that a malicious submitter signs to make use of the rights of a worker. The public
//! interface cannot write them.

use std::time::Duration;

use bts_cluster::Cluster;
use bts_core::template::{Pattern, Template};
use futures_util::TryStreamExt;

use super::latch::{Awaited, Dependencies};
use super::{Queue, Signed, Stored};
use crate::access::Access;
use crate::large;
use crate::large::source::{Bytes, Source};
use crate::tasks::Outcome;
use crate::tasks::record::bundle::{Bundle, Manifest};
use crate::tasks::record::log::Page;
use crate::tasks::record::parts::Layout;
use crate::tasks::record::tuple::Storage;
use crate::tasks::record::{Form, Status, Task, Terms};
use crate::tasks::{Attempt, Files};
use crate::tuple::{Field, Tuple};
use crate::{Client, Config, Space};

type Tested<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// Returns a space of the worker's client, and the queue of the attacker.
async fn start(cluster: &Cluster) -> Tested<(Space, Queue)> {
    let open = async |name| -> Tested<Space> {
        let client = Client::connect(Config::load(cluster.settings(name))?).await?;
        Ok(client.space("default")?.without_timeout())
    };
    Ok((open("alice").await?, Queue::new(&open("eve").await?, "q")))
}

async fn submit(queue: &Queue, task: Task) -> Tested<Stored> {
    let draft = queue.draft(task, Access::default(), Task::content);
    let (entry, _) = queue.entries().write_draft(draft).await?;
    Ok(queue.current(&entry).await?.ok_or("it is a task")?)
}

fn only_for(space: &Space) -> Space {
    let me = Some(vec![space.entries.shared.public_key()]);
    space.with_access(Access {
        read: me.clone(),
        take: me,
    })
}

#[tokio::test]
async fn worker_fetches_only_the_large_values_of_the_submitter() -> Tested {
    let cluster = Cluster::start(4, &["alice", "eve"])?;
    let (alice, eve) = start(&cluster).await?;
    only_for(&alice).out(("secret".repeat(20_000),)).await?;
    let stored = alice.raw().rd(Template::new(vec![Pattern::Any])).await?;
    let reference = stored.0[0].clone();
    let foreign_files = Manifest {
        author: alice.entries.shared.public_key(),
        files: [].into(),
        returns: Vec::new(),
    };
    let worker = alice
        .tasks::<Field, Field>("q")
        .worker()
        .files_from_anybody();
    let foreign_parts = Layout {
        parts: vec![reference.clone()],
        inputs: vec![vec![0]],
    };
    for (form, input) in [
        (Form::Value, reference),
        (Form::Parts(1), foreign_parts.pack()),
        (Form::Files, foreign_files.with_value(false.into())),
    ] {
        let terms = Terms {
            form,
            ..Terms::default()
        };
        let entry = submit(&eve, eve.new_task(input, terms)).await?.version;
        let declined = async {
            loop {
                let task = eve.current(&entry).await?.ok_or("it stays")?.task;
                if let Status::Declined(_) = task.status {
                    return Tested::Ok(task.history.report);
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::select! {
            _ = worker.claim() => panic!("the task of the form {form:?} runs"),
            report = declined => assert!(report?.ends_with("another client")),
        }
    }
    Ok(())
}

#[tokio::test]
async fn worker_removes_only_the_latches_of_the_submitter() -> Tested {
    let cluster = Cluster::start(4, &["alice", "eve"])?;
    let (alice, eve) = start(&cluster).await?;
    let tuple = Tuple(vec![1.into(), 2.into(), 3.into(), 4.into()]);
    only_for(&alice).out(&tuple).await?;
    let template = Template::from(tuple);
    let victim = alice.entries.find(template.clone(), false).await?;
    let latch = victim.ok_or("a tuple")?.id;
    let mut task = eve.new_task(false.into(), Terms::default());
    let awaited = Awaited {
        submitter: eve.me(),
        id: "a".into(),
        digest: eve.digest_of(&latch, &task),
        workers: None,
        latch,
    };
    let dependencies = Dependencies {
        list: vec![awaited],
        are_shared: false,
    };
    task.dependencies = dependencies.to_field();
    submit(&eve, task).await?;
    let worker = alice.tasks::<Field, Field>("q").worker();
    let claim = worker.claim().await?;
    claim.finish(Outcome::Done(false.into())).await?;
    assert!(alice.rdp(template).await?.is_some());
    Ok(())
}

#[tokio::test]
async fn task_with_the_same_id_and_terms_has_another_log() -> Tested {
    let cluster = Cluster::start(4, &["alice", "eve"])?;
    let (alice, eve) = start(&cluster).await?;
    let tasks = alice.tasks::<String, String>("q");
    let run_all = || {
        let worker = tasks.worker().until_empty();
        worker.run(async |input, attempt| (attempt.log(&input), input).1)
    };
    let genuine = tasks.push("genuine".to_owned()).await?;
    let mut imitation = eve
        .find(alice.entries.shared.public_key(), genuine.id())
        .await?
        .ok_or("a task")?
        .task;
    run_all().await?;
    imitation.input = "imitated".into();
    submit(&eve, imitation).await?;
    assert_eq!(run_all().await?.finished, 1);
    let parts = tasks.task(genuine.id()).logs(false).await?;
    let parts: Vec<_> = parts.map_ok(|part| part.bytes).try_collect().await?;
    assert_eq!(parts, [b"genuine"]);
    Ok(())
}

/// Replicas that lie together could say that a named worker has written this.
#[tokio::test]
async fn signature_of_a_stranger_proves_no_outcome() -> Tested {
    let cluster = Cluster::start(4, &["alice", "eve"])?;
    let (alice, eve) = start(&cluster).await?;
    let tasks = alice.tasks::<u8, u8>("q").with_workers([]);
    let handle = tasks.push(1).await?;
    let queue = &tasks.queue;
    let stored = queue.find(queue.me(), handle.id()).await?.ok_or("a task")?;
    let found = queue.entries().find(queue.tasks([]), false).await?;
    let mut found = found.ok_or("a task")?;
    for status in [Status::Done, Status::Cancelled] {
        for (signer, is_named) in [(queue, true), (&eve, false)] {
            let mut task = Task {
                status: status.clone(),
                ..stored.task.clone()
            };
            task.history.signature = signer.sign_outcome(&stored, &task);
            found.tuple = stored.next_content(&task).tuple;
            assert_eq!(queue.verify(&found).is_ok(), is_named);
            task.history.errors.push("forged".into());
            found.tuple = stored.next_content(&task).tuple;
            assert!(queue.verify(&found).is_err());
        }
    }

    for (writer, signer, number) in [(queue, queue, 0), (queue, &eve, 1), (&eve, &eve, 2)] {
        let page = Page {
            started: number,
            attempt: 1,
            number: 0,
            bytes: vec![number as u8],
        };
        let signature = signer.sign(&stored, Signed::Log(&page));
        writer
            .space
            .out(page.tuple(&stored.log_name(), signature))
            .await?;
    }
    let log: Vec<_> = handle.logs(false).await?.try_collect().await?;
    assert!(log.len() == 1 && log[0].bytes == [0], "{log:?}");
    Ok(())
}

#[test]
fn frozen_latches_are_kept() {
    let all: Dependencies = crate::golden::decode("task.dependencies");
    let awaited = &all.list[0];
    let parts = (awaited.digest.0, awaited.workers, awaited.latch.version());
    assert_eq!(parts, ([5; 32], Some([6; 32]), 3));
    assert!(all.are_shared && awaited.id == "a");
    crate::golden::decode::<super::trust::Proof>("task.proof");
}

#[test]
fn frozen_tuples_keep_their_names_and_lengths() {
    use super::{HEARTBEAT, HEARTBEAT_FIELDS, job_list, latch, presence};
    use crate::tasks::checked;
    use crate::tasks::record::{log, tuple};

    let records = [tuple::TASK, tuple::RUN, tuple::PROPOSAL, tuple::CHARGE];
    let all = records
        .map(|kind| (kind, tuple::FIELDS))
        .into_iter()
        .chain([
            (log::LOG, log::FIELDS),
            (latch::LATCH, latch::FIELDS),
            (job_list::JOB_LIST, job_list::FIELDS),
            // Nothing reads this counter, which expires after a day.
            ("task drops", 3),
            (presence::WORKER, presence::FIELDS),
            (HEARTBEAT, HEARTBEAT_FIELDS),
            (checked::CHECKED, checked::FIELDS),
        ]);
    let all: Vec<_> = all
        .map(|(kind, fields)| format!("{kind} {fields}"))
        .collect();
    assert_eq!(all.join(", "), crate::golden::text("task.tuples"));
}

#[test]
fn frozen_acknowledgements_are_read() {
    use super::acknowledgements::{Listed, READ};

    let (kind, results): (String, Vec<Listed>) = crate::golden::decode("task.read");
    assert_eq!((kind.as_str(), results[0].place()), (READ, 3));
}

#[tokio::test]
async fn uploads_wait_while_too_many_have_no_tuple() -> Tested {
    let cluster = Cluster::start(1, &["alice", "eve"])?;
    let (alice, _) = start(&cluster).await?;
    let unattached = &alice.entries.shared.transfers.unattached;
    let free = unattached.available_permits();
    let source = Source::scan(Bytes::Memory(vec![1]), None, |_| {})?;
    let uploads = large::upload(&alice.entries, vec![source; 2], None).await?;
    let _others = unattached.try_acquire_many(free as u32 - 2)?;
    let write = || ("large".repeat(20_000),);
    let hasty = alice.with_timeout(Duration::from_millis(100));
    assert!(hasty.out(write()).await.is_err());
    assert_eq!(unattached.available_permits(), 0);
    drop(uploads);
    alice.out(write()).await?;
    Ok(())
}

/// Such a submitter could not read a pack.
#[tokio::test(flavor = "multi_thread")]
async fn worker_packs_nothing_for_a_submitter_of_an_earlier_release() -> Tested {
    let cluster = Cluster::start(1, &["alice", "eve"])?;
    let (alice, eve) = start(&cluster).await?;
    let files = Files::default().returning("*").results("unused");
    let eve = eve.with_files(files);
    let mut entries = Vec::new();
    for accepts_packs in [false, true] {
        let mut task = eve.new_task(false.into(), Terms::default());
        eve.pack(&mut task, false).await?;
        let mut stored = submit(&eve, task).await?;
        assert!(stored.task.history.accepts_packs);
        stored.task.history.accepts_packs = accepts_packs;
        let content = stored.task.content(Storage {
            access: &stored.access,
            submitter: eve.me(),
            size: 0,
            now: 0,
        });
        (eve.entries()
            .compare_and_swap(&stored.version, stored.hash, Some(content)))
        .await?;
        entries.push((stored.version, accepts_packs));
    }
    let worker = alice.tasks::<Field, ()>("q").worker().files_from_anybody();
    let create = |_, attempt: Attempt| {
        let directory = attempt.directory().expect("a task with files");
        ["a", "b", "c", "d"]
            .iter()
            .try_for_each(|name| std::fs::write(directory.join(name), name))
    };
    worker.until_empty().run_blocking(create).await?;
    for (entry, accepts_packs) in entries {
        let finished = eve.current(&entry).await?.ok_or("it is kept")?;
        let output = Bundle::open(Form::Files, finished.task.output)?;
        let files = output.manifest.ok_or("a manifest")?.files;
        let packed = files.values().filter(|file| file.extent.is_some());
        assert_eq!(packed.count(), if accepts_packs { 4 } else { 0 });
    }
    Ok(())
}
