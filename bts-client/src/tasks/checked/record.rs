//! The record of a checked task, and its tuple. The first fields are the same as in an [ordinary
//! task](Position).

use std::collections::BTreeSet;

use bts_core::codec;
use bts_core::content::{Attributes, NewTuple};
use bts_core::ids::{PublicKey, VersionId};
use serde::{Deserialize, Serialize};

use super::check::threshold;
use crate::access::Access;
use crate::large::reference::bytes_of;
use crate::tasks::record::tuple::{
    InvalidEntry, Phase, Position, VERSION, expiring_after, group_field, json, rank,
};
use crate::tasks::record::{
    FailureReason, Fingerprint, Limits, PLACES_PER_MS, Retention, TaskState, Terms, check_id,
};
use crate::tuple::{Field, Tuple};

/// The first field of a checked task, and of a proposal, whose id may not be unique yet.
pub(crate) const CHECKED: &str = "checked task";
pub(crate) const PROPOSAL: &str = "checked task proposal";
pub(crate) const FIELDS: usize = 11;
/// The positions of the fields that differ from an ordinary task.
pub(crate) const GROUP: usize = 6;
const INPUT: usize = 7;
const TERMS: usize = 8;
/// The roster with the signature.
const ROSTER: usize = 9;
pub(super) const AGREEMENT: usize = 10;
/// The error of a disputed task. The error names no attester, because all clients can read it.
pub(crate) const DISPUTED: &str = "disputed";

#[derive(Clone, Debug)]
pub(crate) struct Checked {
    pub(crate) id: String,
    pub(crate) input: Field,
    pub(crate) terms: Terms,
    pub(crate) roster: Roster,
    /// The submitter's signature of all other parts.
    pub(super) signature: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Roster {
    pub(super) attesters: Vec<PublicKey>,
    pub(super) agree: usize,
    /// The time from the push, or from the end of its delay, until the deadline.
    pub(super) time_ms: u64,
    pub(super) input: Fingerprint,
    pub(crate) round: Round,
}

/// The state of one round of runs. A retry starts a new round.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Round {
    /// When the round began, as a place in the queue.
    pub(crate) place: u64,
    /// The id that the round's runs share, and the entry of each attester's run. Both are empty in
    /// a proposal.
    pub(super) run_id: String,
    pub(crate) runs: Vec<VersionId>,
    /// The recorded answers, encrypted by the submitter for itself, and their number.
    pub(super) answers: Vec<u8>,
    pub(super) answered: u64,
    /// Whether the task is finished, and an attester [differed](super::Stance::Differed).
    pub(super) has_dissent: bool,
    pub(crate) conclusion: Conclusion,
    /// When the task finished, in Unix milliseconds.
    pub(crate) ended: Option<u64>,
    /// When the task expires, if its submitter has read it. Stored as the timer of the tuple.
    #[serde(skip)]
    pub(crate) kept_until: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Conclusion {
    /// No attester has started.
    #[default]
    Waiting,
    Running,
    Agreed,
    Disputed,
    Cancelled,
}

/// A summary of a task's answers so far, by which replicas find and count tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Agreement {
    /// The task is unfinished, or a missing answer may still differ.
    Open,
    Closed,
    Differed,
}

impl From<Agreement> for Field {
    fn from(agreement: Agreement) -> Self {
        ["open", "closed", "differed"][agreement as usize].into()
    }
}

impl Checked {
    pub(crate) fn parse(tuple: &Tuple) -> Result<Self, InvalidEntry> {
        if tuple.arity() != FIELDS {
            return Err(InvalidEntry::Malformed);
        }
        if tuple.0[Position::Version as usize] != VERSION.into() {
            return Err(InvalidEntry::OtherVersion);
        }
        let text = |position: usize| match &tuple.0[position] {
            Field::Text(text) => Ok(text),
            _ => Err(InvalidEntry::Malformed),
        };
        let signed = codec::decode_payload(bytes_of(&tuple.0[ROSTER]));
        let (roster, signature) = signed.or(Err(InvalidEntry::Malformed))?;
        let task = Self {
            id: text(Position::Id as usize)?.clone(),
            input: tuple.0[INPUT].clone(),
            terms: serde_json::from_str(text(TERMS)?).or(Err(InvalidEntry::Malformed))?,
            roster,
            signature,
        };
        let roster = &task.roster;
        let is_well_formed = check_id(&task.id).is_ok()
            && threshold(&roster.attesters, Some(roster.agree)).is_ok()
            && roster.round.runs.len() <= roster.attesters.len();
        is_well_formed
            .then_some(task)
            .ok_or(InvalidEntry::Malformed)
    }

    /// Returns the content that stores the task. If the submitter never polls again, a task with a
    /// retention time is kept as long as if it had finished at its deadline.
    pub(super) fn content(&self, queue: &str, access: &Access, now: u64) -> NewTuple {
        let round = &self.roster.round;
        let phase = if self.state().is_finished() {
            self.terms.last_phase()
        } else {
            Phase::Open
        };
        let tuple = Tuple(vec![
            CHECKED.into(),
            VERSION.into(),
            queue.into(),
            self.id.as_str().into(),
            self.state().name().into(),
            phase.into(),
            group_field(self.terms.group.as_ref()),
            self.input.clone(),
            json(&self.terms).into(),
            Field::Bytes(codec::encode(&(&self.roster, &self.signature))),
            self.agreement().into(),
        ]);
        let end = round.ended.unwrap_or(self.deadline_ms());
        let gone = self
            .retention()
            .timer_ms()
            .map(|keep_ms| end.saturating_add(keep_ms));
        let with_time = gone
            .or(round.kept_until)
            .map(|gone| expiring_after(gone.saturating_sub(now), now));
        let attributes = Some(Attributes {
            read: access.read.clone(),
            take: access.take.clone(),
            expiry: self.terms.expiring_with_parent().or(with_time),
            rank: Some(rank(0, round.place)),
            ..Attributes::default()
        });
        NewTuple { tuple, attributes }
    }

    /// Returns whether the task has no timer until its submitter reads it.
    pub(crate) fn awaits_reader(&self) -> bool {
        let has_timer = self.terms.parent.is_some() || self.roster.round.kept_until.is_some();
        self.retention() == Retention::UntilRead && !has_timer
    }

    fn retention(&self) -> Retention {
        match Retention::of(&self.terms, Limits::default()) {
            Retention::UntilRead if self.state() == TaskState::Cancelled => {
                Retention::Exactly(Retention::after_reading_ms(self.terms.group.as_ref()))
            }
            retention => retention,
        }
    }

    pub(crate) fn state(&self) -> TaskState {
        match self.roster.round.conclusion {
            Conclusion::Waiting => TaskState::Waiting,
            Conclusion::Running => TaskState::Running,
            Conclusion::Agreed => TaskState::Done,
            Conclusion::Disputed => TaskState::Failed,
            Conclusion::Cancelled => TaskState::Cancelled,
        }
    }

    fn agreement(&self) -> Agreement {
        let round = &self.roster.round;
        let is_complete = round.answered == self.roster.attesters.len() as u64;
        match round.conclusion {
            Conclusion::Waiting | Conclusion::Running => Agreement::Open,
            _ if round.has_dissent => Agreement::Differed,
            Conclusion::Agreed | Conclusion::Disputed if !is_complete => Agreement::Open,
            Conclusion::Agreed | Conclusion::Disputed | Conclusion::Cancelled => Agreement::Closed,
        }
    }

    pub(crate) fn failure_reason(&self) -> Option<FailureReason> {
        match self.roster.round.conclusion {
            Conclusion::Disputed => Some(FailureReason::Disputed),
            Conclusion::Cancelled => Some(FailureReason::Cancelled),
            Conclusion::Waiting | Conclusion::Running | Conclusion::Agreed => None,
        }
    }

    /// Returns the task with this conclusion, reached at the time `now`.
    pub(crate) fn decided(&self, conclusion: Conclusion, now: u64) -> Self {
        let mut next = self.clone();
        next.roster.round.conclusion = conclusion;
        if next.state().is_finished() {
            next.roster.round.ended.get_or_insert(now);
        }
        next
    }

    /// Returns the deadline in Unix milliseconds, by the submitter's clock.
    pub(super) fn deadline_ms(&self) -> u64 {
        let pushed = self.roster.round.place / PLACES_PER_MS;
        let start = pushed.max(self.terms.not_before.unwrap_or(0));
        start.saturating_add(self.roster.time_ms)
    }

    /// Returns whether the other task has the same input, attesters and threshold.
    pub(super) fn has_same_check(&self, other: &Self) -> bool {
        let terms = |roster: &Roster| {
            (
                roster.input,
                roster.agree,
                roster.attesters.iter().copied().collect::<BTreeSet<_>>(),
            )
        };
        terms(&self.roster) == terms(&other.roster)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// docs/compatibility.md promises that later releases read what 0.1.0 has stored.
    #[test]
    fn frozen_conclusions_keep_their_numbers() {
        use Conclusion::{Agreed, Cancelled, Disputed, Running, Waiting};
        let conclusions = [Waiting, Running, Agreed, Disputed, Cancelled];
        assert_eq!(codec::encode(&conclusions), [0, 1, 2, 3, 4]);
    }
}
