//! Checks whether histories are linearizable. [`linearize`] is exact. [`fast`] checks only
//! necessary conditions, and suits long histories. Each violation that either reports is real.
//! [`check_history`] uses both. [`lines`] reads and writes files of histories.

pub mod fast;
pub mod history;
pub mod linearize;
pub mod lines;
pub mod spec;

#[cfg(test)]
mod tests;

use history::Operation;
use linearize::Verdict;

/// The result of both checkers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckResult {
    pub violations: Vec<String>,
    /// True if the exact checker gave up, so that only the fast one has checked the history.
    pub undecided: bool,
}

/// Checks a history with both checkers.
pub fn check_history(history: &[Operation]) -> CheckResult {
    let mut result = CheckResult {
        violations: fast::violations(history),
        undecided: false,
    };
    match linearize::check(history) {
        Verdict::Linearizable => {}
        Verdict::Undecided => result.undecided = true,
        Verdict::Violation(why) => result.violations.push(why),
    }
    result
}
