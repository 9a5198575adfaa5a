//! The files of tasks on the local disk. This module does not depend on queues.
//!
//! | module | contents |
//! |---|---|
//! | `files` | which files a task uploads and downloads |
//! | `overlaps` | the check that outputs overlap neither each other nor an input |
//! | `outputs`, `output_index` | how outputs are saved, and which files they may replace |
//! | `code` | the hashes of the program that a map demands |
//! | `stamp` | the cache that detects unchanged files |
//! | `disk` | blocking helpers, and directories that no name can escape |

pub(crate) mod code;
pub(crate) mod disk;
pub(crate) mod files;
mod output_index;
pub(crate) mod outputs;
pub(crate) mod overlaps;
pub(crate) mod scan;
pub(crate) mod shared_scans;
pub(crate) mod stamp;
