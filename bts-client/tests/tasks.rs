//! Task queues against a cluster.

mod cluster;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bts_client::Effect;
use bts_client::tasks::{Order, Priority, Progress, Push, TaskError, TaskState, Tasks};
use cluster::Cluster;

/// Short enough for a test, and long enough for four heartbeats on a busy machine.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(4);

async fn queue(cluster: &Cluster, name: &str) -> Tasks<u64, u64> {
    let client = cluster.client("alice").await;
    let space = client.space("farm").expect("a good name");
    space.tasks(name).heartbeat_timeout(HEARTBEAT_TIMEOUT)
}

async fn double(number: u64) -> u64 {
    2 * number
}

/// `push` reads once more after it has written. If that read fails, a caller that tries again would duplicate the task.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_push_that_fails_after_its_write_reports_a_possible_effect() {
    let cluster = Cluster::start();
    let client = cluster.client("alice").await;
    let space = client.space("farm").expect("a good name");
    let queue = space.tasks::<u64, u64>("numbers");
    let close_once_written = std::iter::from_fn(|| {
        let closing = async {
            while queue.list().await.expect("a quorum").is_empty() {}
            client.close().await;
        };
        tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(closing));
        None
    });
    let pushed = queue
        .push_all([1].into_iter().chain(close_once_written))
        .await;
    assert!(matches!(pushed, Err(TaskError::Space(it)) if it.effect() == Effect::Possible));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_have_one_result_each_and_the_queue_ends() {
    let cluster = Cluster::start();
    let queue = queue(&cluster, "numbers").await;
    let ids = queue.push_all(0..40).await.expect("a quorum");
    let worker = tokio::spawn({
        let queue = queue.clone();
        async move { queue.work(4, double).await }
    });
    let mut results = queue.results();
    let mut seen = BTreeSet::new();
    for _ in 0..40 {
        let finished = results.next().await.expect("more").expect("a quorum");
        assert_eq!(finished.result, Ok(2 * finished.task));
        assert!(seen.insert(finished.id), "a second result");
    }
    assert_eq!(seen, ids.into_iter().collect());
    queue.close().await.expect("a quorum");
    assert!(results.next().await.is_none());
    let worked = worker.await.expect("no panic").expect("a quorum");
    assert_eq!((worked.finished, worked.failed, worked.lost), (40, 0, 0));
    assert!(matches!(queue.push(1).await, Err(TaskError::Closed { .. })));
    assert_eq!(
        queue.clear().await.expect("a quorum"),
        0,
        "nothing is left behind"
    );
    queue.push(1).await.expect("the queue is open again");
}

/// The computation occupies its thread for three heartbeat timeouts. The worker still sends heartbeats.
#[tokio::test]
async fn tasks_that_compute_keep_their_claim() {
    let cluster = Cluster::start();
    let queue = queue(&cluster, "long").await;
    queue.push(1).await.expect("a quorum");
    queue.close().await.expect("a quorum");
    let runs = Arc::new(AtomicU32::new(0));
    let count = Arc::clone(&runs);
    let compute = move |number| {
        count.fetch_add(1, Ordering::Relaxed);
        async move {
            let began = Instant::now();
            while began.elapsed() < 3 * HEARTBEAT_TIMEOUT {
                thread::yield_now();
            }
            number
        }
    };
    let worked = queue.work(2, compute).await.expect("a quorum");
    assert_eq!((worked.finished, runs.load(Ordering::Relaxed)), (1, 1));
}

#[tokio::test]
async fn tasks_of_a_silent_worker_are_reassigned() {
    let cluster = Cluster::start();
    let queue = queue(&cluster, "lost").await;
    let id = queue.push(7).await.expect("a quorum");
    let (silent, late) = (queue.claim().await.expect("a task"), queue.claim());
    // Its heartbeats end, as if the process were gone.
    drop(silent);
    let watching = tokio::spawn({
        let queue = queue.clone();
        async move {
            queue
                .results()
                .next()
                .await
                .expect("a result")
                .expect("a quorum")
        }
    });
    let second = late.await.expect("the task returns");
    assert_eq!((second.id(), *second.task()), (id.as_str(), 7));

    // The second worker loses the task, and learns that when it delivers the result.
    assert!(queue.cancel(&id).await.expect("a quorum"));
    let refused = second.deliver(&14).await;
    assert!(
        matches!(refused, Err(TaskError::ClaimLost { .. })),
        "{refused:?}"
    );
    let result = watching.await.expect("no panic");
    assert_eq!(
        result.result.expect_err("cancelled").to_string(),
        "cancelled"
    );
}

#[tokio::test]
async fn tasks_that_fail_are_retried_a_limited_number_of_times() {
    let cluster = Cluster::start();
    let queue = queue(&cluster, "failing").await.attempts(2);
    queue.push(1).await.expect("a quorum");
    queue.push(2).await.expect("a quorum");
    queue.close().await.expect("a quorum");
    let odd = |number: u64| async move {
        assert!(number.is_multiple_of(2), "{number} is odd");
        Ok::<u64, String>(number)
    };
    let worked = queue.work(1, odd).await.expect("a quorum");
    assert_eq!((worked.finished, worked.failed), (1, 2));
    let listed = queue.list().await.expect("a quorum");
    assert_eq!(listed[0].state, TaskState::Failed);
    assert_eq!(listed[0].errors, ["panicked: 1 is odd"; 2]);

    let mut results = queue.results();
    while let Some(finished) = results.next().await {
        let finished = finished.expect("a quorum");
        assert_eq!(finished.result.is_ok(), finished.task == 2);
    }
    assert_eq!(queue.retry(&[]).await.expect("a quorum"), 1);
    let worked = queue.work(1, double).await.expect("a quorum");
    assert_eq!(worked.finished, 1);
}

#[tokio::test]
async fn tasks_wait_for_others_and_fail_with_them() {
    let cluster = Cluster::start();
    let queue = queue(&cluster, "graph").await.attempts(1);
    let first = queue.push(1).await.expect("a quorum");
    let bad = queue.push(13).await.expect("a quorum");
    let after = |ids: &[&String]| Push::default().after(ids.iter().map(|id| (*id).clone()));
    let second = queue
        .push_with(2, after(&[&first]))
        .await
        .expect("a quorum");
    queue
        .push_with(3, after(&[&first, &second]))
        .await
        .expect("a quorum");
    let doomed = queue
        .push_with(4, after(&[&first, &bad]))
        .await
        .expect("a quorum");
    queue
        .push_with(5, after(&[&doomed]))
        .await
        .expect("a quorum");
    queue.close().await.expect("a quorum");

    let order = Arc::new(std::sync::Mutex::new(Vec::new()));
    let seen = Arc::clone(&order);
    let run = move |number: u64| {
        seen.lock().expect("no panic").push(number);
        async move {
            if number == 13 {
                Err("unlucky")
            } else {
                Ok(number)
            }
        }
    };
    queue.work(3, run).await.expect("a quorum");
    let mut order = order.lock().expect("no panic").clone();
    order.retain(|number| *number != 13);
    assert_eq!(order, [1, 2, 3]);
    let listed = queue.list().await.expect("a quorum");
    let failed = listed.iter().filter(|task| task.state == TaskState::Failed);
    assert_eq!(failed.count(), 3, "{listed:#?}");
}

#[tokio::test]
async fn tasks_start_by_priority_or_age_on_request() {
    let cluster = Cluster::start();
    for (order, expected) in [(Order::Priority, [3, 1, 2]), (Order::Oldest, [1, 2, 3])] {
        let queue = queue(&cluster, &format!("{order:?}")).await.order(order);
        for (number, priority) in [
            (1, Priority::Normal),
            (2, Priority::Low),
            (3, Priority::High),
        ] {
            let push = Push::default().priority(priority);
            queue.push_with(number, push).await.expect("a quorum");
        }
        let mut claimed = Vec::new();
        for _ in 0..3 {
            let claim = queue.claim().await.expect("a task");
            claimed.push(*claim.task());
            claim.deliver(&0).await.expect("a quorum");
        }
        match order {
            Order::Priority => assert_eq!(claimed, expected),
            // A worker chooses among the oldest tasks at random.
            _ => assert_eq!(claimed.iter().sum::<u64>(), 6),
        }
    }
}

#[tokio::test]
async fn tasks_report_progress_and_can_be_cancelled() {
    let cluster = Cluster::start();
    let queue = queue(&cluster, "progress").await;
    let id = queue.push(1).await.expect("a quorum");
    queue.close().await.expect("a quorum");
    let run = |number, progress: Progress| async move {
        progress.report("12 % of frame 17");
        while !progress.is_lost() {
            thread::sleep(Duration::from_millis(10));
        }
        number
    };
    let worker = tokio::spawn({
        let queue = queue.clone();
        async move { queue.work_with(1, run).await }
    });
    loop {
        let listed = queue.list().await.expect("a quorum");
        if let TaskState::Running { progress, .. } = &listed.first().expect("it is there").state
            && progress == "12 % of frame 17"
        {
            break;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(queue.cancel(&id).await.expect("a quorum"));
    assert!(
        !queue.cancel(&id).await.expect("a quorum"),
        "it is no longer unfinished"
    );
    let worked = worker.await.expect("no panic").expect("a quorum");
    assert_eq!((worked.finished, worked.lost), (0, 1));
}

/// If a reader crashes before it confirms a result, the result is delivered again.
#[tokio::test]
async fn tasks_results_are_delivered_again_after_a_crash_of_the_reader() {
    let cluster = Cluster::start();
    let queue = queue(&cluster, "again").await;
    let id = queue.push(21).await.expect("a quorum");
    queue.close().await.expect("a quorum");
    queue.work(1, double).await.expect("a quorum");
    let mut results = queue.results();
    let first = results.next().await.expect("a result").expect("a quorum");
    drop(results);
    let mut results = queue.results();
    let again = results.next().await.expect("a result").expect("a quorum");
    assert_eq!((&first, &again.id), (&again, &id));
    results.finish().await.expect("a quorum");
    assert!(queue.results().next().await.is_none());
}

/// Programs that only claim tasks also return the tasks of crashed workers. This also works if new tasks arrive more often than
/// claims expire.
#[tokio::test]
async fn tasks_of_crashed_workers_return_without_a_call_of_work() {
    let cluster = Cluster::start();
    let queue = queue(&cluster, "claims").await;
    let id = queue.push(1).await.expect("a quorum");
    drop(queue.claim().await.expect("a task"));
    let again = async {
        loop {
            queue.push(2).await.expect("a quorum");
            let claim = queue.claim().await.expect("a quorum");
            if claim.id() == id {
                return;
            }
            claim.deliver(&4).await.expect("it has its claim");
            tokio::time::sleep(HEARTBEAT_TIMEOUT / 10).await;
        }
    };
    let again = tokio::time::timeout(60 * HEARTBEAT_TIMEOUT, again).await;
    again.expect("the claim has expired");
}

/// A function stops when its worker has ended, because another worker then gets the task.
#[tokio::test]
async fn tasks_stop_with_their_worker() {
    let cluster = Cluster::start();
    let queue = queue(&cluster, "stopped").await;
    queue.push(1).await.expect("a quorum");
    let (started, mut is_started) = tokio::sync::mpsc::unbounded_channel();
    let (stopped, mut is_stopped) = tokio::sync::mpsc::unbounded_channel();
    let run = move |number, progress: Progress| {
        let (started, stopped) = (started.clone(), stopped.clone());
        async move {
            started.send(()).expect("the test waits");
            while !progress.is_lost() {
                thread::sleep(Duration::from_millis(10));
            }
            stopped.send(()).expect("the test waits");
            number
        }
    };
    let worker = tokio::spawn({
        let queue = queue.clone();
        async move { queue.work_with(1, run).await }
    });
    is_started.recv().await.expect("it starts");
    worker.abort();
    let stopped = tokio::time::timeout(5 * HEARTBEAT_TIMEOUT, is_stopped.recv()).await;
    assert!(stopped.is_ok(), "the function still runs");
}

#[tokio::test]
async fn tasks_operations_time_out_without_a_quorum() {
    let mut cluster = Cluster::start();
    let client = cluster.client("alice").await;
    let space = client.space("farm").expect("a good name");
    let queue: Tasks<u64, u64> = space.tasks("jobs");
    let id = queue.push(1).await.expect("a quorum");
    cluster.stop(0);
    cluster.stop(1);
    let queue: Tasks<u64, u64> = space.with_timeout(Duration::from_millis(200)).tasks("jobs");
    let operations = async {
        assert!(matches!(queue.push(2).await, Err(TaskError::Space(_))));
        assert!(matches!(queue.list().await, Err(TaskError::Space(_))));
        assert!(matches!(queue.cancel(&id).await, Err(TaskError::Space(_))));
        assert!(matches!(queue.close().await, Err(TaskError::Space(_))));
    };
    let ended = tokio::time::timeout(Duration::from_secs(20), operations).await;
    ended.expect("each operation ends at its deadline");
}
