//! The thread on which a slot runs blocking functions. `spawn_blocking` is unsuitable, because
//! tokio would wait for a blocked function when the process exits.

use std::sync::mpsc::{self, Receiver, Sender};

use tokio::sync::oneshot;
use tracing::Span;

use super::{Outcome, panics};

type Call = Box<dyn FnOnce() + Send>;

/// The body of a thread, which runs each call that it receives.
pub(crate) type Serve = fn(Receiver<Call>);

/// The thread starts with the first call, and ends when this value is dropped.
#[derive(Debug)]
pub(crate) struct SlotThread {
    serve: Serve,
    calls: Option<Sender<Call>>,
}

impl SlotThread {
    pub(crate) const SERVE: Serve = |calls| calls.into_iter().for_each(|call| call());

    pub(crate) fn new(serve: Serve) -> Self {
        Self { serve, calls: None }
    }

    /// Returns the result of a function, or else the outcome of the attempt.
    pub(crate) async fn call<T: Send + 'static, R>(
        &mut self,
        function: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Outcome<R>> {
        let (sender, result) = oneshot::channel();
        let span = Span::current();
        let call = move || drop(sender.send(span.in_scope(|| panics::catch(function))));
        match self.started() {
            Ok(calls) => drop(calls.send(Box::new(call))),
            Err(error) => return Err(Outcome::Declined(format!("cannot start a thread: {error}"))),
        }
        let result = result.await.unwrap_or_else(|_| {
            self.calls = None;
            Err("the slot's thread exited".into())
        });
        result.map_err(Outcome::Failed)
    }

    fn started(&mut self) -> std::io::Result<&Sender<Call>> {
        if let Some(calls) = self.calls.take() {
            return Ok(self.calls.insert(calls));
        }
        let (calls, received) = mpsc::channel();
        let (runtime, serve) = (tokio::runtime::Handle::current(), self.serve);
        let body = move || {
            let _runtime = runtime.enter();
            serve(received);
        };
        std::thread::Builder::new()
            .name("bts-task".into())
            .spawn(body)?;
        Ok(self.calls.insert(calls))
    }
}
