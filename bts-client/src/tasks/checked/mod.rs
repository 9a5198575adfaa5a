//! Checked tasks, which run once for each of several *attesters*, and succeed if enough of them
//! deliver equal results.
//!
//! A checked task is an entry of its own kind, which only its submitter can take, and which no
//! worker claims. Its roster names one *run* for each attester: an ordinary task that only this
//! attester can take, and that ends with the entry of the checked task.
//!
//! Any client can write tuples that look like these, and a malicious attester can swap its run for
//! anything. So a submitter looks only for tuples of which it is the author, and runs are read by
//! their entries. A task counts only if its submitter is also its author. A run counts only if it
//! has the same submitter, and the roster has the id of its entry.
//!
//! Only the submitter can decrypt the answers. Each client with its key copies new answers into the
//! roster when it looks at the task, and ends the task in the same swap. So an attester cannot
//! change an answer that has counted, and the end is final. Whether an answer is in time depends on
//! when it was delivered, and not on when the submitter looks.
//!
//! | module | contents |
//! |---|---|
//! | `check`, `record` | the terms of a check, and the record of a task, without I/O |
//! | `entry`, `push` | reads and replaces tasks, and adds them with their runs |
//! | `runs`, `answer`, `lists` | what the worker of an attester does |
//! | `tally`, `verdict`, `receipt` | what the submitter makes of the answers |
//!
//! This is the redundant computing of BOINC (Anderson, 2004), with signed results instead of a
//! trusted server.

mod answer;
mod check;
pub(crate) mod entry;
mod lists;
mod push;
mod receipt;
mod record;
mod runs;
mod tally;
mod verdict;

pub use check::Check;
pub(crate) use push::{push, retry};
pub use receipt::Receipt;
#[cfg(feature = "checked")]
pub use receipt::{ReceiptError, Scope, Verified};
pub(crate) use record::{Agreement, CHECKED, Checked, Conclusion, DISPUTED, FIELDS, PROPOSAL};
pub(crate) use runs::CheckedRuns;
pub(crate) use tally::{Tally, settle_all};
pub use verdict::{Stance, Verdict, Vote};

const NO_FEATURE: &str =
    "the task is checked, but this program was built without the feature `checked` of bts-client";
