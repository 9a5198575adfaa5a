//! The messages between the driver, the slots and the claims of a worker.

use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use super::assignment::Assignment;
use super::scheduler::{Event, WaitId};
use super::stopper::Stopper;
use crate::error::Error;

pub(super) type Mailbox = mpsc::UnboundedSender<Message>;

/// What the driver receives.
#[derive(Debug)]
pub(super) enum Message {
    Run(Stopper),
    SlotFree(WaitId, FreeSlot),
    Event(Event),
}

/// A slot that waits for a task. If this is dropped, the slot asks again.
#[derive(Debug)]
pub(super) struct FreeSlot {
    pub(super) taker: Taker,
    /// The slot must accept its task within this time.
    pub(super) patience: Duration,
    pub(super) assignment: oneshot::Sender<Result<Assignment, Error>>,
}

/// Where a task starts.
#[derive(Debug)]
pub(super) struct Place {
    pub(super) slot: FreeSlot,
    /// The numbers of the further slots that the task occupies.
    pub(super) further_slots: Vec<usize>,
    /// What the task has booked is free again when this is dropped.
    pub(super) booking: Option<oneshot::Sender<()>>,
}

/// Who runs a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Taker {
    /// The worker's own slot with this number. It ends with the worker.
    Slot(usize),
    /// A caller of `claim`, which the worker cannot stop.
    Program,
}

/// What a claim receives: the [effects](super::scheduler::Effect) with these names.
#[derive(Debug)]
pub(super) enum Instruction {
    Prepare,
    Start(Place),
    Release,
    Record,
    Forgive,
}

impl Taker {
    /// Returns the number that the task learns.
    pub(super) fn number(self) -> usize {
        match self {
            Self::Slot(number) => number,
            Self::Program => 0,
        }
    }
}
