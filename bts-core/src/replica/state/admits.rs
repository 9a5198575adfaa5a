//! Checks whether a record can follow the records before it. During a replay, an error means that the write-ahead log is damaged.

use std::cmp::Ordering;

use super::DurableState;
use crate::consensus::acceptor::Acceptor;
use crate::consensus::certificate::Statement;
use crate::ids::EntryId;
use crate::replica::record::Mutation;

/// How a replay treats a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replica) enum Admitted {
    /// The record is applied.
    Fits,
    /// The record is skipped. It depends on an obsolete record that was deleted, so it is obsolete too.
    Leftover,
}

/// The reason why a record contradicts those before it.
type Conflict = &'static str;

impl DurableState {
    /// Returns how a replay treats a change, or an error if the change contradicts the records before it. Obsolete records are
    /// deleted one by one, so any of them may be missing.
    pub(in crate::replica) fn admits(&self, change: &Mutation) -> Result<Admitted, Conflict> {
        match change {
            Mutation::Entry(content, _) => self.undecided(&content.id).map(|_| Admitted::Fits),
            Mutation::FirstVote(take) => {
                let own = self.undecided(&take.id)?;
                fits(own.may_first_vote(take.hash()).is_ok())
            }
            Mutation::Entered(promise, _) => {
                let own = self.undecided(&promise.promise.id)?;
                fits(promise.promise.ballot > own.promised())
            }
            Mutation::PrepareVote(statement) => {
                let Statement { id, ballot, hash } = &**statement;
                let own = self.undecided(id)?;
                match own.promised().cmp(ballot) {
                    Ordering::Less => Ok(Admitted::Leftover),
                    Ordering::Equal => fits(own.may_prepare(*ballot, *hash).is_ok()),
                    Ordering::Greater => Err(CONFLICTING_VOTE),
                }
            }
            Mutation::CommitVote(prepared) => {
                let statement = prepared.certificate().statement();
                match self
                    .undecided(&statement.id)?
                    .promised()
                    .cmp(&statement.ballot)
                {
                    Ordering::Less => Ok(Admitted::Leftover),
                    Ordering::Equal => Ok(Admitted::Fits),
                    Ordering::Greater => Err(CONFLICTING_VOTE),
                }
            }
            Mutation::Decided(decided) => self.undecided(decided.id()).map(|_| Admitted::Fits),
            Mutation::Expired(id, hash) if !self.holds(id, hash) => Ok(Admitted::Leftover),
            Mutation::Expired(..)
            | Mutation::Forgot(..)
            | Mutation::Settled(..)
            | Mutation::Ended(_) => Ok(Admitted::Fits),
        }
    }

    /// Returns how a replay treats a content of this entry.
    pub(in crate::replica) fn admits_entry(&self, id: &EntryId) -> Result<Admitted, Conflict> {
        self.undecided(id).map(|_| Admitted::Fits)
    }

    /// Returns the acceptor of an instance that is not over.
    fn undecided(&self, id: &EntryId) -> Result<&Acceptor, Conflict> {
        match self.is_removed(id) {
            true => Err("its entry had already been removed"),
            false => Ok(self.acceptor(id)),
        }
    }
}

fn fits(does: bool) -> Result<Admitted, Conflict> {
    match does {
        true => Ok(Admitted::Fits),
        false => Err(CONFLICTING_VOTE),
    }
}

const CONFLICTING_VOTE: Conflict = "the replica had given a conflicting vote";
