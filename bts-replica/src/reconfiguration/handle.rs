//! The channel to the thread of the reconfigurer.

use std::sync::mpsc;

use bts_core::ids::PublicKey;
use bts_core::reconfiguration::{ChangeReply, ChangeRequest, Condition, Input};
use tokio::sync::oneshot;

/// An input, with the sender for its reply. `None` ends the thread.
type Message = Option<(Input, oneshot::Sender<ChangeReply>)>;

pub(super) type Inputs = mpsc::Receiver<Message>;

/// Passes inputs to the thread. Each caller waits until its input is handled, which bounds the
/// queue.
#[derive(Clone, Debug)]
pub(crate) struct Handle(mpsc::Sender<Message>);

impl Handle {
    pub(super) fn channel() -> (Self, Inputs) {
        let (sender, inputs) = mpsc::channel();
        (Self(sender), inputs)
    }

    pub(super) fn end(&self) {
        // This fails only if the thread has ended.
        let _ = self.0.send(None);
    }

    /// Returns the reply to a request, or `None` if the replica is shutting down.
    pub(crate) async fn ask(
        &self,
        from: PublicKey,
        request: ChangeRequest,
        condition: Condition,
    ) -> Option<ChangeReply> {
        self.report(condition).await;
        self.pass(Input::Request(from, request)).await
    }

    pub(crate) async fn report(&self, condition: Condition) {
        self.pass(Input::Condition(condition)).await;
    }

    pub(crate) async fn pass_reply(&self, from: PublicKey, reply: ChangeReply) {
        self.pass(Input::Reply(from, reply)).await;
    }

    async fn pass(&self, input: Input) -> Option<ChangeReply> {
        let (sender, reply) = oneshot::channel();
        self.0.send(Some((input, sender))).ok()?;
        reply.await.ok()
    }
}
