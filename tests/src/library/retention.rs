//! Checks how long results stay: unread ones for ever, read ones for a day, and those of a job for a
//! week. Workers with advanced clocks stand for the later days.

use std::sync::Arc;
use std::time::Duration;

use bts_client::Error;
use bts_client::tasks::{Resume, TaskState, Tasks};
use futures_util::TryStreamExt;
use tokio::time::timeout;

use super::lab::{Faults, Lab, Program};

const HOUR: Duration = Duration::from_secs(3600);
const SHIFT: Duration = Duration::from_secs(30);

pub(super) async fn run(lab: &Arc<Lab>) {
    let submitted = lab.run("alice", Faults::None, submit).await;
    lab.check(submitted.and_then(Result::ok).ok_or("the tasks end".into()));
    for (hours, expected) in [(23, 3), (25, 2), (167, 2), (169, 1), (9000, 1)] {
        let work = async move |program: Program| {
            program.process.advance_clock(hours * HOUR);
            let _ = timeout(SHIFT, serve(queue_of(&program))).await;
            queue_of(&program).info().await
        };
        let info = lab.run("w1", Faults::None, work).await.and_then(Result::ok);
        let left = info.map(|info| info.count(TaskState::Done));
        if left != Some(expected) {
            let broken = format!("{expected} results stay for {hours} hours, not {left:?}");
            lab.ledger().violate(broken);
        }
    }
}

/// Leaves an unread result, a read one, and a read one of a job.
async fn submit(program: Program) -> Result<(), Error> {
    let queue = queue_of(&program);
    let submitting = async {
        queue.push(1).await?;
        queue.push(2).await?.wait().await?;
        let job = queue.map_job("job", [3], Resume::No).await?;
        job.try_collect::<Vec<_>>().await.map(drop)
    };
    tokio::select! {
        biased;
        submitted = submitting => submitted,
        ended = serve(queue.clone()) => ended,
    }
}

async fn serve(queue: Tasks<u64, u64>) -> Result<(), Error> {
    queue.worker().run(async |task, _| task).await.map(drop)
}

fn queue_of(program: &Program) -> Tasks<u64, u64> {
    program.space.tasks("kept")
}
