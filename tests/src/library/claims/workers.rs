//! The workers that count the tree. They are not deterministic, so the tuples of two commits of one
//! node differ.

use std::time::Duration;

use bts_client::{Claim, Effect, Error, Field, Mode, Space, Template, Tuple};
use tokio::time::{sleep, timeout};

use super::{
    failed, handle_for, nodes, recover_from, round_trips_up_to, template_of, trace, usual_commit,
    value_bytes,
};
use crate::library::lab::{Lab, Program};
use crate::library::plan::Pressure;
use crate::library::tree::{Checked, Commit, Item, ensure, number_of};

/// Only a full quota or a fault makes a commit exceed this timeout.
const AMPLE_TIMEOUT: Duration = Duration::from_secs(3);
/// A quota is full for at most this time.
const BALLAST_TTL: Duration = Duration::from_secs(10);

/// The settings of the handle for one claim.
#[derive(Clone, Copy, Debug, Default)]
struct Style {
    timeout: Option<Duration>,
    /// Whether other workers may not read the new tuple. There can only be one then.
    is_private: bool,
    /// Whether the worker takes its time, drops futures and claims, and fills its quota.
    is_erratic: bool,
}

struct Held<'a, M: Mode> {
    program: &'a Program,
    space: Space<M>,
    claim: Claim<Tuple, M>,
    style: Style,
    number: usize,
    began: Duration,
    /// Whether an earlier commit of this claim may take effect.
    may_be_committed: bool,
}

/// Works until the process dies.
pub(super) async fn work<M: Mode>(program: &Program, space: &Space<M>) -> Checked {
    let lab = &program.lab;
    let (mut rng, mut began) = (lab.rng(), None);
    loop {
        let short = round_trips_up_to(lab, 5) + Duration::from_millis(1);
        let timeouts = [None, Some(AMPLE_TIMEOUT), Some(short)];
        let style = Style {
            timeout: timeouts[rng.index(2 + usize::from(lab.plan.claims.has_short_timeouts))],
            is_private: lab.plan.claims.has_private_counts && rng.chance(400),
            is_erratic: true,
        };
        work_once(program, space, nodes(), style, &mut began).await?;
    }
}

/// Finishes the computation. Either `claim` or `wait_none` has to finish the commits of dead
/// holders, without the help of the other.
pub(super) async fn succeed<M: Mode>(program: &Program, space: &Space<M>) -> Checked {
    let lab = &program.lab;
    let claims_all = lab.rng().chance(500);
    let working = async {
        loop {
            let template = if claims_all {
                nodes()
            } else {
                let free = space.rd(nodes()).await.map_err(failed)?;
                template_of(lab, number_of(&free).unwrap_or_default())
            };
            work_once(program, space, template, Style::default(), &mut None).await?;
        }
    };
    let waiting = async {
        while claims_all && lab.tree().check_finished().is_err() {
            sleep(Duration::from_secs(1)).await;
        }
        space.wait_none(nodes()).await.map_err(failed)?;
        lab.tree().check_finished()
    };
    tokio::select! {
        checked = working => checked,
        checked = waiting => checked,
    }
}

/// `dropped` is the start of the dropped calls that the claim may continue.
async fn work_once<M: Mode>(
    program: &Program,
    space: &Space<M>,
    template: Template,
    style: Style,
    dropped: &mut Option<Duration>,
) -> Checked {
    let lab = &program.lab;
    let space = handle_for(&style.commit(program), space);
    let space = (style.timeout).map_or(space.clone(), |time| space.with_timeout(time));
    let began = dropped.take().unwrap_or(lab.now());
    let claim = match style.sometimes_dropped(lab, space.claim(template)).await {
        Some(Ok(claim)) => claim,
        Some(Err(error)) => {
            recover_from(program, &error).await;
            return Ok(());
        }
        None => {
            *dropped = Some(began);
            return Ok(());
        }
    };
    let deliveries = claim.deliveries();
    let number = (lab.tree()).on_claim(claim.tuple(), deliveries, (began, lab.now()))?;
    trace(program, || {
        format!("claims tuple {number}, delivery {deliveries}, {style:?}")
    });
    if deliveries > 1 {
        lab.ledger().mark("tuple delivered again");
    }
    let held = Held {
        program,
        space,
        claim,
        style,
        number,
        began,
        may_be_committed: false,
    };
    held.work().await
}

impl<M: Mode> Held<'_, M> {
    async fn work(mut self) -> Checked {
        let lab = &self.program.lab;
        let mut rng = lab.rng();
        if self.style.is_erratic {
            let time = lab.up_to(rng.one_of([1, 1, 6]));
            // A worker that does not look for the loss commits a stale claim.
            if rng.chance(500) {
                sleep(time).await;
            } else if timeout(time, self.claim.lost()).await.is_ok() {
                return self.on_lost();
            }
            match rng.below(20) {
                0 => return Ok(()),
                1 => return self.release().await,
                _ => self.fill_quota().await,
            }
        }
        while self.commit().await? {
            sleep(lab.up_to(2)).await;
            if rng.chance(300) {
                break;
            }
        }
        Ok(())
    }

    async fn release(&self) -> Checked {
        let lab = &self.program.lab;
        match self
            .style
            .sometimes_dropped(lab, self.claim.release())
            .await
        {
            Some(Err(Error::LeaseLost)) => self.on_lost(),
            _ => Ok(()),
        }
    }

    /// Leaves about as much of the quota as a commit needs.
    async fn fill_quota(&self) {
        let lab = &self.program.lab;
        if lab.plan.pressure == Pressure::Ballast && lab.rng().chance(600) {
            let bytes = lab.plan.quota_bytes() - lab.rng().between(3_000, 14_000);
            let ballast = Tuple(vec![Field::Bytes(vec![0; bytes as usize])]);
            let space = self.space.raw().with_ttl(BALLAST_TTL);
            let _ = space
                .with_timeout(Duration::from_secs(1))
                .out(ballast)
                .await;
        }
    }

    /// Commits once. Returns whether the worker may still have its claim.
    async fn commit(&mut self) -> Result<bool, String> {
        let lab = &self.program.lab;
        let items = draw_items(lab, self.number, self.style.is_private);
        let commit = Commit {
            claimed: Some(self.number),
            ..self.style.commit(self.program)
        };
        let first = lab.tree().tuples();
        let (commit, tuples) = lab.tree().add(commit, &items);
        trace(self.program, || {
            format!("commit {commit} has the tuples from {first}: {items:?}")
        });
        let committing = self.claim.commit(tuples);
        let result = self.style.sometimes_dropped(lab, committing).await;
        trace(self.program, || match &result {
            Some(Err(error)) => format!("commit {commit}: {:?}: {error}", error.effect()),
            other => format!("commit {commit}: {other:?}"),
        });
        match result {
            Some(Ok(())) => {
                lab.ledger().mark(match items.len() {
                    0 => "commit of no tuple",
                    1 => "commit of one tuple",
                    _ => "commit of several tuples",
                });
                lab.tree().take_effect(commit)?;
                if let Some(index) = (!items.is_empty()).then(|| lab.rng().index(items.len())) {
                    self.check_exists(first + index).await?;
                }
                Ok(false)
            }
            Some(Err(error)) => self.on_error(commit, &error),
            None => {
                self.may_be_committed = true;
                Ok(true)
            }
        }
    }

    /// Reads a tuple of a successful commit. Replicas may log a decision after its client has
    /// learnt of it, but not after a later read. Another worker may have claimed a node meanwhile.
    async fn check_exists(&self, number: usize) -> Checked {
        let lab = &self.program.lab;
        let is_count = matches!(lab.tree().item(number), Item::Count(_));
        let is_missing = match self.space.rdp(template_of(lab, number)).await {
            Ok(None) => is_count || lab.tree().check_visible(number, Duration::ZERO).is_err(),
            Ok(Some(_)) | Err(_) => false,
        };
        ensure(!is_missing, || {
            format!("after a commit succeeds, all its tuples exist: tuple {number} is missing")
        })
    }

    fn on_error(&mut self, commit: usize, error: &Error) -> Result<bool, String> {
        let lab = &self.program.lab;
        let is_due_to_quota = lab.plan.is_calm() && self.style.timeout == Some(AMPLE_TIMEOUT);
        if error.effect() == Effect::Possible {
            lab.ledger().mark("commit with an unknown outcome");
            self.may_be_committed = true;
            return ensure(!is_due_to_quota, || {
                format!("a commit at a full quota fails without an effect: {error}")
            })
            .map(|()| true);
        }
        lab.tree().on_no_effect(commit)?;
        match error {
            Error::LeaseLost => self.on_lost().map(|()| false),
            Error::Invalid { .. } => ensure(self.may_be_committed, || {
                format!("after an error without an effect, a claim can commit: {error}")
            })
            .map(|()| false),
            _ => {
                lab.ledger().mark(if is_due_to_quota {
                    "commit fails at a full quota"
                } else {
                    "commit fails without an effect"
                });
                Ok(true)
            }
        }
    }

    fn on_lost(&self) -> Checked {
        let mut ledger = self.program.lab.ledger();
        ledger.mark("claim lost");
        let was_silent = ledger.was_silent(self.program.process.number, self.began);
        ensure(was_silent, || {
            let number = self.number;
            format!("a holder that reaches the replicas keeps its claim: tuple {number}")
        })
    }
}

/// Splits the node, counts its whole subtree, or only passes it on.
pub(super) fn draw_items(lab: &Lab, number: usize, is_private: bool) -> Vec<(Item, usize)> {
    let (tree, mut rng) = (lab.tree(), lab.rng());
    let Item::Node(node) = tree.item(number) else {
        return Vec::new();
    };
    let items = match rng.below(10) {
        choice if choice < 2 || is_private => vec![Item::Count(tree.subtree(node))],
        2 => vec![Item::Node(node)],
        _ => {
            let mut items: Vec<_> = tree.children(node).map(Item::Node).collect();
            items.push(Item::Count(1 << node));
            items.extend(rng.chance(400).then_some(Item::DeadEnd));
            items
        }
    };
    let with_size = |item| (item, value_bytes(lab));
    items.into_iter().map(with_size).collect()
}

impl Style {
    fn commit(self, program: &Program) -> Commit {
        let mut commit = usual_commit(&program.lab);
        if self.is_private {
            let readers = [program.lab.key_of("alice"), program.client.public_key()];
            commit.access.read = Some(readers.into());
        }
        commit
    }

    /// Awaits a call, or drops it at one of its first awaits, or after a few round trips.
    async fn sometimes_dropped<T>(self, lab: &Lab, call: impl Future<Output = T>) -> Option<T> {
        if !self.is_erratic {
            Some(call.await)
        } else if lab.rng().chance(120) {
            timeout(round_trips_up_to(lab, 4), call).await.ok()
        } else {
            lab.sometimes_cancelled(call).await
        }
    }
}
