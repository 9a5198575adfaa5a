//! The programs that wait for the end of the computation, and that look for hidden tuples. Both act
//! right after the steps of commits, when a mistake is most likely to show.

use std::collections::BTreeMap;
use std::time::Duration;

use bts_client::{Event, Mode, Space, Template};
use tokio::time::sleep;

use super::{counts, nodes, recover_from, round_trips_up_to, template_of};
use crate::library::lab::{Lab, Program};
use crate::library::tree::Checked;

/// Without faults, all replicas have applied a decision after this time.
const SPREADING_TIME: Duration = Duration::from_secs(1);

/// Calls `wait_none` until it returns. Each new call begins with frequent polls.
pub(super) async fn wait<M: Mode>(program: &Program, space: &Space<M>) -> Checked {
    let lab = &program.lab;
    loop {
        tokio::select! {
            waited = space.wait_none(nodes()) => match waited {
                Ok(()) => break,
                Err(error) => recover_from(program, &error).await,
            },
            () = after_a_step(lab) => {}
        }
    }
    lab.ledger().mark("wait_none returns among faults");
    lab.tree().check_finished()
}

/// Reads, lists, counts and watches until the process dies.
pub(super) async fn read<M: Mode>(program: &Program, space: &Space<M>) -> Checked {
    let template = if program.lab.rng().chance(700) {
        nodes()
    } else {
        counts()
    };
    let reading = async {
        loop {
            after_a_step(&program.lab).await;
            read_once(&program.lab, space, template.clone()).await?;
        }
    };
    tokio::select! {
        checked = reading => checked,
        checked = watch(program, space, &template) => checked,
    }
}

async fn read_once<M: Mode>(lab: &Lab, space: &Space<M>, template: Template) -> Checked {
    let began = lab.now();
    let found = match lab.rng().below(3) {
        0 => space.rdp(template).await.map(Vec::from_iter),
        1 => space.rd_all(template).await,
        _ => return count_one(lab, space).await,
    };
    let mut found = found.iter().flatten();
    found.try_for_each(|tuple| lab.tree().on_read(tuple, began).map(drop))
}

/// Counts one of the latest tuples.
async fn count_one<M: Mode>(lab: &Lab, space: &Space<M>) -> Checked {
    let number = lab.tree().tuples().saturating_sub(1 + lab.rng().index(4));
    // A count is not linearizable: a lagging replica may still count a claimed tuple.
    let since = if lab.plan.is_calm() {
        lab.now().saturating_sub(SPREADING_TIME)
    } else {
        Duration::ZERO
    };
    match space.count(template_of(lab, number)).await {
        Ok(1..) => lab.tree().check_visible(number, since),
        Ok(0) | Err(_) => Ok(()),
    }
}

async fn watch<M: Mode>(program: &Program, space: &Space<M>, template: &Template) -> Checked {
    loop {
        let mut writes = BTreeMap::new();
        if let Ok(mut events) = space.watch(template.clone()).await {
            while let Some(Ok(Event::Written(tuple))) = events.next().await {
                let tree = program.lab.tree();
                let number = tree.on_read(&tuple, Duration::ZERO)?;
                let writes = writes.entry(number).or_insert(0);
                *writes += 1;
                tree.on_watched(number, *writes)?;
            }
        }
        sleep(Duration::from_secs(1)).await;
    }
}

async fn after_a_step(lab: &Lab) {
    let mut steps = lab.tree().steps.subscribe();
    let _ = steps.recv().await;
    sleep(round_trips_up_to(lab, 2)).await;
}
