//! Applies records that were read from a write-ahead log, after a restart or from a snapshot. A record that contradicts those
//! before it shows that the WAL is damaged, or that its replica is faulty.

use std::cmp::Ordering;
use std::sync::Arc;

use super::DurableState;
use super::present_content::PackedWritten;
use crate::consensus::acceptor::Acceptor;
use crate::consensus::certificate::Statement;
use crate::content::{DecidedTake, EndPayload};
use crate::ids::{Lsn, PublicKey, VersionId};
use crate::invalid::InvalidMessage;
use crate::replica::kernel::record::{Mutation, Record};
use crate::replica::ranges::CreatorSession;
use crate::verified::{Verified, Verifier};

/// A record that a [`Verifier`] has accepted.
#[derive(Debug)]
pub(crate) struct VerifiedRecord(Step);

#[derive(Debug)]
enum Step {
    /// The same as [`Mutation::Entry`], but already packed. Most records of a large WAL are entries, and several threads can share
    /// this work.
    Entry(PackedWritten, Option<PublicKey>),
    Other(Mutation),
}

impl VerifiedRecord {
    pub(crate) fn new(verifier: &Verifier, record: Record) -> Result<Self, InvalidMessage> {
        Self::sharing(verifier, record, &mut None)
    }

    /// Like [`Self::new`], for consecutive records. Their entries often have the same creator session, which `last` caches.
    pub(crate) fn sharing(
        verifier: &Verifier,
        record: Record,
        last: &mut Option<Arc<CreatorSession>>,
    ) -> Result<Self, InvalidMessage> {
        let Record::Entry(signed, copied_for) = record else {
            return Ok(Self(Step::Other(Mutation::from_record(verifier, record)?)));
        };
        let entry = verifier.entry(signed)?;
        last.take_if(|session| session.seq_of(&entry.id).is_none());
        let session = last.get_or_insert_with(|| Arc::new(CreatorSession::of(&entry.id).0));
        let packed = PackedWritten::pack(&entry, Arc::clone(session));
        Ok(Self(Step::Entry(packed, copied_for)))
    }

    pub(crate) fn decision(&self) -> Option<&DecidedTake> {
        match self.mutation()? {
            Mutation::Decided(decided) => Some(decided),
            _ => None,
        }
    }

    pub(crate) fn end_of_session(&self) -> Option<&Verified<EndPayload>> {
        match self.mutation()? {
            Mutation::Ended(end) => Some(end),
            _ => None,
        }
    }

    /// Returns the mutation, unless the record is an entry.
    pub(in crate::replica::kernel) fn mutation(&self) -> Option<&Mutation> {
        match &self.0 {
            Step::Entry(..) => None,
            Step::Other(mutation) => Some(mutation),
        }
    }
}

/// How a replay treats a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Admitted {
    /// The record is applied.
    Fits,
    /// The record is skipped. It depends on an obsolete record that was deleted, so it is obsolete too.
    Leftover,
}

/// The reason why a record contradicts those before it.
type Conflict = &'static str;

impl DurableState {
    /// Applies record `lsn`, unless it contradicts the records before it. The kernel never lends its state mutably. So other code
    /// can call this only on a separate state, from which no vote can follow.
    pub(crate) fn fold(&mut self, lsn: Lsn, record: VerifiedRecord) -> Result<(), Conflict> {
        match record.0 {
            Step::Entry(entry, copied_for) => {
                self.undecided(&entry.id())?;
                if let Some(held) = self.present.load(entry, lsn) {
                    self.on_present(held, copied_for);
                }
            }
            Step::Other(mutation) => match self.admits(&mutation)? {
                Admitted::Fits => self.apply(lsn, &mutation, &mut ()),
                Admitted::Leftover => self.obsolete.push(lsn),
            },
        }
        Ok(())
    }

    /// Returns how a replay treats a mutation. Obsolete records are deleted one by one, so any of them may be missing.
    fn admits(&self, mutation: &Mutation) -> Result<Admitted, Conflict> {
        match mutation {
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
                let Statement { id, ballot, hash } = statement;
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

    /// Returns the acceptor of an instance that is not over.
    fn undecided(&self, id: &VersionId) -> Result<&Acceptor, Conflict> {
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
