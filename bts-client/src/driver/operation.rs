//! The caller's handle to an operation in progress. Dropping the handle cancels the operation. If
//! the operation has already taken a tuple, the client puts the tuple back.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use bts_core::client::{Handle, Op, Outcome, WatchEvent};
use bts_core::ids::{ReplicaId, VersionId};
use bts_core::message::Refused;
use tokio::sync::{mpsc, oneshot};

use crate::config::Timeout;
use crate::error::Error;
use crate::error::{Effect, Forked, Stage};
use crate::runtime::calls::CallState;

/// A command from a caller to the driver.
pub(crate) enum Command {
    Invoke(Invocation),
    /// Cancels an operation, because its caller has dropped the future.
    Cancel(Handle),
    /// Confirms that the caller has consumed this many events of a watch.
    Consumed(Handle, usize),
    /// Runs an operation that puts a tuple back, because the caller dropped the future before it
    /// received the tuple.
    PutBack(Op),
    /// Ends the loan of a declined version.
    Release(VersionId),
    /// Asks why background work has not finished within this time. The work continues.
    Explain(CallState, Duration, oneshot::Sender<TimeoutInfo>),
    /// Waits for the connections to a quorum, at most for the time `within`, or for `in_a_pause`
    /// while the cluster pauses.
    Ready {
        within: Duration,
        in_a_pause: Duration,
        answer: oneshot::Sender<Result<(), Error>>,
    },
    /// Closes the client. The driver answers when this is done.
    Close(oneshot::Sender<()>),
}

/// An operation on its way to the driver.
pub(crate) struct Invocation {
    pub(crate) handle: Handle,
    pub(crate) op: Op,
    pub(crate) timeout: Timeout,
    /// The call of which the operation is a step.
    pub(crate) call: CallState,
    pub(crate) answer: oneshot::Sender<Completion>,
    pub(crate) events: Option<WatchEvents>,
}

/// The channel for the events of a watch. The channel is unbounded, because the state machine
/// limits the number of unconsumed events.
pub(crate) type WatchEvents = mpsc::UnboundedSender<WatchEvent>;

/// How an operation ended.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "the large variant is the usual one"
)]
pub(crate) enum Completion {
    Outcome(Outcome),
    TimedOut(TimeoutInfo, Effect),
    Closed(Effect),
    /// The process was forked after the client had been created.
    Forked(Forked),
}

/// The state of the last step of a call that has timed out.
#[derive(Debug)]
pub(crate) struct TimeoutInfo {
    pub(crate) after: Duration,
    /// The connected replicas that have answered, with their refusals.
    pub(crate) answered: BTreeMap<ReplicaId, Option<Refused>>,
    /// Whether a missing quorum caused the timeout.
    pub(crate) is_quorum_missing: bool,
    pub(crate) stage: Stage,
}

/// A handle to the driver of a client. It works only in the process that created the client.
#[derive(Clone, Debug)]
pub(crate) struct Commands {
    created_by: u32,
    /// `None` only while this value is dropped.
    sender: Option<mpsc::UnboundedSender<Command>>,
}

impl Commands {
    pub(crate) fn channel() -> (Self, mpsc::UnboundedReceiver<Command>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        let commands = Self {
            created_by: std::process::id(),
            sender: Some(sender),
        };
        (commands, receiver)
    }

    /// Fails in a process that was forked after the client had been created.
    pub(crate) fn check_process(&self) -> Result<(), Forked> {
        let created_by = self.created_by;
        if created_by == std::process::id() {
            Ok(())
        } else {
            Err(Forked { created_by })
        }
    }

    /// Sends a command to the driver. Returns the command if the driver has ended, or if this is a
    /// forked process.
    pub(crate) fn send(&self, command: Command) -> Option<Command> {
        match &self.sender {
            Some(sender) if self.check_process().is_ok() => {
                sender.send(command).err().map(|refused| refused.0)
            }
            Some(_) | None => Some(command),
        }
    }

    /// Waits for an answer of the driver. Returns `None` if the driver has ended. Cancel-safe.
    pub(crate) async fn answer<T>(
        &self,
        answer: &mut oneshot::Receiver<T>,
    ) -> Result<Option<T>, Forked> {
        // Checks at each poll, because the process may be forked while an operation is in progress.
        poll_fn(|context| match self.check_process() {
            Ok(()) => Pin::new(&mut *answer)
                .poll(context)
                .map(|answer| Ok(answer.ok())),
            Err(forked) => Poll::Ready(Err(forked)),
        })
        .await
    }
}

impl Drop for Commands {
    fn drop(&mut self) {
        // Dropping the last sender wakes the driver. In a forked process, this could wait forever
        // for a mutex inside the runtime.
        if self.check_process().is_err() {
            std::mem::forget(self.sender.take());
        }
    }
}

/// Keeps the other takes of the client from a version that a callback has declined, so that the
/// caller can take the version by itself.
#[derive(Debug)]
pub(crate) struct Loan {
    pub(crate) id: VersionId,
    pub(crate) commands: Commands,
}

impl Drop for Loan {
    fn drop(&mut self) {
        let _ = self.commands.send(Command::Release(self.id.clone()));
    }
}

/// The caller's side of an operation.
#[derive(Debug)]
pub(crate) struct Operation {
    handle: Handle,
    commands: Commands,
    answer: oneshot::Receiver<Completion>,
    ended: bool,
}

impl Operation {
    pub(crate) fn start(
        commands: &Commands,
        handle: Handle,
        op: Op,
        timeout: Timeout,
        events: Option<WatchEvents>,
    ) -> Self {
        let (sender, answer) = oneshot::channel();
        let invocation = Invocation {
            handle,
            op,
            timeout,
            call: CallState::current(),
            answer: sender,
            events,
        };
        if let Some(Command::Invoke(refused)) = commands.send(Command::Invoke(invocation)) {
            // This cannot fail, because the receiver still exists.
            let _ = refused.answer.send(Completion::Closed(Effect::None));
        }
        Self {
            handle,
            commands: commands.clone(),
            answer,
            ended: false,
        }
    }

    /// Waits until the operation ends. Dropping the future earlier cancels the operation.
    pub(crate) async fn ended(mut self) -> Completion {
        self.wait().await
    }

    /// Confirms that the caller has consumed this many events of a watch.
    pub(crate) fn acknowledge(&self, events: usize) {
        let _ = self.commands.send(Command::Consumed(self.handle, events));
    }

    /// Waits until the operation ends. Cancel-safe.
    pub(crate) async fn wait(&mut self) -> Completion {
        let ended = self.commands.answer(&mut self.answer).await;
        self.ended = true;
        match ended {
            Ok(ended) => ended.unwrap_or(Completion::Closed(Effect::Possible)),
            Err(forked) => Completion::Forked(forked),
        }
    }
}

impl Drop for Operation {
    fn drop(&mut self) {
        if self.ended {
            return;
        }
        // Closing the channel makes later answers fail in the driver. An earlier answer may still
        // be in the channel.
        self.answer.close();
        let command = match self.answer.try_recv() {
            Ok(Completion::Outcome(Outcome::Declined(lent))) => Some(Command::Release(lent.id)),
            Ok(Completion::Outcome(undelivered)) => Op::put_back(undelivered).map(Command::PutBack),
            Ok(_) => None,
            Err(_) => Some(Command::Cancel(self.handle)),
        };
        if let Some(command) = command {
            let _ = self.commands.send(command);
        }
    }
}

#[cfg(test)]
mod tests {
    use bts_core::client::TakeCallback;
    use bts_core::content::Attributes;
    use bts_core::ids::{PublicKey, Seq, Session, SpaceName, VersionId};
    use bts_core::message::FoundVersion;
    use bts_core::state::State;
    use bts_core::template::Template;
    use bts_core::tuple::Tuple;
    use tokio::sync::mpsc::error::TryRecvError;

    use super::*;

    impl Commands {
        /// Simulates a fork of the process.
        pub(crate) fn fork(&mut self) {
            self.created_by = self.created_by.wrapping_add(1);
        }
    }

    fn take() -> Op {
        Op::Take {
            space: SpaceName::new("jobs").expect("a good name"),
            template: Template::default(),
            wait: true,
            with: TakeCallback::any(),
        }
    }

    fn found() -> Completion {
        let space = SpaceName::new("jobs").expect("a good name");
        let id = VersionId::written(space, PublicKey([1; 32]), Session(1), Seq(1));
        let tuple = Tuple(vec!["task".into()]);
        Completion::Outcome(Outcome::Taken(FoundVersion {
            id,
            hash: bts_core::key::UNWRITTEN,
            signer: PublicKey([1; 32]),
            tuple,
            attributes: Some(attributes()),
            partial_content: None,
        }))
    }

    fn attributes() -> Attributes {
        Attributes {
            take: Some(vec![PublicKey([1; 32])]),
            ..Attributes::default()
        }
    }

    fn started(
        op: Op,
    ) -> (
        Operation,
        oneshot::Sender<Completion>,
        mpsc::UnboundedReceiver<Command>,
    ) {
        let (commands, mut received) = Commands::channel();
        let call = Operation::start(&commands, Handle(7), op, Timeout::Never, None);
        match received.try_recv() {
            Ok(Command::Invoke(invocation)) => (call, invocation.answer, received),
            _ => panic!("the first command invokes"),
        }
    }

    #[test]
    fn call_dropped_before_its_end_is_cancelled() {
        let (call, answer, mut commands) = started(take());
        drop(call);
        assert!(answer.send(found()).is_err(), "the channel is closed");
        assert!(matches!(
            commands.try_recv(),
            Ok(Command::Cancel(Handle(7)))
        ));
    }

    #[test]
    fn call_dropped_after_a_tuple_was_sent_puts_it_back() {
        let (call, answer, mut commands) = started(take());
        assert!(answer.send(found()).is_ok());
        drop(call);
        match commands.try_recv() {
            Ok(Command::PutBack(Op::Out { space, new })) => {
                assert_eq!((space.as_str(), new.tuple.arity()), ("jobs", 1));
                let state = State::Anonymous { deliveries: 0 };
                assert_eq!(
                    new.attributes,
                    Some(Attributes {
                        state,
                        ..attributes()
                    }),
                    "the access lists are unchanged"
                );
            }
            _ => panic!("the tuple must go back"),
        }
    }

    #[test]
    fn call_that_only_read_puts_nothing_back() {
        let read = Op::Read {
            space: SpaceName::new("jobs").expect("a good name"),
            template: Template::default(),
            wait: false,
        };
        let (call, answer, mut commands) = started(read);
        let Completion::Outcome(Outcome::Taken(found)) = found() else {
            unreachable!("it was just made");
        };
        let read = Completion::Outcome(Outcome::Found(found));
        assert!(answer.send(read).is_ok());
        drop(call);
        assert!(commands.try_recv().is_err());
    }

    /// A forked process has no driver. Operations of its parent's client fail instead of waiting
    /// forever.
    #[tokio::test]
    async fn call_in_a_forked_process_fails_at_once() {
        let (mut commands, mut received) = Commands::channel();
        let mut begun_before = Operation::start(&commands, Handle(1), take(), Timeout::Never, None);
        assert!(matches!(received.try_recv(), Ok(Command::Invoke(_))));
        begun_before.commands.fork();
        commands.fork();
        let begun_after = Operation::start(&commands, Handle(2), take(), Timeout::Never, None);
        for call in [begun_before, begun_after] {
            let Completion::Forked(forked) = call.ended().await else {
                panic!("a forked process has no driver");
            };
            let message = format!("this client was created by process {}; ", forked.created_by);
            assert!(forked.to_string().starts_with(&message), "{forked}");
        }
        drop(Operation::start(
            &commands,
            Handle(3),
            take(),
            Timeout::Never,
            None,
        ));
        drop(commands);
        let nothing = received.try_recv().err();
        assert_eq!(
            nothing,
            Some(TryRecvError::Empty),
            "the parent's driver notices nothing"
        );
    }
}
