//! What a slot and the keeper of its task tell each other.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::job::Job;
use super::workspace::Workspace;
use crate::error::Error;
use crate::tasks::record::{Event, Failure, batch};
use crate::tuple::Field;

/// What a slot gets.
#[derive(Debug)]
pub(super) struct Offer {
    pub(super) inputs: Vec<Field>,
    pub(super) job: Job,
    /// Keeps the directory while the function runs, also after the claim has ended.
    pub(super) _workspace: Option<Arc<Workspace>>,
    /// Dropping this returns the task to the queue.
    pub(super) ending: oneshot::Sender<Ending>,
    /// Receives whether the ending was recorded.
    pub(super) recorded: oneshot::Receiver<Result<(), Error>>,
}

/// How a claim ends.
#[derive(Debug)]
pub(super) enum Ending {
    /// The outcomes of the first inputs. There is at least one.
    Outcomes(Vec<batch::Item>),
    Fail(Failure),
    Decline(String),
    Step(Event),
}
