//! The operations that a client offers. Each handles replies and timeouts, and ends with an outcome.

mod absent;
mod attempt;
mod compare_and_swap;
mod end;
mod get;
mod inspect;
mod list;
mod out;
mod pending_take;
mod read;
mod take;
mod take_prefetch;
mod watch;
mod watch_tally;

use crate::client::op::{Op, Outcome};
use crate::client::step::Step;
use crate::client::timer::Wake;
use crate::crypto::sign::SignedBytes;
use crate::ids::ReplicaId;
use crate::invalid::Malformed;
use crate::message::{Reply, WatchRequest};
use compare_and_swap::CompareAndSwap;
use end::EndSessions;
use get::Get;
use inspect::Inspect;
use list::List;
use out::Out;
use read::Read;
use take::Take;
use watch::Watch;

#[derive(Debug)]
pub(super) enum Operation {
    Out(Out),
    Read(Box<Read>),
    Take(Box<Take>),
    List(Box<List>),
    Inspect(Inspect),
    End(EndSessions),
    Get(Get),
    CompareAndSwap(Box<CompareAndSwap>),
    Watch(Box<Watch>),
}

/// The result of cancelling an operation.
#[derive(Debug)]
pub(super) enum Cancelled {
    Ended(Outcome),
    /// The operation continues in the background.
    Detached(Outcome),
}

impl Cancelled {
    fn of_take(was_sent: bool) -> Self {
        match was_sent {
            true => Self::Detached(Outcome::Unknown),
            false => Self::Ended(Outcome::Cancelled),
        }
    }
}

impl Operation {
    /// Begins an operation. Fails before anything is sent if a tuple or template is ill-formed.
    pub(super) fn begin(step: &mut Step<'_>, op: Op) -> Result<Self, Malformed> {
        if let Some(template) = op.template() {
            template.check()?;
        }
        Ok(match op {
            Op::Out { space, new } => Self::Out(Out::begin(step, space, new)?),
            Op::Read {
                space,
                template,
                wait,
            } => Self::Read(Box::new(Read::begin(step, space, template, wait))),
            Op::Take {
                space,
                template,
                wait,
                with,
            } => Self::Take(Box::new(Take::begin(step, space, template, wait, with))),
            Op::List {
                space,
                template,
                after,
            } => Self::List(Box::new(List::begin(step, space, template, after))),
            Op::Inspect => Self::Inspect(Inspect::begin(step)),
            Op::End { own } => Self::End(EndSessions::begin(step, own)),
            Op::Get { id } => Self::Get(Get::begin(step, id)),
            Op::CompareAndSwap {
                id,
                hash,
                replacement,
            } => Self::CompareAndSwap(Box::new(CompareAndSwap::Waiting(id, hash, replacement))),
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
                Self::Watch(Box::new(Watch::begin(step, first, with_existing)))
            }
        })
    }

    /// Continues with a message that the operation wanted to be signed.
    pub(super) fn on_signed(&mut self, step: &mut Step<'_>, signed: SignedBytes) {
        match self {
            Self::Out(out) => out.on_signed(step, signed),
            Self::Take(take) => take.on_signed(step, signed),
            Self::End(end) => end.on_signed(step, signed),
            Self::CompareAndSwap(swap) => swap.on_signed(step, signed),
            Self::Read(_) | Self::List(_) | Self::Inspect(_) | Self::Get(_) | Self::Watch(_) => {}
        }
    }

    pub(super) fn on_reply(
        &mut self,
        step: &mut Step<'_>,
        from: ReplicaId,
        reply: Reply,
    ) -> Option<Outcome> {
        match self {
            Self::Out(out) => out.on_reply(step, from, reply.body),
            Self::Read(read) => {
                read.on_reply(step, from, reply);
                None
            }
            Self::Take(take) => take.on_reply(step, from, reply),
            Self::List(list) => list.on_reply(step, from, reply),
            Self::Inspect(inspect) => inspect.on_reply(step, from, reply.body),
            Self::End(end) => end.on_reply(step, from, reply),
            Self::Get(get) => get.on_reply(step, from, reply.body),
            Self::CompareAndSwap(swap) => swap.on_reply(step, from, reply.body),
            Self::Watch(watch) => watch.on_reply(step, from, reply.body),
        }
    }

    /// Does everything that is due after an input or a timeout.
    pub(super) fn advance(&mut self, step: &mut Step<'_>, wake: &mut Wake) -> Option<Outcome> {
        match self {
            Self::Out(_) | Self::Inspect(_) | Self::Get(_) => None,
            Self::Read(read) => read.advance(step, wake),
            Self::Take(take) => take.advance(step, wake),
            Self::List(list) => list.advance(step, wake),
            Self::End(end) => end.advance(step),
            Self::CompareAndSwap(swap) => swap.advance(step, wake),
            Self::Watch(watch) => {
                watch.advance(step, wake);
                None
            }
        }
    }

    /// Continues with the replicas of the next configuration. No answer of the old ones counts any more.
    pub(super) fn restart(&mut self, step: &mut Step<'_>) {
        match self {
            Self::Out(out) => out.restart(step),
            Self::Read(read) => read.restart(step),
            Self::Take(take) => take.restart(step),
            Self::List(list) => list.restart(step),
            Self::Inspect(inspect) => *inspect = Inspect::begin(step),
            Self::End(end) => end.restart(step),
            Self::Get(get) => get.restart(step),
            Self::CompareAndSwap(swap) => swap.restart(step),
            Self::Watch(watch) => watch.restart(step),
        }
    }

    pub(super) fn cancel(&mut self, step: &mut Step<'_>) -> Cancelled {
        match self {
            Self::Out(_) => Cancelled::Ended(Outcome::Unknown),
            Self::Read(read) => {
                read.cancel(step);
                Cancelled::Ended(Outcome::Cancelled)
            }
            Self::Take(take) => Cancelled::of_take(take.cancel(step)),
            Self::CompareAndSwap(swap) => Cancelled::of_take(swap.cancel(step)),
            Self::Watch(watch) => {
                watch.close(step);
                Cancelled::Ended(Outcome::Cancelled)
            }
            Self::List(_) | Self::Get(_) => Cancelled::Ended(Outcome::Cancelled),
            Self::Inspect(inspect) => Cancelled::Ended(inspect.collected()),
            Self::End(_) => Cancelled::Ended(Outcome::Unknown),
        }
    }
}
