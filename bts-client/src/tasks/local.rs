//! Local workers, which run only the tasks of one `map` or executor.
//!
//! An owned task shows the token of its owner in a field, so a local worker never claims the tasks of others. Any client
//! can imitate this field. The worker therefore also requires its own client's signature, which covers the token.

use bts_core::template::{Pattern, Template};

use super::Tasks;
use super::queue::{Queue, Stored};
use super::task::{Position, token_field};

/// The error of a task that a local worker has claimed, and that is not its own.
pub(super) const IMITATED: &str = "another client has forged or changed the task";

impl<T, R> Tasks<T, R> {
    /// Returns a handle whose workers run only the inputs of its own [`map`](Self::map), and its own [owned](Self::owned) tasks.
    /// They leave the other tasks of the queue untouched, and let imitations fail. The other workers of the queue still get the
    /// tasks of this handle.
    ///
    /// Choose `token` at random, and call this before `map` or `owned`. Handles with the same client key and token count as one.
    #[must_use]
    pub fn with_local_workers(mut self, token: u64) -> Self {
        self.queue.local_token = Some(token);
        self
    }
}

impl Queue {
    /// Returns the queue as a worker uses it. A local worker trusts only its own client.
    pub(super) fn for_worker(&self) -> Self {
        let mut queue = self.without_timeout();
        if self.local_token.is_some() {
            queue.trusted = Some([self.me()].into());
        }
        queue
    }

    /// Restricts a template to the tasks that the workers of this handle claim.
    pub(super) fn claimable(&self, mut template: Template) -> Template {
        if let Some(token) = self.local_token {
            template.patterns[Position::Size as usize] = Pattern::Exact(token_field(token));
        }
        template
    }

    /// Returns whether a local worker has claimed a task that is not its own. `checked` is the result of checking its submitter.
    pub(super) fn is_imitation(&self, claimed: &Stored, checked: &Result<(), String>) -> bool {
        let task = &claimed.task;
        // The check of a genuine run can fail for a moment, so the worker only declines such a run.
        let may_be_own_run = task.run_of().is_some() && *claimed.version.origin() == self.me();
        let is_forged = checked.is_err() && !may_be_own_run;
        self.local_token.is_some() && (is_forged || task.owner_token() != self.local_token)
    }
}
