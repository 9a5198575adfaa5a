//! The runs about claims and commits. In most of them, workers count the nodes of a
//! [tree](super::tree) in three stages:
//!
//! 1. *Faults*: workers, a waiter and a reader run, and faults follow the steps of their commits.
//!    Then all processes die, and the cluster may return to a backup.
//! 2. *Recovery*: one new process must reach the exact count.
//! 3. *Tidying*: no hidden tuple and no file may remain.
//!
//! | module | contents |
//! |---|---|
//! | `workers`, `looping`, `readers` | the programs that claim by hand or with the worker loop, and those that wait or read |
//! | `faults` | the faults that follow a step |
//! | `holder` | the runs with a single holder: a pause of the cluster, and round trips |
//! | `service` | the runs about what counts against a tuple |
//! | `forged` | the run with a malicious commit record |

mod faults;
mod forged;
mod holder;
mod looping;
mod readers;
mod service;
mod workers;

use std::sync::Arc;
use std::time::Duration;

use bts_client::seal::Protection;
use bts_client::template::Pattern;
use bts_client::{Access, Error, Field, Mode, Space, Template};
use bts_core::file::Anchor;
use bts_core::state::Scope;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::lab::{Faults, Lab, Program};
use super::plan::{ClaimPlan, Scene, WORKERS};
use super::tree::{COUNT, Checked, Commit, Item, NODE, ensure};

/// The recovery and the tidying each end within this time.
const PATIENCE: Duration = Duration::from_secs(150);

#[derive(Clone, Copy, Debug)]
enum Role {
    /// Writes the root.
    Founder,
    Worker,
    Waiter,
    Reader,
    /// Finishes the computation after the faults.
    Successor,
    /// Checks the counts, and removes them.
    Collector,
}

pub(super) async fn run(lab: &Arc<Lab>) {
    match lab.plan.claims.scene {
        Scene::Tree | Scene::Restore => count_tree(lab).await,
        Scene::Service => service::run(lab).await,
        Scene::Pause => _ = lab.run("w1", Faults::None, holder::outlast_pause).await,
        Scene::RoundTrips => _ = lab.run("w1", Faults::None, holder::count_round_trips).await,
        Scene::ForgedRecord => _ = lab.run("w1", Faults::None, forged::finish_record).await,
    }
}

async fn count_tree(lab: &Arc<Lab>) {
    let alone = |name, role| lab.run(name, Faults::None, move |program| play(program, role));
    alone("alice", Role::Founder).await;
    tokio::join!(faults::cause(lab), work_among_faults(lab));
    if lab.plan.claims.scene == Scene::Restore {
        lab.restore().await;
    }
    if timeout(PATIENCE, alone("bob", Role::Successor))
        .await
        .is_err()
    {
        lab.ledger()
            .violate("after the faults, one new process finishes the computation");
    }
    alone("alice", Role::Collector).await;
}

/// Runs the programs until the waiter returns, or for a random time.
async fn work_among_faults(lab: &Arc<Lab>) {
    let workers = WORKERS.into_iter().take(lab.plan.slots.len());
    let workers = workers.map(|name| (name, Role::Worker));
    let mut programs = JoinSet::new();
    for (name, role) in workers.chain([("bob", Role::Waiter), ("alice", Role::Reader)]) {
        let lab = Arc::clone(lab);
        programs.spawn(async move {
            let program = move |program| play(program, role);
            lab.run_to_end(name, Faults::SleepsAndCrashes, program)
                .await
        });
    }
    let _ = timeout(lab.up_to(60), programs.join_next()).await;
    programs.shutdown().await;
    lab.crash_all();
    lab.is_over.send_replace(true);
}

async fn play(program: Program, role: Role) {
    let lab = &program.lab;
    let space = program.space.without_timeout();
    let space = space.with_lease_ttl(lab.plan.claims.lease_ttl);
    if !lab.plan.claims.is_sealed {
        return Box::pin(play_in(&program, space, role)).await;
    }
    let key = loop {
        let key = if let Role::Founder = role {
            let members = lists(lab).read.unwrap_or_default();
            let layout = [Protection::Open; 2];
            space.raw().create_sealing_key(&layout, &members).await
        } else {
            space.load_sealing_key(lab.key_of("alice")).await
        };
        match key {
            Ok(key) => break key,
            Err(error) => recover_from(&program, &error).await,
        }
    };
    Box::pin(play_in(&program, space.sealed(&key), role)).await;
}

async fn play_in<M: Mode>(program: &Program, space: Space<M>, role: Role) {
    let lab = &program.lab;
    let checked = match role {
        Role::Founder => write_root(lab, &space).await,
        Role::Worker => match lab
            .plan
            .claims
            .loop_budget
            .filter(|_| lab.rng().chance(800))
        {
            Some(budget) => looping::work(program, &space, budget).await,
            None => workers::work(program, &space).await,
        },
        Role::Waiter => readers::wait(program, &space).await,
        Role::Reader => readers::read(program, &space).await,
        Role::Successor => workers::succeed(program, &space).await,
        Role::Collector => collect(program, &space).await,
    };
    lab.check(checked);
}

async fn write_root<M: Mode>(lab: &Lab, space: &Space<M>) -> Checked {
    if lab.plan.claims.is_indexed {
        let fillers = (0..10).map(|number| ("filler", number, false));
        space.out_all(fillers).await.map_err(failed)?;
    }
    let commit = usual_commit(lab);
    let space = handle_for(&commit, space);
    let root = [(Item::Node(0), value_bytes(lab))];
    let (_, mut tuples) = lab.tree().add(commit, &root);
    space.out(tuples.remove(0)).await.map_err(failed).map(drop)
}

async fn collect<M: Mode>(program: &Program, space: &Space<M>) -> Checked {
    let lab = &program.lab;
    // A commit with narrower lists keeps the entry, and with it what earlier holders have staged.
    if !lab.plan.claims.has_private_counts {
        await_tidiness(program, false).await?;
    }
    let mut found = Vec::new();
    while let Some(tuple) = space.inp(counts()).await.map_err(failed)? {
        let tree = lab.tree();
        if let Item::Count(nodes) = tree.item(tree.on_read(&tuple, lab.now())?) {
            found.push(nodes);
        }
    }
    lab.tree().check_counts(&found)?;
    await_tidiness(program, true).await
}

/// Waits until no tuple is hidden. With `is_emptied`, no tuple and no file may remain either.
async fn await_tidiness(program: &Program, is_emptied: bool) -> Checked {
    let deadline = program.lab.now() + PATIENCE;
    while let Some(left) = left_over(program, is_emptied).await.map_err(failed)? {
        ensure(program.lab.now() < deadline, || {
            format!("no staged tuple, record or file outlasts the computation: {left:.200}")
        })?;
        sleep(Duration::from_secs(8)).await;
    }
    Ok(())
}

async fn left_over(program: &Program, is_emptied: bool) -> Result<Option<String>, Error> {
    let space = program.space.raw();
    let envelope = program.lab.plan.claims.is_sealed.then_some(Pattern::Any);
    for mut template in [nodes(), counts()] {
        template.patterns.extend(envelope.clone());
        let mut all = space
            .rd_all(template.clone().with_scope(Scope::All))
            .await?;
        if !is_emptied && !all.is_empty() {
            let visible = space.rd_all(template).await?;
            all.retain(|tuple| !visible.contains(tuple));
        }
        if let Some(left) = all.first() {
            return Ok(Some(format!("{left:?}")));
        }
    }
    if !is_emptied {
        return Ok(None);
    }
    let anchors = program.client.space("lab#files")?.raw();
    let any = Template::new(vec![Pattern::Any; Anchor::FIELDS]);
    if let Some(anchor) = anchors.rdp(any).await? {
        return Ok(Some(format!("the anchor {anchor:?}")));
    }
    let mut users = program.client.file_usage().await?.clients.into_keys();
    Ok(users.next().map(|key| format!("files of {key}")))
}

fn nodes() -> Template {
    Template::new(vec![
        Pattern::Exact(Field::from(NODE)),
        Pattern::Any,
        Pattern::Any,
    ])
}

fn counts() -> Template {
    let mut patterns = vec![Pattern::Any; 4];
    patterns[0] = Pattern::Exact(COUNT.into());
    Template::new(patterns)
}

/// Returns the template that matches only the tuple with this number.
fn template_of(lab: &Lab, number: usize) -> Template {
    let mut template = match lab.tree().item(number) {
        Item::Count(_) => counts(),
        Item::Node(_) | Item::DeadEnd => nodes(),
    };
    template.patterns[1] = Pattern::Exact((number as u64).into());
    template
}

/// Returns access lists with all honest clients.
fn lists(lab: &Lab) -> Access {
    let names = ["alice", "bob"].into_iter().chain(WORKERS);
    let keys = Some(names.map(|name| lab.key_of(name)).collect());
    Access {
        read: keys.clone(),
        take: keys,
    }
}

/// Returns a commit with the access lists and the TTL of the plan.
fn usual_commit(lab: &Lab) -> Commit {
    let ClaimPlan { has_lists, ttl, .. } = lab.plan.claims;
    Commit {
        access: if has_lists {
            lists(lab)
        } else {
            Access::default()
        },
        ttl,
        ..Commit::default()
    }
}

fn handle_for<M: Mode>(commit: &Commit, space: &Space<M>) -> Space<M> {
    let space = space.with_access(commit.access.clone());
    commit.ttl.map_or(space.clone(), |ttl| space.with_ttl(ttl))
}

fn value_bytes(lab: &Lab) -> usize {
    let is_large = lab.plan.claims.has_large_values && lab.rng().chance(400);
    if is_large { 66_000 } else { 8 }
}

/// Returns a random time of at most this many of the slowest round trips.
fn round_trips_up_to(lab: &Lab, round_trips: u64) -> Duration {
    Duration::from_micros(lab.rng().below(round_trips * 2 * lab.plan.delay_us.1))
}

async fn recover_from(program: &Program, error: &Error) {
    trace(program, || format!("{:?}: {error}", error.effect()));
    sleep(Duration::from_millis(500)).await;
}

fn trace(program: &Program, text: impl FnOnce() -> String) {
    let (name, number) = (program.process.name, program.process.number);
    let ledger = program.lab.ledger();
    ledger.trace(|| format!("{name} ({number}): {}", text()));
}

fn failed(error: Error) -> String {
    format!("calls succeed without faults: {error}")
}
