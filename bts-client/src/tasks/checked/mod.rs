//! Checked tasks: redundant execution with majority voting. A checked task runs once for each of
//! several client keys, the *attesters*, and succeeds if enough attesters deliver equal results.
//!
//! A checked task is a separate kind of entry, which only its submitter can take, and which no
//! worker claims. The task's *roster* lists the attesters, and one *run* for each attester. A run
//! is an ordinary task that only this attester can take, and that expires when the checked task is
//! removed.
//!
//! Any client can write tuples that look like checked tasks or runs, and a malicious attester can
//! swap its run for anything. A submitter therefore searches only for tuples that it wrote itself,
//! and reads runs by their entry ids. A task is valid only if its submitter is also its author. A
//! run is valid only if it has the same submitter, and the roster lists the run's entry id.
//!
//! Only the submitter can decrypt the answers. Whenever a client with the submitter's key reads the
//! task, that client copies new answers into the roster, and decides the task in the same swap. An
//! attester therefore cannot change an answer that was counted, and the decision is final. Whether
//! an answer meets the deadline depends on when the answer was delivered, not on when the submitter
//! polls.
//!
//! | module | contents |
//! |---|---|
//! | `check`, `record` | the terms of a check, and the record of a task, without I/O |
//! | `entry`, `push` | reads and replaces tasks, and adds them with their runs |
//! | `runs`, `answer`, `lists` | the worker's side: executes runs, and signs answers |
//! | `tally`, `verdict`, `receipt` | the submitter's side: counts and reports the answers |
//!
//! This is the redundant computing of BOINC (Anderson, 2004), with signed results instead of a
//! trusted server.

mod answer;
mod check;
pub(crate) mod entry;
mod lists;
mod push;
mod receipt;
pub(crate) mod record;
mod runs;
mod tally;
mod verdict;

pub use check::Check;
pub(crate) use push::{push, retry};
pub use receipt::Receipt;
#[cfg(feature = "checked")]
pub use receipt::{ReceiptError, Scope, Verified};
#[cfg(feature = "admin")]
pub(crate) use record::Roster;
pub(crate) use record::{
    Agreement, CHECKED, Checked, Conclusion, DISPUTED, FIELDS, GROUP, PROPOSAL,
};
pub(crate) use runs::CheckedRuns;
pub(crate) use tally::{Tally, settle_all};
pub use verdict::{Stance, Verdict, Vote};

const NO_FEATURE: &str =
    "the task is checked, but this program was built without the feature `checked` of bts-client";
