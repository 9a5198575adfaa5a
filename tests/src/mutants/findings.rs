//! The results of testing a mutant. The changed program prints them, and the command `mutants`
//! reads them, as JSON.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The checks that noticed a mutant.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Findings {
    /// The directed tests that fail, and why.
    pub schedules: Vec<(String, String)>,
    /// The number of seeds until a simulated run failed, and why.
    pub seeds: Option<(u64, String)>,
    /// Number of seeds that were tried.
    pub tried: u64,
    /// The number of states until the model check failed, and why.
    pub states: Option<(u64, String)>,
    /// Why checks prove nothing: they ended without a verdict, which a busy machine can cause, or
    /// also fail without the mutant.
    pub unfinished: Vec<String>,
    #[serde(skip)]
    pub took: Duration,
}

impl Findings {
    /// Returns whether any check noticed the mutant.
    pub fn is_caught(&self) -> bool {
        !self.schedules.is_empty() || self.seeds.is_some() || self.states.is_some()
    }
}
