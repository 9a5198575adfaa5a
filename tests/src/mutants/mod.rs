//! Breaks rules of the protocol and of the client library on purpose, one at a time, and shows
//! which checks notice it (docs/verification.md, "Mutants"). `tests/mutants.toml` lists the
//! mutants. The command `mutants` changes a copy of the workspace, so that an environment variable
//! selects the mutant, builds the copy, and runs it once for each mutant.

mod checks;
mod child;
mod driver;
mod findings;
mod list;
mod source;

pub use checks::{SearchBudget, run_checks};
pub use driver::{Failure, Mutated, table};
pub use findings::Findings;
pub use list::{Mutant, Package, all};
pub use source::mutated;
