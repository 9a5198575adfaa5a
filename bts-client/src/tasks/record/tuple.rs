//! The encoding of a task as a tuple with a timer. Both are derived from the record alone, so that
//! any client can write the next version.
//!
//! A value gets a separate field only if it may be large, or if templates match it or counts group
//! by it. Any client can write anything into these fields, so a client trusts the fields only in
//! tuples that it wrote itself, and otherwise reads the record.

use bts_core::codec::{decode_peer, encode, encoded_len};
use bts_core::content::{Attributes, NewTuple};
use bts_core::expiry::{Expiry, Patch};
use bts_core::ids::{PublicKey, VersionId};
use bts_core::limits::PATCH_OVERHEAD_BYTES;
use bts_core::message::FoundVersion;
use bts_core::rank::Rank;
use bts_core::template::{Pattern, Template};
use serde::{Deserialize, Serialize};

use super::retention::Retention;
use super::state::{Priority, TaskState};
use super::step::{DECLINERS_MAX, EARLIER_ERROR_BYTES, ERROR_BYTES, ERRORS_MAX, REPORT_BYTES};
use super::task::{
    Form, Group, History, PLACES_PER_MS, Status, Task, Terms, check_id, check_queue,
};
use crate::access::Access;
use crate::tuple::{Field, Tuple};

/// The format version of the record. Later versions keep the number of fields, and the fields up to
/// [`Position::State`].
pub(crate) const VERSION: u64 = 1;
/// The version of a task of format 23 that waits for `bts tasks migrate`.
pub(crate) const HELD_VERSION: u64 = 0;
pub(crate) const FIELDS: usize = 16;
/// The values of [`Position::Kind`]. A proposal is a task whose id may not be unique yet.
pub(crate) const TASK: &str = "task";
pub(crate) const RUN: &str = "task run";
pub(crate) const PROPOSAL: &str = "task proposal";
/// A [charge](crate::tasks::store::charges) is not a task, but has the same fields, so that one
/// count covers both.
pub(crate) const CHARGE: &str = "task charge";

/// Size limits for the encoded fields. Larger values are stored as files. Together with the limits
/// on the record, these limits ensure that the result of every transition fits into a tuple.
pub(crate) const INPUT_BYTES_MAX: usize = 20 * 1024;
pub(crate) const OUTPUT_BYTES_MAX: usize = 16 * 1024;
pub(crate) const DEPENDENCIES_BYTES_MAX: usize = 4 * 1024;
const TERMS_BYTES_MAX: usize = 3 * 1024;
const SHORT_BYTES_MAX: usize = 1024;
/// The bytes preallocated for the mutable parts of a task. [`Position::Reserve`] is padding for the
/// unused rest. The transitions of a task with a short result therefore do not grow the tuple, and
/// a queue can be drained even if quotas or disks are full. An expiry removes the patch, so
/// the next claim needs about 200 free bytes.
const PREALLOCATED_BYTES: usize = 800;
/// The quota that a task uses in addition to its fields, in bytes: the overhead of a content, and
/// the decision that wrote the content.
pub(crate) const OVERHEAD_BYTES: u64 = 3 * 1024;
/// After this time, any worker notifies the dependants of a finished task.
const NOTICE_MS: u64 = 15_000;
/// How long the proposal of a crashed submitter is kept.
const PROPOSAL_MS: u64 = 60_000;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Position {
    Kind,
    Version,
    Queue,
    Id,
    State,
    Phase,
    Stage,
    Group,
    /// The creator of the entry, who also signed the task.
    Submitter,
    /// The approximate bytes that count against the author's quota, or 0 in a new task. The value
    /// is rounded, so that replicas can group counts by it.
    Size,
    Input,
    Output,
    Dependencies,
    /// The terms, the status and the history, as JSON.
    Record,
    Reserve,
    /// The [class](super::Resources::class) of the task's resource requirements.
    Class,
}

/// A group of states. One read can prove that a queue has no task in a phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Proposed,
    Open,
    Finished,
    /// Finished, and kept until its parent is removed.
    Kept,
}

/// Which action other clients may take on a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// No action.
    Held,
    Claimable,
    /// The task's `map` must take back the inputs after the [cut](History::cut).
    Overrun,
    /// The task's worker may evict the task to free quota.
    Droppable,
    /// The same, but only once the submitter has acknowledged the task.
    UntilRead,
}

/// Why a tuple that looks like a task is invalid.
#[derive(Clone, Copy, Debug, PartialEq, thiserror::Error)]
pub(crate) enum InvalidEntry {
    #[error(
        "it has another format version, which needs another release of BTS, or `bts tasks migrate`"
    )]
    OtherVersion,
    #[error("it is malformed")]
    Malformed,
    #[error("it is not signed for this entry by the entry's creator")]
    Unsigned,
    #[error("its access lists differ from those that its submitter signed")]
    OtherAccess,
    #[error("it is not signed by a worker that its submitter named")]
    UnnamedWorker,
}

/// The parameters besides the task that are needed to build its content.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Storage<'a> {
    pub(crate) access: &'a Access,
    pub(crate) submitter: PublicKey,
    pub(crate) size: u64,
    pub(crate) now: u64,
}

#[derive(Serialize, Deserialize)]
struct Record<T, G, S, H> {
    terms: T,
    signature: G,
    status: S,
    history: H,
}

impl From<Phase> for Field {
    fn from(phase: Phase) -> Self {
        Self::from(match phase {
            Phase::Proposed => "proposed",
            Phase::Open => "open",
            Phase::Finished => "finished",
            Phase::Kept => "kept",
        })
    }
}

impl From<Stage> for Field {
    fn from(stage: Stage) -> Self {
        Self::from(match stage {
            Stage::Held => "held",
            Stage::Claimable => "claimable",
            Stage::Overrun => "overrun",
            Stage::Droppable => "droppable",
            Stage::UntilRead => "until read",
        })
    }
}

/// Returns the value of [`Position::Group`].
pub(crate) fn group_field(group: Option<&Group>) -> Field {
    match group {
        None => false.into(),
        Some(Group::Heartbeat(token)) => Field::Bytes(token.to_be_bytes().into()),
        Some(Group::Job(name)) => name.as_str().into(),
    }
}

/// Returns the template for the tuples that have these fields.
pub(crate) fn template(fields: impl IntoIterator<Item = (Position, Field)>) -> Template {
    let mut patterns = vec![Pattern::Any; FIELDS];
    for (position, field) in fields {
        patterns[position as usize] = Pattern::Exact(field);
    }
    Template::new(patterns)
}

/// Returns the expiry of a content that expires when this entry is removed.
pub(crate) fn expiring_with(entry: &VersionId) -> Expiry {
    Expiry {
        ttl_ms: 0,
        written_at_ms: 0,
        parent: Some(Box::new(entry.at(u64::MAX))),
    }
}

/// Returns the version whose removal starts the timer of a content.
pub(crate) fn parent_of(found: &FoundVersion) -> Option<&VersionId> {
    let expiry = found.attributes.as_ref()?.expiry.as_ref()?;
    expiry.parent.as_deref()
}

/// Returns the expiry of a content that is written now, with this TTL.
pub(crate) fn expiring_after(ttl_ms: u64, now: u64) -> Expiry {
    Expiry {
        ttl_ms,
        written_at_ms: now,
        parent: None,
    }
}

/// Turns a new content into a proposal.
pub(crate) fn propose(content: &mut NewTuple, kind: &str, now: u64) {
    content.tuple.0[Position::Kind as usize] = kind.into();
    content.tuple.0[Position::Phase as usize] = Phase::Proposed.into();
    let attributes = content.attributes.get_or_insert_default();
    attributes.expiry = Some(expiring_after(PROPOSAL_MS, now));
    attributes.patch = None;
}

/// Returns a [proposal](Task::proposal) with the take list and the empty output of its task.
pub(crate) fn with_proposed_access(proposal: &FoundVersion) -> Option<FoundVersion> {
    let mut task = proposal.clone();
    let output = task.tuple.0.get_mut(Position::Output as usize)?;
    let Field::Bytes(take) = std::mem::replace(output, false.into()) else {
        return None;
    };
    task.attributes.as_mut()?.take = decode_peer(&take).ok()?;
    Some(task)
}

/// Returns the value of [`Position::Size`] for a tuple of this many bytes plus the overhead,
/// rounded up to 3 significant bits.
pub(crate) fn rounded_size(bytes: u64) -> u64 {
    let bytes = OVERHEAD_BYTES + bytes;
    bytes.next_multiple_of(1 << (bytes.ilog2() - 2))
}

pub(crate) fn rank(tier: u8, place: u64) -> Rank {
    let place = place.min(Rank::PLACE_MAX);
    Rank { tier, place }
}

pub(crate) fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("these types have no maps")
}

impl Task {
    /// Reads a task, a run or a proposal.
    pub(crate) fn parse(tuple: &Tuple) -> Result<Self, InvalidEntry> {
        if tuple.arity() != FIELDS {
            return Err(InvalidEntry::Malformed);
        }
        let field = |position: Position| &tuple.0[position as usize];
        let text = |position| match field(position) {
            Field::Text(text) => Ok(text),
            _ => Err(InvalidEntry::Malformed),
        };
        if *field(Position::Version) != VERSION.into() {
            return Err(InvalidEntry::OtherVersion);
        }
        let record = text(Position::Record)?;
        let parsed: Record<Terms, String, Status, History> =
            serde_json::from_str(record).or(Err(InvalidEntry::Malformed))?;
        let is_woken = text(Position::State)? == TaskState::Waiting.name();
        let task = Self {
            queue: text(Position::Queue)?.clone(),
            id: text(Position::Id)?.clone(),
            input: field(Position::Input).clone(),
            output: field(Position::Output).clone(),
            dependencies: field(Position::Dependencies).clone(),
            terms: parsed.terms,
            signature: parsed.signature,
            // A patch cannot change the record.
            status: match parsed.status {
                Status::Blocked(_) | Status::Scheduled if is_woken => Status::Waiting,
                Status::Running(claim) if is_woken => Status::Expired(claim),
                status => status,
            },
            history: parsed.history,
        };
        let kind = text(Position::Kind)?;
        let is_filed_rightly = match kind.as_str() {
            PROPOSAL => *field(Position::Phase) == Phase::Proposed.into(),
            kind => kind == task.kind() && *field(Position::Phase) == task.phase().into(),
        };
        let is_well_formed = is_filed_rightly
            && text(Position::State)? == task.state().name()
            && *field(Position::Group) == group_field(task.terms.group.as_ref())
            && *field(Position::Class) == task.needs().class()
            && (record.len() <= SHORT_BYTES_MAX || task.has_bounded_record())
            && task.has_valid_parts();
        is_well_formed
            .then_some(task)
            .ok_or(InvalidEntry::Malformed)
    }

    /// Returns the content that stores the task.
    pub(crate) fn content(&self, storage: Storage<'_>) -> NewTuple {
        let record = Record {
            terms: &self.terms,
            signature: &self.signature,
            status: &self.status,
            history: &self.history,
        };
        let tuple = Tuple(vec![
            self.kind().into(),
            VERSION.into(),
            self.queue.as_str().into(),
            self.id.as_str().into(),
            self.state().name().into(),
            self.phase().into(),
            self.stage().into(),
            group_field(self.terms.group.as_ref()),
            Field::Bytes(storage.submitter.0.into()),
            storage.size.into(),
            self.input.clone(),
            self.output.clone(),
            self.dependencies.clone(),
            json(&record).into(),
            Field::Bytes(Vec::new()),
            self.needs().class(),
        ]);
        let attributes = Some(self.attributes(storage));
        let mut content = NewTuple { tuple, attributes };
        let wanted = self.fixed_bytes(storage.access) + PREALLOCATED_BYTES;
        let missing = wanted.saturating_sub(charged_bytes(&content));
        lengthen(&mut content.tuple, missing);
        content
    }

    /// Returns the content of a proposal of this task. Only the submitter may take a proposal, so
    /// that no other client can hide it from a concurrent push. The task's own take list is stored
    /// in the field for the output.
    pub(crate) fn proposal(&self, storage: Storage<'_>) -> NewTuple {
        let mut content = self.content(storage);
        propose(&mut content, PROPOSAL, storage.now);
        content.tuple.0[Position::Stage as usize] = Stage::Held.into();
        content.tuple.0[Position::Output as usize] = Field::Bytes(encode(&storage.access.take));
        content.attributes.get_or_insert_default().take = Some(vec![storage.submitter]);
        content
    }

    /// Returns the value for [`Position::Size`]. The author is also charged `extra_bytes` for the
    /// task's files and log.
    pub(crate) fn size(&self, extra_bytes: u64) -> u64 {
        let texts = (&self.history.errors, &self.history.report);
        let fields = encoded_len(&(&self.input, &self.output, &self.dependencies, texts));
        rounded_size(fields as u64 + extra_bytes)
    }

    pub(crate) fn phase(&self) -> Phase {
        if self.is_finished() {
            self.terms.last_phase()
        } else {
            Phase::Open
        }
    }

    pub(crate) fn stage(&self) -> Stage {
        match self.state() {
            TaskState::Waiting => Stage::Claimable,
            TaskState::Running if self.history.cut.is_some() => Stage::Overrun,
            _ if !self.is_finished() || self.terms.parent.is_some() || self.owes_notice() => {
                Stage::Held
            }
            _ => match self.retention() {
                Retention::Evictable => Stage::Droppable,
                Retention::UntilRead if self.terms.group.is_none() => Stage::UntilRead,
                Retention::UntilRead | Retention::Exactly(_) => Stage::Held,
            },
        }
    }

    fn kind(&self) -> &'static str {
        match self.run_of() {
            Some(_) => RUN,
            None => TASK,
        }
    }

    fn attributes(&self, storage: Storage<'_>) -> Attributes {
        let now = storage.now;
        let with_parent = self.terms.expiring_with_parent();
        let mut attributes = Attributes {
            read: storage.access.read.clone(),
            take: storage.access.take.clone(),
            rank: Some(self.rank()),
            ..Attributes::default()
        };
        let Some(timer) = self.timer(now) else {
            let age_ms = now.saturating_sub(self.history.ended.unwrap_or(now));
            let with_time = || {
                let keep_ms = self.is_finished().then(|| self.retention().timer_ms())??;
                Some(expiring_after(keep_ms.saturating_sub(age_ms), now))
            };
            attributes.expiry = with_parent.or_else(with_time);
            return attributes;
        };
        let mut fields = vec![(Position::Stage as u8, Stage::Claimable.into())];
        if !self.is_finished() {
            fields.insert(0, (Position::State as u8, TaskState::Waiting.name().into()));
        }
        attributes.expiry = Some(timer);
        attributes.patch = Some(Box::new(Patch {
            fields,
            expiry: with_parent,
            rank: Some(if self.is_finished() {
                self.rank()
            } else {
                self.rank_in_queue()
            }),
        }));
        attributes
    }

    /// Returns the timer after which the task is claimable.
    fn timer(&self, now: u64) -> Option<Expiry> {
        let until = |time: u64| expiring_after(time.saturating_sub(now), now);
        match &self.status {
            Status::Blocked(version) => Some(Expiry {
                parent: Some(Box::new(version.clone())),
                ..until(now)
            }),
            Status::Scheduled => Some(until(self.history.due.unwrap_or(now))),
            Status::Declined(end) => Some(until(*end)),
            Status::Running(claim) => Some(expiring_after(claim.ttl_ms, now)),
            _ => self.owes_notice().then(|| expiring_after(NOTICE_MS, now)),
        }
    }

    fn rank(&self) -> Rank {
        let place_at = |time: u64| time.saturating_mul(PLACES_PER_MS);
        match self.status {
            Status::Declined(end) => rank(Rank::TIER_MAX, place_at(end)),
            Status::Running(_) => rank(0, self.history.place),
            _ if self.is_finished() => rank(0, place_at(self.history.ended.unwrap_or(0))),
            _ => self.rank_in_queue(),
        }
    }

    /// Orders waiting tasks by priority, and then by the time at which they became due.
    fn rank_in_queue(&self) -> Rank {
        let tier = match self.terms.priority {
            Priority::High => 1,
            Priority::Normal => 2,
            Priority::Low => 3,
        };
        let due = self.history.due.unwrap_or(0).saturating_mul(PLACES_PER_MS);
        rank(tier, self.history.place.max(due))
    }

    /// Returns the size of the immutable parts of the content.
    fn fixed_bytes(&self, access: &Access) -> usize {
        let names = (&self.queue, &self.id, &self.terms.group, &self.signature);
        let attributes = (
            &access.read,
            &access.take,
            self.terms.expiring_with_parent(),
        );
        let fields = (&self.input, &self.dependencies, self.terms.needs().class());
        encoded_len(&(names, fields, attributes)) + json(&self.terms).len()
    }

    fn has_valid_parts(&self) -> bool {
        let is_simple =
            matches!(self.terms.form, Form::Value | Form::Files) && !self.has_dependencies();
        self.run_of()
            .is_none_or(|id| is_simple && check_id(id).is_ok())
            && !matches!(&self.terms.group, Some(Group::Job(name)) if check_id(name).is_err())
            && check_queue(&self.queue).and(check_id(&self.id)).is_ok()
            && self.terms.needs().cores > 0
            && encoded_len(&self.input) <= INPUT_BYTES_MAX
            && encoded_len(&self.output) <= OUTPUT_BYTES_MAX
            && encoded_len(&self.dependencies) <= DEPENDENCIES_BYTES_MAX
    }

    /// Returns whether the record is within the size limits that correct clients obey.
    fn has_bounded_record(&self) -> bool {
        let history = &self.history;
        let errors_bytes_max = ERROR_BYTES + ERRORS_MAX * EARLIER_ERROR_BYTES;
        history.decliners.len() <= DECLINERS_MAX
            && json(&(&self.terms, &self.signature)).len() <= TERMS_BYTES_MAX
            && json(&(&history.worker, &history.signature)).len() <= SHORT_BYTES_MAX
            && json(&history.errors).len() <= errors_bytes_max
            && json(&history.report).len() <= REPORT_BYTES + 2
    }
}

impl Terms {
    /// Returns the phase that the task enters when it finishes.
    pub(crate) fn last_phase(&self) -> Phase {
        match self.parent {
            Some(_) => Phase::Kept,
            None => Phase::Finished,
        }
    }

    pub(crate) fn expiring_with_parent(&self) -> Option<Expiry> {
        self.parent
            .as_ref()
            .map(|parent| expiring_with(parent.entry()))
    }
}

/// Returns the size by which replicas compare two versions.
pub(super) fn charged_bytes(content: &NewTuple) -> usize {
    let patch = content
        .attributes
        .as_ref()
        .and_then(|attributes| attributes.patch.as_ref());
    let parts = patch.map_or(0, |patch| 1 + patch.fields.len());
    encoded_len(content) + parts * PATCH_OVERHEAD_BYTES as usize
}

/// Pads a tuple with an empty reserve, so that its encoding grows by exactly this many bytes.
fn lengthen(tuple: &mut Tuple, bytes: usize) {
    let growth = |length: usize| length + encoded_len(&length) - 1;
    let length = (0..=bytes).rev().find(|length| growth(*length) <= bytes);
    let length = length.unwrap_or(0);
    tuple.0[Position::Reserve as usize] = Field::Bytes(vec![0; length]);
    // The encoded length prefix grows by two bytes at one point, so the reserve alone cannot reach
    // two of the sizes.
    if let Field::Text(record) = &mut tuple.0[Position::Record as usize] {
        record.push_str(&" ".repeat(bytes - growth(length)));
    }
}
