//! A faulty replica that wraps a correct one, its *core*. Its [misbehaviors](super::misbehavior)
//! change and drop what the core receives and sends, and add other messages.

use bts_core::ids::ReplicaId;
use bts_core::replica::{Input, Options, Outputs, Replica};
use bts_core::time::{Span, Time};
use bts_replica::StateMachine;

use super::edit::edit;
use super::extra_messages::extra_messages;
use super::forge::ReplicaForge;
use super::knowledge::Adversaries;
use super::liar_context::LiarContext;
use super::misbehavior::{self, Misbehavior};
use crate::kit::machine::{ReplicaMachine, handle};
use crate::kit::node::Message;
use crate::kit::rng::Rng;

#[derive(Debug)]
pub struct Liar {
    /// It has no disk: all records count as synced at once.
    core: Replica,
    context: LiarContext,
    /// The misbehaviors, each with its probability in 1000.
    misbehaviors: Vec<(Misbehavior, u64)>,
    rate_limit: RateLimit,
}

/// Limits the rate of additional messages. Otherwise two liars that answer each other would never
/// stop.
#[derive(Debug, Default)]
struct RateLimit {
    since: Time,
    spent: usize,
}

impl RateLimit {
    /// Returns whether the liar may send additional messages now.
    fn allows(&mut self, now: Time) -> bool {
        if now.since(self.since) >= RATE_INTERVAL {
            *self = Self {
                since: now,
                spent: 0,
            };
        }
        self.spent < LIES_PER_INTERVAL
    }
}

/// Length of one interval of the rate limit.
const RATE_INTERVAL: Span = Span::from_millis(5);

/// After this many additional messages, a liar adds no more until the next interval.
const LIES_PER_INTERVAL: usize = 40;

impl Liar {
    /// Creates a liar with these misbehaviors, each with its probability in 1000.
    pub fn new(
        options: Options,
        adversaries: Adversaries,
        misbehaviors: Vec<(Misbehavior, u64)>,
        rng: Rng,
    ) -> Self {
        let forge = ReplicaForge::new(&options.configuration, options.id, options.key.clone());
        adversaries.knowledge().replicas.push(forge.clone());
        Self {
            context: LiarContext {
                me: options.id,
                forge,
                adversaries,
                rng,
            },
            core: Replica::new(options),
            misbehaviors,
            rate_limit: RateLimit::default(),
        }
    }
}

impl ReplicaMachine for Liar {}

impl StateMachine for Liar {
    fn handle(&mut self, now: Time, input: Input, out: &mut Outputs) {
        self.context.adversaries.learn_input(&input);
        if let Input::Reconfigured(next) = &input {
            self.context.forge.enter(next);
        }
        let heard = message_of(&input);
        let mut ignore = false;
        for (misbehavior, per_mille) in &self.misbehaviors {
            if self.context.rng.chance(*per_mille) {
                ignore |= misbehavior::ignores(misbehavior, heard.as_ref());
                if self.rate_limit.allows(now) {
                    let lies = extra_messages(misbehavior, &mut self.context, &input);
                    self.rate_limit.spent += lies.len();
                    out.send.extend(lies);
                }
            }
        }
        if ignore {
            return;
        }
        let mut of_core = Outputs::default();
        handle(&mut self.core, now, input, &mut of_core);
        for outgoing in of_core.send {
            let mut edited = Some(outgoing);
            for (misbehavior, per_mille) in &self.misbehaviors {
                if self.context.rng.chance(*per_mille) {
                    edited = edited.and_then(|edited| edit(misbehavior, &mut self.context, edited));
                }
            }
            out.send.extend(edited);
        }
    }

    fn deadline(&self) -> Option<(Time, &'static str)> {
        self.core.deadline()
    }

    fn stream_next(&self, peer: ReplicaId) -> u64 {
        self.core.stream_next(peer)
    }
}

/// Returns the message in an input, if there is one.
fn message_of(input: &Input) -> Option<Message> {
    match input {
        Input::Client(_, request) => Some(Message::Request(request.clone())),
        Input::Peer(_, message) => Some(Message::Peer(message.clone())),
        _ => None,
    }
}
