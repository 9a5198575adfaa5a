//! Decides which tasks of earlier runs a job can use, without I/O.
//!
//! A task stands for its *recipe*: its input, its program, the files that it brings, and the names of those that it returns. Its
//! position and its limits are no part of that. A run reuses the tasks that have today's recipes, and pushes the others. So a list that
//! has grown, a corrected script and a crash need no rules of their own. This is the rule of make, with hashes instead of times.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::submitter::{Queued, Removal};
use crate::tasks::record::TaskState;
use crate::tasks::record::parcel::{FileName, Manifest, Packed};

/// What a run of a [job](crate::tasks::Tasks::map_job) does with its inputs. Each input counts once. It displays as a sentence for people.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobPlan {
    /// Their results are reused.
    pub done: u64,
    /// An earlier run has pushed them, and they have not finished.
    pub unfinished: u64,
    /// They run because the job has no task for them, or no longer.
    pub new: u64,
    /// They run again because the [command](crate::tasks::Tasks::command) has changed.
    pub changed_command: u64,
    /// They run again because their files have changed.
    pub changed_files: u64,
    /// They run again because they have failed.
    pub failed: u64,
    /// They have no result, and do not run: they were cancelled or disputed, or only another host or client can push them.
    pub skipped: u64,
}

/// What this run knows.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    /// A run without a command accepts the results of any.
    pub(super) command: Option<u32>,
    /// Only the client that has begun a job changes it.
    pub(super) is_own: bool,
}

/// A task that the job has already.
#[derive(Clone, Debug)]
pub(super) struct Older {
    pub(super) queued: Queued,
    /// See [`Recipe::input`](crate::tasks::record::Recipe::input).
    pub(super) input: String,
    /// The command that it asks for, or else the one with which it has succeeded.
    pub(super) command: Option<u32>,
    pub(super) files: Likeness,
    pub(super) state: TaskState,
    pub(super) is_checked: bool,
    pub(super) place: u64,
}

/// How the files of a task compare with today's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Likeness {
    Same,
    /// This host lacks some of them. That never counts as a change, but the task cannot be pushed again from here.
    Unknown,
    Changed,
}

/// The files of an input on this host.
#[derive(Debug, Default)]
pub(super) struct LocalFiles {
    /// `None` for a file that cannot be read.
    pub(super) sent: BTreeMap<FileName, Option<Packed>>,
    pub(super) returns: BTreeSet<FileName>,
}

/// What happens to one input.
#[derive(Debug, PartialEq)]
pub(super) enum Course {
    /// With the task to use, if there is one, and the successes that go once the input has succeeded.
    Run(Option<Queued>, Vec<Queued>),
    /// The job of another client lacks it.
    Missing,
}

#[derive(Debug, Default)]
pub(super) struct Planned {
    /// In the order of the inputs.
    pub(super) courses: Vec<Course>,
    /// Tasks without a result that nobody wants any more.
    pub(super) obsolete: Vec<(Queued, Removal)>,
    /// The number of successes that stay, but are no results of this run.
    pub(super) other_successes: u64,
    pub(super) summary: JobPlan,
}

/// `inputs` are distinct, and have the form of [`Older::input`].
pub(super) fn plan(run: Run, inputs: &[String], older: Vec<Older>) -> Planned {
    let mut by_input = BTreeMap::<String, Vec<Older>>::new();
    for task in older {
        by_input.entry(task.input.clone()).or_default().push(task);
    }
    let mut planned = Planned::default();
    for input in inputs {
        let course = planned.course_of(run, by_input.remove(input).unwrap_or_default());
        planned.courses.push(course);
    }
    // The results of other inputs stay, so that a trial with a few inputs loses nothing.
    planned.set_aside(run, by_input.into_values().flatten());
    planned
}

impl Planned {
    fn course_of(&mut self, run: Run, mut older: Vec<Older>) -> Course {
        older.sort_by_key(|task| task.place);
        let has_command = |task: &Older| run.command.is_none() || task.command == run.command;
        let fits = |task: &Older| has_command(task) && task.files != Likeness::Changed;
        let fitting = older.iter().rposition(fits);
        let may_repeat =
            |task: &Older| run.is_own && !task.is_checked && task.files == Likeness::Same;
        let summary = &mut self.summary;
        let (count, is_reused) = match fitting.map(|index| &older[index]) {
            Some(task) if task.state == TaskState::Done => (&mut summary.done, true),
            Some(task) if !task.state.is_finished() => (&mut summary.unfinished, true),
            Some(task) if task.state == TaskState::Failed && may_repeat(task) => {
                (&mut summary.failed, false)
            }
            Some(_) => (&mut summary.skipped, true),
            None if !run.is_own => (&mut summary.skipped, false),
            None if older.is_empty() => (&mut summary.new, false),
            None if older.iter().any(has_command) => (&mut summary.changed_files, false),
            None => (&mut summary.changed_command, false),
        };
        *count += 1;
        let mut reused = fitting.map(|index| older.remove(index).queued);
        if let Some(failed) = reused.take_if(|_| !is_reused) {
            self.obsolete.push((failed, Removal::IfFailed));
        }
        let replaced = self.set_aside(run, older);
        match reused {
            None if !run.is_own => Course::Missing,
            reused => Course::Run(reused, replaced),
        }
    }

    /// Notes tasks that this run does not use. Returns the successes among them, if it may remove these.
    fn set_aside(&mut self, run: Run, tasks: impl IntoIterator<Item = Older>) -> Vec<Queued> {
        let mut successes = Vec::new();
        for task in tasks {
            self.other_successes += u64::from(task.state == TaskState::Done);
            match task.state {
                _ if !run.is_own => {}
                TaskState::Done => successes.push(task.queued),
                _ => self.obsolete.push((task.queued, Removal::UnlessDone)),
            }
        }
        successes
    }
}

impl LocalFiles {
    /// Compares these files with those that a task has brought. A file that it has also returned may have either version.
    pub(super) fn compare(
        &self,
        run: Run,
        brought: Option<&Manifest>,
        returned: Option<&Manifest>,
    ) -> Likeness {
        let names = Vec::from_iter(brought.iter().flat_map(|list| list.files.keys()));
        let returns = BTreeSet::from_iter(brought.iter().flat_map(|list| &list.returns).cloned());
        if self.returns != returns || !self.sent.keys().eq(names) {
            // A host that only collects need not name all files.
            let only_collects = run.command.is_none() && self.sent.is_empty();
            return if only_collects && self.returns.is_subset(&returns) {
                Likeness::Unknown
            } else {
                Likeness::Changed
            };
        }
        let compare = |(name, local): (&FileName, &Option<Packed>)| {
            let Some(local) = local else {
                return Likeness::Unknown;
            };
            let lists = brought.into_iter().chain(returned);
            let mut versions = lists.filter_map(|list| list.files.get(name));
            if versions.any(|file| file.version() == local.version()) {
                Likeness::Same
            } else {
                Likeness::Changed
            }
        };
        let likenesses = self.sent.iter().map(compare);
        likenesses.max().unwrap_or(Likeness::Same)
    }
}

impl JobPlan {
    /// Returns the number of inputs that this run pushes.
    pub fn pushed(&self) -> u64 {
        self.new + self.changed_command + self.changed_files + self.failed
    }
}

impl fmt::Display for JobPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            (self.done, "done"),
            (self.unfinished, "still in the queue"),
            (self.new, "new"),
            (self.changed_command, "to run again with another command"),
            (self.changed_files, "to run again with other files"),
            (self.failed, "to run again after a failure"),
            (self.skipped, "without a result"),
        ];
        let parts = parts.iter().filter(|(count, _)| *count > 0);
        let parts = Vec::from_iter(parts.map(|(count, what)| format!("{count} {what}")));
        f.write_str(&parts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::found::Target;

    const OWN: Run = Run {
        command: Some(1),
        is_own: true,
    };

    /// The id of the task is its input, followed by its place.
    fn older(input: &str, place: u64, command: u32, state: TaskState) -> Older {
        Older {
            queued: queued(&format!("{input}{place}")),
            input: input.into(),
            command: Some(command),
            files: Likeness::Same,
            state,
            is_checked: false,
            place,
        }
    }

    fn queued(id: &str) -> Queued {
        Queued {
            id: id.into(),
            target: Target::Any,
        }
    }

    fn run(task: Option<&str>, replaces: &[&str]) -> Course {
        Course::Run(
            task.map(queued),
            replaces.iter().copied().map(queued).collect(),
        )
    }

    fn plan_for(run: Run, inputs: &str, older: &[Older]) -> Planned {
        plan(
            run,
            &Vec::from_iter(inputs.chars().map(String::from)),
            older.to_vec(),
        )
    }

    #[test]
    fn plan_reuses_todays_recipes_and_removes_no_success() {
        let tasks = [
            older("a", 0, 1, TaskState::Done),
            older("b", 1, 1, TaskState::Running),
            older("c", 2, 1, TaskState::Failed),
            older("d", 3, 2, TaskState::Done),
            older("d", 4, 3, TaskState::Waiting),
            older("x", 5, 1, TaskState::Done),
            older("y", 6, 1, TaskState::Waiting),
        ];
        let planned = plan_for(OWN, "edcba", &tasks);
        let expected = [
            run(None, &[]),
            run(None, &["d3"]),
            run(None, &[]),
            run(Some("b1"), &[]),
            run(Some("a0"), &[]),
        ];
        assert_eq!(planned.courses, expected);
        let obsolete = [
            (queued("d4"), Removal::UnlessDone),
            (queued("c2"), Removal::IfFailed),
            (queued("y6"), Removal::UnlessDone),
        ];
        assert_eq!(planned.obsolete, obsolete);
        assert_eq!((planned.other_successes, planned.summary.pushed()), (2, 3));
    }

    #[test]
    fn plan_without_a_command_follows_the_latest_run() {
        let tasks = [
            older("a", 1, 2, TaskState::Waiting),
            older("a", 0, 1, TaskState::Done),
        ];
        let collector = Run {
            command: None,
            ..OWN
        };
        assert_eq!(
            plan_for(collector, "a", &tasks).courses,
            [run(Some("a1"), &["a0"])]
        );
    }

    #[test]
    fn plan_repeats_no_dispute_no_cancellation_and_nothing_whose_files_are_elsewhere() {
        let failed = older("a", 0, 1, TaskState::Failed);
        let disputed = Older {
            is_checked: true,
            ..failed.clone()
        };
        let elsewhere = Older {
            files: Likeness::Unknown,
            ..failed
        };
        for task in [disputed, elsewhere, older("a", 0, 1, TaskState::Cancelled)] {
            let planned = plan_for(OWN, "a", &[task]);
            assert_eq!(planned.courses, [run(Some("a0"), &[])]);
            assert!(planned.obsolete.is_empty());
        }
    }

    #[test]
    fn plan_changes_no_job_of_another_client() {
        let tasks = [
            older("a", 0, 2, TaskState::Done),
            older("a", 1, 1, TaskState::Failed),
            older("x", 2, 1, TaskState::Waiting),
        ];
        let stranger = Run {
            is_own: false,
            ..OWN
        };
        let planned = plan_for(stranger, "ab", &tasks);
        assert_eq!(planned.courses, [run(Some("a1"), &[]), Course::Missing]);
        assert!(planned.obsolete.is_empty());
    }
}
