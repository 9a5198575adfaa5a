//! `bts bench --workers`: what the worker loop and lazy task creation gain over single claims. Two
//! clients with one slot each solve a problem, and their outputs are compared with those of a
//! sequential run.

use std::time::{Duration, Instant};

use bts_client::{Error, Space, TypedTemplate, template};
use futures_util::future::try_join_all;
use serde_json::{Value, json};

use crate::environment::Environment;
use crate::error::BenchError;
use crate::load::Load;
use crate::problems::{Item, Problem, spin};
use crate::usage;
use crate::worker::Clock;

const WORKERS: usize = 2;
const BUDGET: Duration = Duration::from_secs(1);
/// The handler's time and the total work of the comparison with threads.
const BUSY: (Duration, Duration) = (Duration::from_micros(100), Duration::from_secs(30));

#[derive(Clone, Copy, Debug)]
enum Method {
    /// `claim` and `commit`, one tuple after the other.
    Single,
    Loop,
    Lazy,
}

const ROWS: [(&str, Problem, Method); 6] = [
    (
        "backlog, single claims",
        Problem::Backlog(1000),
        Method::Single,
    ),
    ("backlog, loop", Problem::Backlog(5000), Method::Loop),
    ("tree, single claims", Problem::Tree(9), Method::Single),
    ("tree, lazy", Problem::Tree(13), Method::Lazy),
    (
        "8 queens, single claims",
        Problem::Queens(8),
        Method::Single,
    ),
    ("12 queens, lazy", Problem::Queens(12), Method::Lazy),
];

/// Prints the table, and returns its rows as JSON.
pub(crate) async fn run(
    environment: &mut Environment,
    print: &dyn Fn(&str) -> Result<(), BenchError>,
) -> Result<Value, BenchError> {
    let load = Load {
        clients: WORKERS,
        in_flight: 1,
    };
    let clock = || Clock::new(Duration::ZERO, Duration::ZERO);
    let workers = environment.workers(load, clock).await?.into_iter();
    let spaces: Vec<_> = workers.map(|worker| worker.space).collect();
    print(&format!(
        "{:26}{:>9}{:>10}  replica CPU per node",
        "problem", "nodes", "nodes/s"
    ))?;
    let mut rows = Vec::new();
    let mut report = |name: &str, nodes: u64, took: Duration, cpu: Option<Duration>| {
        let rate = nodes as f64 / took.as_secs_f64();
        let cpu_us = cpu.map(|cpu| cpu.as_secs_f64() * 1e6 / nodes as f64);
        rows.push(
            json!({ "name": name, "nodes": nodes, "nodes_per_s": rate, "replica_cpu_us": cpu_us }),
        );
        let cpu_us = cpu_us.map_or("-".into(), |cpu| format!("{cpu:.1} µs"));
        print(&format!("{name:26}{nodes:>9}{rate:>10.0}{cpu_us:>22}"))
    };
    let busy = Problem::busy(BUSY.0, BUSY.1);
    for (name, problem, method) in ROWS
        .into_iter()
        .chain([("100 µs, lazy", busy, Method::Lazy)])
    {
        let (nodes, expected) = problem.solve();
        spaces[0].out_all(problem.roots()).await?;
        let (cpu, began) = (usage::cpu_of_all(&environment.pids()), Instant::now());
        try_join_all(spaces.iter().map(|space| work(space, problem, method))).await?;
        let (took, after) = (began.elapsed(), usage::cpu_of_all(&environment.pids()));
        let mut outputs = spaces[0].take_up_to(usize::MAX, items(false)).await?;
        outputs.sort_unstable();
        if outputs != expected {
            return Err(BenchError::failed(format!("WRONG ANSWER: {name}")));
        }
        report(
            name,
            nodes,
            took,
            after.zip(cpu).map(|(after, cpu)| after - cpu),
        )?;
    }
    if let Problem::Busy { nodes, rounds } = busy {
        for (name, threads) in [("100 µs, threads only", WORKERS), ("100 µs, sequential", 1)] {
            let began = Instant::now();
            let share = move || (0..nodes / threads as u64).for_each(|_| spin(rounds));
            let threads = (0..threads).map(|_| tokio::task::spawn_blocking(share));
            try_join_all(threads).await.map_err(BenchError::failed)?;
            report(name, nodes, began.elapsed(), None)?;
        }
    }
    Ok(json!({ "workers": rows }))
}

fn items(are_nodes: bool) -> TypedTemplate<Item> {
    template![are_nodes, ?u64, ?u64, ?u64, ?u64]
}

async fn work(space: &Space, problem: Problem, method: Method) -> Result<(), Error> {
    let budget = match method {
        Method::Single => return claim_singly(space, problem).await,
        Method::Loop => Duration::ZERO,
        Method::Lazy => BUDGET,
    };
    let worker = space.worker(items(true)).slots(1).expand_for(budget);
    let step = move |node| problem.step(node);
    worker.until_empty().run_blocking(step).await.map(drop)
}

async fn claim_singly(space: &Space, problem: Problem) -> Result<(), Error> {
    loop {
        // Only a worker that is idle for a while looks for the end.
        let ended = async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            space.wait_none(items(true)).await
        };
        tokio::select! {
            claim = space.claim(items(true)) => {
                let claim = claim?;
                claim.commit(problem.step(*claim.tuple())).await?;
            }
            ended = ended => return ended,
        }
    }
}
