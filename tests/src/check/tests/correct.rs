//! Histories that are correct by construction. Each operation takes effect at one moment between
//! its start and its end. Some operations have no answer.

use bts_core::ids::{PublicKey, Seq, Session, SpaceName, VersionId};
use bts_core::template::{Pattern, Template};
use bts_core::tuple::Tuple;

use super::super::history::{Answer, Call, Effect, Operation, TupleVersion};
use crate::kit::rng::Rng;

#[derive(Clone, Copy)]
pub(super) struct HistoryShape {
    pub(super) length: u64,
    /// Maximum distance of an operation's start and end from the moment of its effect. The moments
    /// are 100 apart.
    pub(super) spread: u64,
    /// How many of 1000 operations have no answer.
    pub(super) unknown_per_mille: u64,
    pub(super) lists: bool,
}

impl HistoryShape {
    pub(super) fn of(length: u64) -> Self {
        Self {
            length,
            spread: 250,
            unknown_per_mille: 100,
            lists: true,
        }
    }
}

pub(super) fn correct_history(rng: &mut Rng, style: HistoryShape) -> Vec<Operation> {
    let mut bag: Vec<TupleVersion> = Vec::new();
    let acts = 1..=style.length;
    acts.map(|at| {
        let hidden = if rng.chance(300) {
            bag.iter().filter(|_| rng.chance(300)).cloned().collect()
        } else {
            Vec::new()
        };
        let act = act(&mut bag, &hidden, rng, at, style.lists);
        let started = at * 100 - rng.below(style.spread).min(at * 100);
        let ended = at * 100 + 1 + rng.below(style.spread);
        let unknown = rng.chance(style.unknown_per_mille);
        let (ended, answer) = if unknown && !matches!(act.call, Call::List(_)) {
            (None, Answer::Open(act.may(rng)))
        } else {
            (Some(ended), act.answer)
        };
        Operation {
            waits: answer != Answer::None && rng.chance(500),
            hidden,
            ..op(started, ended, act.call, answer)
        }
    })
    .collect()
}

struct Action {
    call: Call,
    answer: Answer,
    effect: Option<Effect>,
}

impl Action {
    /// Returns the effects that are possible for a client without an answer: the real one, and
    /// sometimes another.
    fn may(&self, rng: &mut Rng) -> Vec<Effect> {
        let mut may: Vec<_> = self.effect.iter().cloned().collect();
        if let (Some(Effect::Replace(taken, puts)), true) = (&self.effect, rng.chance(300)) {
            let other = TupleVersion::new(found(rng.below(9), "a").id, taken.tuple.clone());
            let moved = |replacement: &TupleVersion| {
                TupleVersion::new(
                    other.id.at(replacement.id.version()),
                    replacement.tuple.clone(),
                )
            };
            may.push(Effect::Replace(
                other.clone(),
                puts.iter().map(moved).collect(),
            ));
        }
        may
    }
}

fn act(
    bag: &mut Vec<TupleVersion>,
    hidden: &[TupleVersion],
    rng: &mut Rng,
    seq: u64,
    lists: bool,
) -> Action {
    let template = if rng.chance(400) {
        all()
    } else {
        only(key(rng))
    };
    let finds = |c: &&TupleVersion| template.matches(&c.tuple) && !hidden.contains(c);
    let mut matching = bag.iter().filter(finds);
    let count = matching.clone().count();
    let chosen = matching.nth(rng.index(count.max(1))).cloned();
    match rng.below(if lists { 9 } else { 8 }) {
        0..=3 => {
            let new = found(seq, key(rng));
            bag.push(new.clone());
            Action {
                call: Call::Out(new.tuple.clone()),
                answer: Answer::Written(new.id.clone()),
                effect: Some(Effect::Write(new)),
            }
        }
        4 | 5 => Action {
            call: Call::Read(template),
            answer: chosen.map_or(Answer::None, Answer::Found),
            effect: None,
        },
        6 | 7 => take(bag, rng, template, chosen),
        _ => Action {
            answer: Answer::Listed(bag.iter().filter(finds).cloned().collect()),
            call: Call::List(template),
            effect: None,
        },
    }
}

/// Returns a take, a swap with up to two replacements, or a swap that declines the entry.
fn take(
    bag: &mut Vec<TupleVersion>,
    rng: &mut Rng,
    template: Template,
    chosen: Option<TupleVersion>,
) -> Action {
    let Some(taken) = chosen else {
        return Action {
            call: Call::Take(template),
            answer: Answer::None,
            effect: None,
        };
    };
    let kind = rng.below(8);
    if kind == 0 {
        return Action {
            call: Call::Swap(template),
            answer: Answer::Declined(taken),
            effect: None,
        };
    }
    bag.retain(|content| content.id != taken.id);
    if kind < 4 {
        return Action {
            call: Call::Take(template),
            effect: Some(Effect::Replace(taken.clone(), Vec::new())),
            answer: Answer::Found(taken),
        };
    }
    let puts: Vec<_> = (0..rng.below(3))
        .map(|index| {
            TupleVersion::new(
                taken.id.at(4 * taken.id.version() + 1 + index),
                tuple(key(rng)),
            )
        })
        .collect();
    bag.extend(puts.iter().cloned());
    Action {
        call: Call::Swap(template),
        effect: Some(Effect::Replace(taken.clone(), puts.clone())),
        answer: Answer::Swapped(taken, puts),
    }
}

pub(super) fn op(started: u64, ended: Option<u64>, call: Call, answer: Answer) -> Operation {
    Operation {
        who: "c".to_owned(),
        session: 0,
        waits: false,
        space: space(),
        call,
        started,
        ended,
        answer,
        hidden: Vec::new(),
    }
}

/// Returns an `out` that runs from `at` to `at + 1`.
pub(super) fn out(at: u64, entry: &TupleVersion) -> Operation {
    let (call, written) = (
        Call::Out(entry.tuple.clone()),
        Answer::Written(entry.id.clone()),
    );
    op(at, Some(at + 1), call, written)
}

/// Returns a read of anything that runs from `at` to `at + 1`.
pub(super) fn read(at: u64, answer: Answer) -> Operation {
    op(at, Some(at + 1), Call::Read(all()), answer)
}

pub(super) fn space() -> SpaceName {
    SpaceName::new("s").expect("a valid name")
}

pub(super) fn tuple(key: &str) -> Tuple {
    Tuple(vec![key.into()])
}

pub(super) fn found(seq: u64, key: &str) -> TupleVersion {
    TupleVersion::new(
        VersionId::written(space(), PublicKey([7; 32]), Session(1), Seq(seq)),
        tuple(key),
    )
}

pub(super) fn replacement(seq: u64, key: &str) -> TupleVersion {
    TupleVersion::new(found(seq, key).id.next(), tuple(key))
}

fn key(rng: &mut Rng) -> &'static str {
    rng.pick(&["a", "b"]).expect("two")
}

pub(super) fn all() -> Template {
    Template::new(vec![Pattern::Any])
}

pub(super) fn only(key: &str) -> Template {
    Template::new(vec![Pattern::Exact(key.into())])
}

pub(super) fn show(history: &[Operation]) -> String {
    history
        .iter()
        .map(|operation| format!("{operation}\n"))
        .collect()
}
