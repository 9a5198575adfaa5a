//! `map`, `map_unordered` and jobs: they run a task for each input, and return the results.
//!
//! All are settings of one *submitter*, which makes all decisions without I/O. Each module imports
//! only those in the rows above it.
//!
//! | module | contents |
//! |---|---|
//! | `submitter` | which inputs share a task, and when to push, collect and remove it |
//! | `plan` | which tasks of an earlier run a job keeps |
//! | `feed`, `results` | the program's ends: where inputs go in, and where outcomes come out |
//! | `requests` | the I/O for one task |
//! | `survey` | reads the tasks that a job has, for its plan |
//! | `driver` | passes events to the submitter, and executes its effects |
//! | `ephemeral`, `job` | the start of a map whose tasks end with its process, and of one whose tasks stay |

mod driver;
mod ephemeral;
mod feed;
mod job;
mod plan;
mod requests;
mod results;
mod submitter;
mod survey;

pub use feed::Feed;
pub use plan::{JobPlan, Resume};
pub use results::{Map, MapProgress};
pub use submitter::Batching;
