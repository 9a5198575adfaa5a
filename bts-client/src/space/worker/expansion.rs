//! Lazy task creation (Mohr, Kranz and Halstead, 1991), as in Cilk and Satin: a depth-first
//! traversal below one claimed tuple, the *root*. Each call of the handler is a *step*.
//!
//! Between any two steps, the frontier and the outputs are a valid commit of the root. A step that
//! fails, is stopped or does not fit changes nothing, so its tuple is committed unhandled, and runs
//! again under a claim of its own. Without a time budget, an expansion has one step.

use std::sync::Arc;
use std::time::Duration;

use bts_core::ids::PublicKey;

use crate::space::COMMIT_TUPLES_MAX;
use crate::template::Template;
use crate::tuple::Tuple;
use crate::work::Outcome;

#[derive(Debug)]
pub(super) struct Expansion {
    template: Arc<Template>,
    /// The tuples that are still to handle. The running step handles the last one.
    frontier: Vec<Tuple>,
    outputs: Vec<Tuple>,
    /// The author of the root, and that of its descendants.
    authors: (Option<PublicKey>, PublicKey),
    /// The number of successful steps.
    handled: u64,
    /// Only the first step begins at or after this time.
    until: Duration,
    pub(super) step_began: Duration,
    /// The outcome of the step that has ended the expansion.
    last: Option<Outcome<()>>,
}

/// The commit of an expansion.
#[derive(Debug, PartialEq)]
pub(super) struct Expanded {
    pub(super) tuples: Vec<Tuple>,
    pub(super) handled: u64,
}

impl Expansion {
    pub(super) fn new(
        template: Arc<Template>,
        root: Tuple,
        authors: (Option<PublicKey>, PublicKey),
        (now, budget): (Duration, Duration),
    ) -> Self {
        Self {
            template,
            frontier: vec![root],
            outputs: Vec::new(),
            authors,
            handled: 0,
            until: now.saturating_add(budget),
            step_began: now,
            last: None,
        }
    }

    /// Returns the tuple of the next step, with its author.
    pub(super) fn begin_step(&mut self, now: Duration) -> Option<(Tuple, Option<PublicKey>)> {
        let is_root = self.handled == 0;
        let is_over = now >= self.until || self.tuples() >= COMMIT_TUPLES_MAX;
        if self.last.is_some() || (is_over && !is_root) {
            return None;
        }
        self.step_began = now;
        let author = if is_root {
            self.authors.0
        } else {
            Some(self.authors.1)
        };
        Some((self.frontier.last()?.clone(), author))
    }

    pub(super) fn end_step(&mut self, outcome: Outcome<Vec<Tuple>>) {
        if self.last.is_some() {
            return;
        }
        let outcome = outcome.and_then(|new| {
            if self.tuples() - 1 + new.len() > COMMIT_TUPLES_MAX {
                let why = format!("more than {COMMIT_TUPLES_MAX} new tuples: split the work");
                return Outcome::GiveUp(why);
            }
            self.frontier.pop();
            self.handled += 1;
            for tuple in new.into_iter().rev() {
                let is_work = self.template.matches(&tuple);
                (if is_work {
                    &mut self.frontier
                } else {
                    &mut self.outputs
                })
                .push(tuple);
            }
            Outcome::Done(())
        });
        self.last = (outcome != Outcome::Done(())).then_some(outcome);
    }

    /// Ends a step whose tuple matches the template, but does not have the handler's type.
    pub(super) fn skip_step(&mut self, why: String) {
        if self.handled == 0 {
            self.end_step(Outcome::Declined(why));
        } else {
            self.outputs.extend(self.frontier.pop());
        }
    }

    /// Begins no step after the running one.
    pub(super) fn wind_down(&mut self) {
        self.until = Duration::ZERO;
    }

    /// Returns the outcome of the root, or `None` if its step has not ended. Ignores all later
    /// steps.
    pub(super) fn finish(&mut self) -> Option<Outcome<Expanded>> {
        let last = self.last.replace(Outcome::Done(()));
        let expanded = Expanded {
            tuples: self
                .outputs
                .drain(..)
                .chain(self.frontier.drain(..))
                .collect(),
            handled: self.handled,
        };
        match self.handled {
            0 => last.map(|failure| failure.and_then(|()| Outcome::Done(expanded))),
            _ => Some(Outcome::Done(expanded)),
        }
    }

    fn tuples(&self) -> usize {
        self.frontier.len() + self.outputs.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Query, from_tuple, template};

    const MS: Duration = Duration::from_millis(1);

    fn tuple(tag: &str, number: u64) -> Tuple {
        Tuple(vec![tag.into(), number.into()])
    }

    /// Each step takes a millisecond.
    fn expand(
        budget_ms: u32,
        handler: impl Fn(u64) -> Outcome<Vec<Tuple>>,
    ) -> Option<Outcome<Expanded>> {
        let nodes = Arc::new(template!["node", ?u64].template());
        let (authors, times) = ((None, PublicKey([0; 32])), (Duration::ZERO, budget_ms * MS));
        let (mut expansion, mut now) =
            (Expansion::new(nodes, tuple("node", 1), authors, times), MS);
        while let Some((node, _)) = expansion.begin_step(now - MS) {
            let (_, number): (String, u64) = from_tuple(node).expect("a node");
            expansion.end_step(handler(number));
            now += MS;
        }
        expansion.finish()
    }

    fn commit(handled: u64, tuples: &[(&str, u64)]) -> Option<Outcome<Expanded>> {
        let tuples = tuples.iter().map(|(tag, number)| tuple(tag, *number));
        let tuples = tuples.collect();
        Some(Outcome::Done(Expanded { tuples, handled }))
    }

    fn heap(number: u64) -> Outcome<Vec<Tuple>> {
        Outcome::Done(match number {
            ..4 => vec![tuple("node", 2 * number), tuple("node", 2 * number + 1)],
            _ => vec![tuple("leaf", number)],
        })
    }

    #[test]
    fn expansion_commits_outputs_and_frontier() {
        assert_eq!(expand(0, heap), commit(1, &[("node", 3), ("node", 2)]));
        let partly = [("leaf", 4), ("node", 3), ("node", 5)];
        assert_eq!(expand(3, heap), commit(3, &partly));
        let leaves = [4, 5, 6, 7].map(|number| ("leaf", number));
        assert_eq!(expand(100, heap), commit(7, &leaves));
    }

    #[test]
    fn failed_or_oversized_step_is_committed_unhandled() {
        let large = Outcome::Done(vec![tuple("leaf", 0); COMMIT_TUPLES_MAX]);
        for outcome in [Outcome::Failed("no".into()), large] {
            let at_two = |number| {
                if number == 2 {
                    outcome.clone()
                } else {
                    heap(number)
                }
            };
            assert_eq!(expand(100, at_two), commit(1, &[("node", 3), ("node", 2)]));
        }
        let too_large = |_| Outcome::Done(vec![tuple("leaf", 0); COMMIT_TUPLES_MAX + 1]);
        std::assert_matches!(expand(100, too_large), Some(Outcome::GiveUp(_)));
    }
}
