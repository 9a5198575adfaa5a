//! The record of one operation of a correct client.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};

use bts_core::client::{Handle, Op, Outcome, TakeCallback};
use bts_core::content::{NewTuple, TakeRequest};
use bts_core::hash::Digest;
use bts_core::ids::{SpaceName, VersionId};
use bts_core::message::FoundVersion;
use bts_core::tuple::Tuple;

use crate::check::history::{Answer, Call, Moment, TupleVersion};

/// An operation of a correct client.
#[derive(Debug)]
pub struct Invocation {
    pub client: usize,
    pub handle: Handle,
    /// Whether it waits until an entry matches.
    pub waits: bool,
    pub space: SpaceName,
    /// The call. `Ghost` if histories leave this operation out.
    pub call: Call,
    pub started: Moment,
    pub started_us: u64,
    pub ended: Option<(Moment, Outcome)>,
    /// The entry that the client sent for an `out`.
    pub(crate) entry: Option<VersionId>,
    /// The entries that a listing has returned so far.
    pub(crate) listed: Vec<FoundVersion>,
    /// Where the next part of a listing begins.
    pub(crate) listed_until: Option<Digest>,
    pub(crate) swap_results: SwapResults,
    pub(crate) key: Option<KeyCall>,
}

/// The arguments of `Get`, `Turn` or `CompareAndSwap`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct KeyCall {
    pub(crate) id: VersionId,
    pub(crate) replacement: Option<NewTuple>,
}

impl KeyCall {
    pub(crate) fn of(op: &Op) -> Option<Self> {
        let (id, replacement) = match op {
            Op::Get { id } | Op::Turn { id, .. } => (id.clone(), None),
            Op::CompareAndSwap {
                id, replacement, ..
            } => (id.clone(), replacement.clone()),
            _ => return None,
        };
        Some(Self { id, replacement })
    }
}

/// The result of a swap's function for each tuple. The history needs it to know the new tuple.
pub(crate) type SwapResults = Arc<Mutex<BTreeMap<Tuple, Option<NewTuple>>>>;

impl Invocation {
    /// Derives the taken entry from the replacement in a take request. This is necessary because
    /// the observer may never have seen the entry of a malicious client.
    pub(crate) fn offered(&self, take: &TakeRequest) -> Option<TupleVersion> {
        let swap_results = self.swap_results.lock().expect("not poisoned");
        let mut tuples = swap_results
            .iter()
            .filter(|(_, replacement)| **replacement == take.replacement);
        tuples
            .next()
            .map(|(tuple, _)| TupleVersion::new(take.id.clone(), tuple.clone()))
    }

    /// Returns what the swap puts in place of a tuple.
    pub(crate) fn replacement_for(&self, tuple: &Tuple) -> Option<NewTuple> {
        let swap_results = self.swap_results.lock().expect("not poisoned");
        swap_results.get(tuple).cloned().flatten()
    }

    pub(crate) fn answer(&self, outcome: &Outcome) -> Answer {
        match outcome {
            Outcome::Written(id, _) => Answer::Written(id.clone()),
            Outcome::Found(found) | Outcome::Taken(found) => Answer::Found(found.into()),
            Outcome::Swapped(taken, _) | Outcome::Claimed(taken, _) => {
                let replacement = self
                    .replacement_for(&taken.tuple)
                    .map(|replacement| TupleVersion::new(taken.id.next(), replacement.tuple));
                Answer::Swapped(taken.into(), replacement.into_iter().collect())
            }
            Outcome::Declined(found) => Answer::Declined(found.into()),
            Outcome::None => Answer::None,
            Outcome::Listed(all) => Answer::Listed(all.found.iter().map(Into::into).collect()),
            Outcome::Unknown | Outcome::Refused(_) => Answer::Open(Vec::new()),
            Outcome::Current(_)
            | Outcome::Dropped(_)
            | Outcome::Replaced(_)
            | Outcome::Counted(_)
            | Outcome::Reserved(_)
            | Outcome::Spaces(..)
            | Outcome::Inspected(_)
            | Outcome::Settled
            | Outcome::Malformed(_)
            | Outcome::Cancelled => Answer::Nothing,
        }
    }
}

impl fmt::Display for Invocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            client,
            handle,
            space,
            call,
            started_us,
            ..
        } = self;
        let call = self
            .key
            .as_ref()
            .map_or_else(|| call.to_string(), |key| format!("{key:?}"));
        write!(
            f,
            "c{client} {} {space} {call} since {started_us} us",
            handle.0
        )
    }
}

/// Returns the space of an operation, its call, whether it blocks, and the operation itself. In the
/// returned operation, the function of a swap also stores its results in `swap_results`.
pub(crate) fn describe(op: Op, swap_results: &SwapResults) -> (SpaceName, Call, bool, Op) {
    match op {
        Op::Out {
            ref space, ref new, ..
        } => (space.clone(), Call::Out(new.tuple.clone()), false, op),
        Op::Read {
            ref space,
            ref template,
            wait,
        } => (space.clone(), Call::Read(template.clone()), wait, op),
        Op::Take {
            space,
            template,
            wait,
            with,
        } => {
            let call = match &with {
                TakeCallback::Swap(_) => Call::Swap(template.clone()),
                TakeCallback::Check(_) => Call::Take(template.clone()),
            };
            let op = Op::Take {
                space: space.clone(),
                template,
                wait,
                with: record_results(with, swap_results),
            };
            (space, call, wait, op)
        }
        Op::List {
            ref space,
            ref template,
            ..
        }
        | Op::ListOutlines {
            ref space,
            ref template,
            ..
        } => (space.clone(), Call::List(template.clone()), false, op),
        Op::OutDraft { .. }
        | Op::ListIds { .. }
        | Op::Get { .. }
        | Op::Turn { .. }
        | Op::Reserve(_)
        | Op::CompareAndSwap { .. }
        | Op::Watch { .. }
        | Op::Count { .. }
        | Op::Spaces { .. }
        | Op::Inspect
        | Op::Settle => (
            SpaceName::new("-").expect("a valid name"),
            Call::Ghost,
            false,
            op,
        ),
    }
}

fn record_results(with: TakeCallback, swap_results: &SwapResults) -> TakeCallback {
    let TakeCallback::Swap(mut swap) = with else {
        return with;
    };
    let swap_results = Arc::clone(swap_results);
    TakeCallback::Swap(Box::new(move |found: &FoundVersion| {
        let replacement = swap(found);
        let mut swap_results = swap_results.lock().expect("not poisoned");
        swap_results.insert(found.tuple.clone(), replacement.clone());
        replacement
    }))
}
