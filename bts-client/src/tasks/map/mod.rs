//! `map`: runs a task for each input, and returns the results in order.
//!
//! | module | contents |
//! |---|---|
//! | `results` | what the program sees |
//! | `owned`, `batches` | a map whose tasks end with its process, and its bookkeeping without I/O |
//! | `job` | a map whose tasks stay |

mod batches;
mod job;
mod owned;
mod results;

pub use results::{Map, MapProgress};
