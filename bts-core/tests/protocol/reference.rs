//! The choice of values, transcribed from docs/protocol.md as literally as possible.

use std::collections::BTreeSet;

use crate::signed_statements::{Pick, ReportedVotes, Statements};

/// Returns every value that may be proposed after these promises. Cases a and b give at most one
/// value.
pub(crate) fn permitted(signed: &Statements, promises: &[ReportedVotes]) -> BTreeSet<Pick> {
    let a = highest_prepared(promises);
    if !a.is_empty() {
        return a;
    }
    let b = forced(signed, promises);
    if !b.is_empty() {
        return b;
    }
    free(signed, promises)
}

/// Case a: the promises contain a prepared certificate.
fn highest_prepared(promises: &[ReportedVotes]) -> BTreeSet<Pick> {
    let mut highest = 0;
    for promise in promises {
        if let Some((ballot, _)) = promise.prepared {
            highest = highest.max(ballot);
        }
    }
    let mut values = BTreeSet::new();
    for promise in promises {
        if let Some((ballot, value)) = promise.prepared
            && ballot == highest
        {
            values.insert(value);
        }
    }
    values
}

/// Case b: a take request may have been decided by first votes.
fn forced(signed: &Statements, promises: &[ReportedVotes]) -> BTreeSet<Pick> {
    let size = signed.cluster.configuration.size();
    let enough = size.fast_quorum() - 2 * size.faults();
    let mut values = BTreeSet::new();
    for hash in signed.picks() {
        let mut votes = 0;
        for promise in promises {
            if promise.first == Some(hash) {
                votes += 1;
            }
        }
        if votes >= enough {
            values.insert(hash);
        }
    }
    values
}

/// Case c: neither. Any allowed take request may be chosen.
fn free(signed: &Statements, promises: &[ReportedVotes]) -> BTreeSet<Pick> {
    let mut takes = BTreeSet::new();
    for promise in promises {
        takes.extend(promise.first);
        takes.extend(&promise.takes);
    }
    takes.retain(|take| signed.is_allowed(*take));
    takes
}
