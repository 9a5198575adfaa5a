//! Checks the rules of CONTRIBUTING.md that a program can check.
//!
//! A check that fails prints its findings, one per line.

mod attacks;
mod dependencies;
mod documents;
mod fixtures;
mod guards;
mod imports;
mod mutants;
mod rules;
mod tree;
mod words;

/// Fails with one line per finding.
fn demand_none(rule: &str, findings: &[String]) {
    assert!(findings.is_empty(), "{rule}\n  {}\n", findings.join("\n  "));
}
