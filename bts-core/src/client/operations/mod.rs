//! The operations that a client offers. Each handles replies and timeouts, and ends with an
//! outcome.

mod absent;
mod attempt;
mod compare_and_swap;
mod count;
mod get;
mod inspect;
mod list;
mod out;
mod read;
mod reserve;
mod settle;
mod spaces;
mod supply;
mod take;
mod timing;
mod turn;
mod watch;
mod watch_tally;

use std::fmt::Debug;

use crate::client::demands::Query;
use crate::client::op::{Op, Outcome, WatchEvent};
use crate::client::step::Step;
use crate::client::timer::Wake;
use crate::crypto::sign::SignedBytes;
use crate::hash::Digest;
use crate::ids::ReplicaId;
use crate::invalid::Malformed;
use crate::message::{CountRequest, Reply, WatchRequest};
use crate::time::Time;
use compare_and_swap::CompareAndSwap;
use count::Count;
use get::Get;
use inspect::Inspect;
use list::{List, Listed};
use out::Out;
use read::Read;
use reserve::Reserve;
use settle::Settle;
use spaces::Spaces;
pub(super) use supply::Supply;
use take::Take;
use turn::Turn;
use watch::Watch;

/// An operation in progress. Methods that return an outcome end the operation.
pub(super) trait Operation: Debug + Send {
    /// Continues after the client has signed a message of this operation.
    fn on_signed(&mut self, _: &mut Step<'_>, _: SignedBytes) {}

    /// Continues after [`Step::wait_for_batch`].
    fn on_batch_end(&mut self) {}

    fn on_reply(&mut self, step: &mut Step<'_>, from: ReplicaId, reply: Reply) -> Option<Outcome>;

    /// Continues the operation after each input and each timeout. Sets the next timeout in the
    /// [`Wake`].
    fn advance(&mut self, _: &mut Step<'_>, _: &mut Wake) -> Option<Outcome> {
        None
    }

    /// Continues with the replicas of the next configuration. Answers of the old replicas no longer
    /// count.
    fn restart(&mut self, step: &mut Step<'_>);

    /// Like [`restart`](Self::restart), but after a light change, in which the replicas keep their
    /// journals.
    fn resume(&mut self, step: &mut Step<'_>) {
        self.restart(step);
    }

    /// Returns whether the operation has sent an entry or a take request that is old in the new
    /// generation. If so, the operation ends, because replicas may have garbage-collected its
    /// outcome.
    fn abandon_if_old(&mut self, _: &mut Step<'_>) -> bool {
        false
    }

    fn cancel(&mut self, step: &mut Step<'_>) -> Cancelled;

    /// See [`Client::undecided_take`](super::Client::undecided_take).
    fn undecided_take(&self) -> Option<&crate::message::FoundVersion> {
        None
    }

    /// Returns the new events for the caller. Only watches have events.
    fn take_events(&mut self) -> Vec<WatchEvent> {
        Vec::new()
    }

    /// Notes that the caller has consumed this many further events.
    fn on_consumed(&mut self, _: usize) {}
}

/// The result of cancelling an operation.
#[derive(Debug)]
pub(super) enum Cancelled {
    Ended(Outcome),
    /// The operation continues in the background.
    Detached(Outcome),
}

fn listing(step: &mut Step<'_>, query: Query, after: Option<Digest>, what: Listed) -> Box<List> {
    Box::new(List::begin(step, query, after, what))
}

fn begin_count(
    step: &mut Step<'_>,
    (space, template): Query,
    by: Vec<u8>,
) -> Result<Count, Malformed> {
    template.check_grouping(&by)?;
    let first = CountRequest {
        space,
        template,
        by,
        from: 0,
    };
    Ok(Count::begin(step, first))
}

/// Begins an operation. Fails before anything is sent if a tuple or template is malformed.
pub(super) fn begin(
    step: &mut Step<'_>,
    op: Op,
    invoked_at: Time,
) -> Result<Box<dyn Operation>, Malformed> {
    if let Some(template) = op.template() {
        template.check()?;
    }
    Ok(match op {
        Op::Out { space, new } => Box::new(Out::begin(step, space, |_| new)?),
        Op::OutDraft { space, draft } => Box::new(Out::begin(step, space, draft.finish)?),
        Op::Read {
            space,
            template,
            wait,
        } => Box::new(Read::begin(step, space, template, wait)),
        Op::Take {
            space,
            template,
            wait,
            with,
        } => Box::new(Take::begin(step, (space, template), wait, with, invoked_at)),
        Op::Reserve(wanted) => Box::new(Reserve::begin(step, wanted)),
        Op::List {
            space,
            template,
            after,
        } => listing(step, (space, template), after, Listed::Contents),
        Op::ListOutlines {
            space,
            template,
            after,
            fields,
        } => listing(step, (space, template), after, Listed::Outlines(fields)),
        Op::ListIds {
            space,
            template,
            after,
        } => listing(step, (space, template), after, Listed::Ids),
        Op::Count {
            space,
            template,
            by,
        } => Box::new(begin_count(step, (space, template), by)?),
        Op::Spaces { after } => Box::new(Spaces::begin(step, after)),
        Op::Inspect => Box::new(Inspect::begin(step)),
        Op::Settle => Box::new(Settle::begin(step)),
        Op::Get { id } => Box::new(Get::begin(step, id)),
        Op::Turn {
            id,
            keys,
            template,
            since_us,
        } => Box::new(Turn::begin(step, id, keys, template, since_us)),
        Op::CompareAndSwap {
            id,
            hash,
            replacement,
            partial_content,
        } => Box::new(CompareAndSwap::new(id, hash, replacement, partial_content)),
        Op::Watch {
            space,
            template,
            with_existing,
            with_taken,
        } => {
            let first = WatchRequest {
                space,
                template,
                with_taken,
                cursor: None,
            };
            Box::new(Watch::begin(step, first, with_existing))
        }
    })
}
