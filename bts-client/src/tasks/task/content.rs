//! The tuple and the attributes that store a task.

use bts_core::codec::encoded_len;
use bts_core::content::{Attributes, NewTuple};
use bts_core::expiry::{Expiry, Patch};
use bts_core::limits::PATCH_OVERHEAD_BYTES;
use bts_core::rank::Rank;
use bts_core::template::{Pattern, Template};

use super::{
    ERRORS_MAX, Notes, PLACES_PER_MS, Priority, TRIED_MAX, Task, TaskState, check_id, check_queue,
    millis, now_ms, place,
};
use crate::access::Access;
use crate::large::reference::referenced_bytes;
use crate::tuple::{Field, Tuple};

/// The first field of a task.
pub(in crate::tasks) const TASK: &str = "task";
/// The first field of a task whose id may not be unique yet.
pub(in crate::tasks) const PROPOSAL: &str = "task proposal";
/// [`Position::After`] of a checked task, and its beginning for the runs of one. No id has a space.
pub(in crate::tasks) const CHECKED: &str = "checked task";
const RUN_OF: &str = "run of ";
pub(in crate::tasks) const FIELDS: usize = 12;

/// Limits on the encoded parts of a task. Longer inputs and outputs are stored in pieces. Together with the limits on errors and
/// reports, they ensure that the result of every step fits into a tuple.
pub(in crate::tasks) const INPUT_BYTES_MAX: usize = 20 * 1024;
pub(in crate::tasks) const OUTPUT_BYTES_MAX: usize = 16 * 1024;
pub(in crate::tasks) const WINDOW_BYTES_MAX: usize = 6 * 1024;
pub(in crate::tasks) const AFTER_BYTES_MAX: usize = 1024;
const SPEC_BYTES_MAX: usize = 1536;
const SHORT_BYTES_MAX: usize = 1024;
/// The parts that change from state to state are padded to this length. So the steps of a task with a short result do not lengthen
/// it, and a queue can be emptied even if quotas or disks are full. An expiry drops the patch, so the claim that follows it
/// needs about 200 free bytes.
const PADDED_BYTES: usize = 544;
/// Further room in an owned task, for the token and the command.
const OWNED_PADDING_BYTES: usize = 32;
/// The bytes of a quota that a finished task uses besides its fields: the overhead of a content, and the decision that wrote it.
const OVERHEAD_BYTES: u64 = 3 * 1024;

/// The tier of tasks whose dependencies need a check. The check is quick, and must see the results before they are dropped.
const CHECK_TIER: u8 = 0;
pub(in crate::tasks) const DECLINED_TIER: u8 = Rank::TIER_MAX;

/// The positions of the fields that templates and patches name. The spec and the notes follow.
#[derive(Clone, Copy, Debug)]
pub(in crate::tasks) enum Position {
    Kind,
    Queue,
    Phase,
    State,
    Id,
    /// About the bytes that a finished task uses. There are few different values, so that replicas can count by them.
    /// An owned task has no size, and has the [token](token_field) of its owner here.
    Size,
    Lost,
    /// The result. A task that is blocked behind another blocked task has the id of that task here.
    Output = 8,
    /// The dependencies. Checked tasks and their runs have none, and are marked here.
    After,
}

/// A group of states. One read can prove that a queue has no task in a phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::tasks) enum Phase {
    Open,
    /// A checked task that has not ended. There is nothing to do for workers.
    Undecided,
    Finished,
    /// A checked task that has ended. Workers do not drop it when there are too many results, which any client can pretend.
    Decided,
    /// Finished, and kept until its owner removes it.
    Owned,
}

impl From<Phase> for Field {
    fn from(phase: Phase) -> Self {
        Self::from(match phase {
            Phase::Open => "open",
            Phase::Undecided => "undecided",
            Phase::Finished => "finished",
            Phase::Decided => "decided",
            Phase::Owned => "owned",
        })
    }
}

/// Returns the template for the tasks that have these fields.
pub(in crate::tasks) fn template(fields: impl IntoIterator<Item = (Position, Field)>) -> Template {
    let mut patterns = vec![Pattern::Any; FIELDS];
    for (position, field) in [(Position::Kind, TASK.into())].into_iter().chain(fields) {
        patterns[position as usize] = Pattern::Exact(field);
    }
    Template::new(patterns)
}

/// Returns the field by which a local worker finds the tasks of its owner. It differs from all sizes.
pub(in crate::tasks) fn token_field(token: u64) -> Field {
    Field::Bytes(token.to_be_bytes().into())
}

impl Task {
    /// Reads a task or a proposal. Returns `None` if no correct client could have written the tuple.
    pub(in crate::tasks) fn parse(tuple: &Tuple) -> Option<Self> {
        use Field::{Int, Text};
        let [
            _,
            Text(queue),
            phase,
            Text(state),
            Text(id),
            _,
            Int(lost),
            input,
            output,
            after,
            Text(spec),
            Text(notes),
        ] = tuple.fields()
        else {
            return None;
        };
        let task = Self {
            queue: queue.clone(),
            id: id.clone(),
            state: TaskState::named(state)?,
            lost: u32::try_from(*lost).ok()?,
            input: input.clone(),
            output: output.clone(),
            after: after.clone(),
            spec: serde_json::from_str(spec).ok()?,
            notes: serde_json::from_str(notes).ok()?,
            timer: None,
        };
        let is_well_formed = check_queue(queue).and(check_id(id)).is_ok()
            && *phase == task.phase().into()
            && encoded_len(input) <= INPUT_BYTES_MAX
            && encoded_len(output) <= OUTPUT_BYTES_MAX
            && encoded_len(after) <= AFTER_BYTES_MAX
            && spec.len() <= SPEC_BYTES_MAX
            && task.notes.is_bounded()
            && task.fits_its_marker();
        is_well_formed.then_some(task)
    }

    pub(in crate::tasks) fn is_checked(&self) -> bool {
        matches!(&self.after, Field::Text(marker) if marker == CHECKED)
    }

    /// Returns the id of the checked task of which this task claims to be a run.
    pub(in crate::tasks) fn run_of(&self) -> Option<&str> {
        match &self.after {
            Field::Text(marker) => marker.strip_prefix(RUN_OF),
            _ => None,
        }
    }

    pub(in crate::tasks) fn run_marker(id: &str) -> Field {
        format!("{RUN_OF}{id}").into()
    }

    /// Workers never claim a checked task, and a run has exactly one input.
    fn fits_its_marker(&self) -> bool {
        let (spec, state) = (&self.spec, self.state);
        let is_simple = spec.batch.is_none() && !spec.has_parts && self.notes.window.is_empty();
        match self.run_of() {
            Some(id) => is_simple && spec.owner.is_some() && check_id(id).is_ok(),
            None if self.is_checked() => {
                is_simple && (state == TaskState::Blocked || state.is_finished())
            }
            None => true,
        }
    }

    /// Returns the content that stores the task.
    pub(in crate::tasks) fn content(&self, access: &Access) -> NewTuple {
        let attributes = self.attributes(access);
        let (phase, state) = (Field::from(self.phase()), Field::from(self.state.name()));
        let mut notes = json(&self.notes);
        let size = match self.owner_token() {
            Some(token) => token_field(token),
            None => self.size(notes.len()).into(),
        };
        let timers = (&attributes.expiry, &attributes.patch, attributes.rank);
        let used = encoded_len(&(&phase, &state, &size, &self.output, timers))
            + notes.len()
            + patch_overhead(&attributes);
        let for_owner = self.spec.owner.as_ref().map_or(0, |_| OWNED_PADDING_BYTES);
        let padded = PADDED_BYTES + for_owner + encoded_len(&self.end_with_owner());
        // The notes of a task without a worker are so long that their length takes the most bytes, so no step adds to these.
        notes.extend(std::iter::repeat_n(' ', padded.saturating_sub(used)));
        let tuple = Tuple(vec![
            TASK.into(),
            self.queue.as_str().into(),
            phase,
            state,
            self.id.as_str().into(),
            size,
            self.lost.into(),
            self.input.clone(),
            self.output.clone(),
            self.after.clone(),
            json(&self.spec).into(),
            notes.into(),
        ]);
        let attributes = Some(attributes);
        NewTuple { tuple, attributes }
    }

    /// Returns the phase in which the task will be once it has finished.
    pub(in crate::tasks) fn last_phase(&self) -> Phase {
        match self.spec.owner {
            Some(_) => Phase::Owned,
            None if self.is_checked() => Phase::Decided,
            None => Phase::Finished,
        }
    }

    /// Returns about the bytes that the task uses, rounded up to 3 significant bits. Returns 0 unless retention limits the task.
    pub(in crate::tasks) fn size(&self, notes_bytes: usize) -> u64 {
        if self.phase() != Phase::Finished {
            return 0;
        }
        let of_field = |field: &Field| {
            let pieces = referenced_bytes(std::slice::from_ref(field)).min(1 << 48);
            pieces + encoded_len(field) as u64
        };
        let fields = [&self.input, &self.output, &self.after].map(of_field);
        let bytes = OVERHEAD_BYTES + notes_bytes as u64 + fields.iter().sum::<u64>();
        bytes.next_multiple_of(1 << (bytes.ilog2() - 2))
    }

    fn phase(&self) -> Phase {
        match self.state.is_finished() {
            true => self.last_phase(),
            false if self.is_checked() => Phase::Undecided,
            false => Phase::Open,
        }
    }

    fn attributes(&self, access: &Access) -> Attributes {
        let timer = self.timer.as_ref();
        let timer = timer.filter(|_| self.phase() != Phase::Owned);
        let expiry = timer.map(|timer| Expiry {
            ttl_ms: millis(timer.time),
            written_at_ms: now_ms(),
            parent: timer.parent.clone().map(Box::new),
        });
        let patch = timer.filter(|_| self.phase() == Phase::Open).map(|timer| {
            let lost = self.lost.saturating_add(timer.counts.into());
            Box::new(Patch {
                fields: vec![
                    (Position::State as u8, TaskState::Waiting.name().into()),
                    (Position::Lost as u8, lost.into()),
                ],
                expiry: self.end_with_owner(),
                rank: Some(self.rank_in_queue()),
            })
        });
        let rank = match self.state {
            TaskState::Waiting if timer.is_some() => rank(DECLINED_TIER, place()),
            TaskState::Blocked | TaskState::Scheduled | TaskState::Waiting => self.rank_in_queue(),
            TaskState::Running => rank(0, self.spec.place),
            // A late answer must not move a checked task, or a listing would show it twice.
            _ if self.is_checked() => rank(0, self.spec.place),
            TaskState::Done | TaskState::Failed => rank(0, place()),
        };
        Attributes {
            read: access.read.clone(),
            take: access.take.clone(),
            expiry: expiry.or_else(|| self.end_with_owner()),
            is_anonymous: false,
            patch,
            rank: Some(rank),
        }
    }

    /// Orders waiting tasks by priority, and then by the time at which they became due.
    fn rank_in_queue(&self) -> Rank {
        let tier = match self.spec.priority {
            _ if !self.notes.window.is_empty() => CHECK_TIER,
            Priority::High => 1,
            Priority::Normal => 2,
            Priority::Low => 3,
        };
        let due = self.notes.due.unwrap_or(0).saturating_mul(PLACES_PER_MS);
        rank(tier, self.spec.place.max(due))
    }

    fn end_with_owner(&self) -> Option<Expiry> {
        self.spec.owner.as_ref().map(|owner| Expiry {
            ttl_ms: 0,
            written_at_ms: 0,
            parent: Some(Box::new(owner.entry.at(u64::MAX))),
        })
    }
}

impl Notes {
    /// Returns whether the notes are as short as correct clients keep them.
    fn is_bounded(&self) -> bool {
        let texts = super::ERROR_BYTES + ERRORS_MAX * super::EARLIER_ERROR_BYTES;
        self.tried.len() <= TRIED_MAX
            && json(&(&self.worker, &self.signature)).len() <= SHORT_BYTES_MAX
            && json(&self.window).len() <= WINDOW_BYTES_MAX + 2
            && json(&(&self.errors, &self.report)).len() <= texts + super::REPORT_BYTES
    }
}

/// Returns the bytes that replicas charge for a patch besides its encoding.
pub(super) fn patch_overhead(attributes: &Attributes) -> usize {
    let parts = attributes
        .patch
        .as_ref()
        .map_or(0, |it| 1 + it.fields.len());
    parts * PATCH_OVERHEAD_BYTES as usize
}

fn rank(tier: u8, place: u64) -> Rank {
    let place = place.min(Rank::PLACE_MAX);
    Rank { tier, place }
}

fn json(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).expect("these types have no maps")
}
