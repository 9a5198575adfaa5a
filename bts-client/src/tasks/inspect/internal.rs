//! Distinguishes the internal tuples of queues from user tuples, for programs that display a space.

use bts_core::template::{Origin, Pattern, Template};

use crate::error::Error;
use crate::runtime::calls;
use crate::space::{BINDING, Space};
use crate::tasks::checked;
use crate::tasks::record::log::{self, LOG};
use crate::tasks::record::tuple::{self, CHARGE, FIELDS, PROPOSAL, RUN, TASK};
use crate::tasks::store::acknowledgements::READ;
use crate::tasks::store::binding;
use crate::tasks::store::job_list::{self, JOB_LIST};
use crate::tasks::store::latch::{self, LATCH};
use crate::tasks::store::presence::{self, WORKER};
use crate::tasks::store::{HEARTBEAT, HEARTBEAT_FIELDS};
use crate::tuple::Field;
#[cfg(feature = "admin")]
use crate::tuple::Tuple;

/// The first field and the number of fields of each kind of internal tuple.
pub(super) const KINDS: [(&str, usize); 13] = [
    (TASK, FIELDS),
    (RUN, FIELDS),
    (PROPOSAL, FIELDS),
    (CHARGE, FIELDS),
    (READ, FIELDS),
    (checked::CHECKED, checked::FIELDS),
    (checked::PROPOSAL, checked::FIELDS),
    (BINDING, binding::FIELDS),
    (LATCH, latch::FIELDS),
    (WORKER, presence::FIELDS),
    (JOB_LIST, job_list::FIELDS),
    (LOG, log::FIELDS),
    (HEARTBEAT, HEARTBEAT_FIELDS),
];

/// Returns whether tuples with this first field and this number of fields are internal to task
/// queues. A program that displays a space can hide internal tuples.
pub fn is_internal(first: &Field, fields: usize) -> bool {
    matches!(first, Field::Text(kind) if KINDS.contains(&(kind.as_str(), fields)))
}

/// Returns the queue and the id in a tuple that looks like a task or one of its runs. Nothing is
/// verified.
#[cfg(feature = "admin")]
pub(crate) fn queue_and_id(task: &Tuple) -> Option<(&str, &str)> {
    let text = |position: tuple::Position| match task.fields().get(position as usize)? {
        Field::Text(text) => Some(text.as_str()),
        _ => None,
    };
    let is_task = match text(tuple::Position::Kind)? {
        TASK | RUN | PROPOSAL | CHARGE => task.arity() == FIELDS,
        checked::CHECKED | checked::PROPOSAL => task.arity() == checked::FIELDS,
        _ => false,
    };
    let names = text(tuple::Position::Queue).zip(text(tuple::Position::Id));
    names.filter(|_| is_task)
}

/// Returns the files in the bundles of a tuple that looks like a task or one of its runs. Nothing
/// is verified. Omits the outputs of a job, which the submitter may have released.
#[cfg(feature = "admin")]
pub(crate) fn files_of(task: &Tuple) -> Vec<crate::large::reference::Reference> {
    use crate::tasks::record::Form;
    use crate::tasks::record::bundle::Bundle;

    let mut fields = queue_and_id(task).map_or(&[][..], |_| task.fields());
    if fields.len() == FIELDS && matches!(fields[tuple::Position::Group as usize], Field::Text(_)) {
        fields = &fields[..tuple::Position::Output as usize];
    }
    let open = |field: &Field| Bundle::open(Form::Files, field.clone()).ok()?.manifest;
    let mut files = Vec::new();
    for manifest in fields.iter().filter_map(open) {
        let stored = manifest.files.values();
        let stored = stored.filter(|file| file.begins_stored_file());
        files.extend(stored.map(|file| manifest.reference(file)));
    }
    files
}

/// Returns whether task queues wait with this template. The templates of workers have a wildcard as
/// their first field, because they match both tasks and runs.
pub fn is_internal_template(template: &Template) -> bool {
    let patterns = template.patterns();
    let version = Pattern::Exact(tuple::VERSION.into());
    match patterns {
        [Pattern::Exact(first), ..] => is_internal(first, patterns.len()),
        _ if patterns.len() != FIELDS => false,
        _ => {
            patterns[tuple::Position::Version as usize] == version || template.origin != Origin::Any
        }
    }
}

impl Space {
    /// Returns templates that together match all tuples with this number of fields, except tasks.
    /// Also returns the number of excluded tuples. The duration does not depend on the number of
    /// tasks. A few matches may still be [internal](is_internal).
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn templates_without_tasks(
        &self,
        fields: usize,
    ) -> Result<(Vec<Template>, u64), Error> {
        calls::run(async {
            let entries = &self.entries;
            let all = Template::new(vec![Pattern::Any; fields]);
            let tasks = match fields {
                FIELDS => tuple::template([(tuple::Position::Version, tuple::VERSION.into())]),
                checked::FIELDS => checked::entry::template([]),
                binding::FIELDS => binding::template(),
                _ => return Ok((vec![all], 0)),
            };
            // Without tasks, the replicas need not count the user's tuples, whose first fields may
            // all differ.
            if entries.find(tasks, false).await?.is_none() {
                return Ok((vec![all], 0));
            }
            let counted = match entries.count(all.clone(), vec![0]).await {
                // Any client can write more distinct first fields than the replicas may send.
                Err(Error::Refused { .. }) => return Ok((vec![all], 0)),
                counted => counted?,
            };
            let mut templates = Vec::new();
            let mut left_out = 0;
            for (values, count) in counted.groups {
                match values.into_iter().next() {
                    Some(first) if !is_internal(&first, fields) => {
                        let mut template = all.clone();
                        template.patterns[0] = Pattern::Exact(first);
                        templates.push(template);
                    }
                    _ => left_out += count,
                }
            }
            Ok((templates, left_out))
        })
        .await
    }
}
