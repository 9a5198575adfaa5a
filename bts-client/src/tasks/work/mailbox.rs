//! The messages between the driver, the slots and the claims of a worker.

use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use super::assignment::Assignment;
use super::scheduler::{Event, WaitId};
use crate::error::Error;
use crate::work::Stopper;

pub(super) type Mailbox = mpsc::UnboundedSender<Message>;

/// A message to the driver.
#[derive(Debug)]
pub(super) enum Message {
    Run(Stopper),
    SlotFree(WaitId, FreeSlot),
    Event(Event),
}

/// A slot's request for a task. If the request is dropped, the slot asks again.
#[derive(Debug)]
pub(super) struct FreeSlot {
    pub(super) taker: Taker,
    /// The slot must accept its task within this time.
    pub(super) patience: Duration,
    pub(super) assignment: oneshot::Sender<Result<Assignment, Error>>,
}

/// The slots and the memory with which a task starts.
#[derive(Debug)]
pub(super) struct Allocation {
    pub(super) slot: FreeSlot,
    /// The numbers of the additional slots that the task occupies.
    pub(super) further_slots: Vec<usize>,
    /// Dropping this guard frees the slots and the memory that the task has booked.
    pub(super) booking: Option<oneshot::Sender<()>>,
}

/// Who runs a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Taker {
    /// The worker's own slot with this number. The slot ends with the worker.
    Slot(usize),
    /// A caller of `claim`, which the worker cannot stop.
    Program,
}

/// The scheduler's instructions to a claim: the [effects](super::scheduler::Effect) of the same
/// names.
#[derive(Debug)]
pub(super) enum Instruction {
    Prepare,
    Start(Allocation),
    Release,
    Record,
    Forgive,
}

impl Taker {
    /// Returns the slot number that the task sees.
    pub(super) fn number(self) -> usize {
        match self {
            Self::Slot(number) => number,
            Self::Program => 0,
        }
    }
}
