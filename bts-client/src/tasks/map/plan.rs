//! Decides which tasks of earlier runs a job can use, without I/O.
//!
//! A task stands for its *recipe*: its input, its program, the files that it brings, and the names of those that it returns. Its
//! position and its limits are no part of that. A run reuses the tasks that have today's recipes, and pushes the others. So a list that
//! has grown, a corrected script and a crash need no rules of their own. This is the rule of make, with hashes instead of times.
//!
//! Mokhov, Mitchell and Peyton Jones call such records constructive traces ("Build systems à la carte", 2018).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::Serialize;

use super::submitter::{Queued, Removal};
use crate::tasks::record::names::{FileName, FilePattern};
use crate::tasks::record::parcel::{Manifest, Packed};
use crate::tasks::record::{Recipe, TaskState};

/// Which results of its earlier runs a [job](crate::tasks::Tasks::plan_job) uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reuse {
    /// Those that today's command and files have made.
    #[default]
    UpToDate,
    /// All successes, whatever has changed since. They stay out of date for later runs.
    AllDone,
    /// None. Each older result stays until its input has succeeded again.
    Nothing,
}

/// What a run of a [job](crate::tasks::Tasks::map_job) does with its inputs. Each input counts in one field. It displays as a
/// sentence for people.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct JobPlan {
    /// Their results are reused.
    pub done: u64,
    /// Their results are out of date, but reused because of [`Reuse::AllDone`].
    pub kept: u64,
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
    /// They run again because of [`Reuse::Nothing`].
    pub forced: u64,
    /// They have no result, and do not run: they were cancelled or disputed, or only another host or client can push them.
    pub skipped: u64,
    /// The results of inputs that this run lacks. They stay, and so do their files.
    pub unused: u64,
}

/// What this run knows.
#[derive(Clone, Copy, Debug)]
pub(super) struct JobRun {
    /// A run without a command accepts the results of any.
    pub(super) command: Option<u32>,
    /// Only the client that has begun a job changes it.
    pub(super) is_own: bool,
    pub(super) reuse: Reuse,
}

/// A task that the job has already.
#[derive(Clone, Debug)]
pub(super) struct Older {
    pub(super) queued: Queued,
    /// See [`Recipe::input`].
    pub(super) input: String,
    /// The command that it asks for, or else the one with which it has succeeded.
    pub(super) command: Option<u32>,
    pub(super) round: u32,
    pub(super) files: Likeness,
    pub(super) state: TaskState,
    pub(super) is_checked: bool,
    /// Whether it has used up a notable part of the time for which it stays.
    pub(super) is_aging: bool,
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
    pub(super) sent: BTreeMap<FileName, Packed>,
    /// The files and directories to send that do not exist.
    pub(super) missing: Vec<FileName>,
    pub(super) returns: BTreeSet<FilePattern>,
}

/// What happens to one input. The lists have the successes that go once it has succeeded.
#[derive(Debug, PartialEq)]
pub(super) enum Course {
    Reuse(Queued, Vec<Queued>),
    Push(Recipe, Vec<Queued>),
    /// It has no task, and this run cannot push one.
    Missing,
}

#[derive(Debug, Default)]
pub(super) struct Planned {
    /// In the order of the inputs.
    pub(super) courses: Vec<Course>,
    /// Tasks without a result that nobody wants any more.
    pub(super) obsolete: Vec<(Queued, Removal)>,
    /// Reused results whose time is to begin anew.
    pub(super) renewals: Vec<Queued>,
    /// The number of successes that stay, but are no results of this run.
    pub(super) other_successes: u64,
    pub(super) summary: JobPlan,
    /// See [`JobRun::command`].
    pub(super) command: Option<u32>,
}

/// `inputs` are distinct, and have the form of [`Older::input`].
pub(super) fn plan(run: JobRun, inputs: &[String], older: Vec<Older>) -> Planned {
    let mut by_input = BTreeMap::<String, Vec<Older>>::new();
    for task in older {
        by_input.entry(task.input.clone()).or_default().push(task);
    }
    let mut planned = Planned::default();
    for input in inputs {
        let course = planned.course_of(run, input, by_input.remove(input).unwrap_or_default());
        planned.courses.push(course);
    }
    // The results of other inputs stay, so that a trial with a few inputs loses nothing.
    let replaced = planned.other_successes;
    planned.set_aside(run, by_input.into_values().flatten());
    planned.summary.unused = planned.other_successes - replaced;
    planned.command = run.command;
    planned
}

/// Returns the plan that only collects the tasks with these ids.
pub(super) fn collect(ids: &[String], older: Vec<Older>) -> Planned {
    let mut by_id =
        BTreeMap::from_iter(older.into_iter().map(|task| (task.queued.id.clone(), task)));
    let mut planned = Planned::default();
    let summary = &mut planned.summary;
    for id in ids {
        let task = by_id.remove(id);
        match task.as_ref().map(|task| task.state) {
            Some(TaskState::Done) => summary.done += 1,
            Some(state) if !state.is_finished() => summary.unfinished += 1,
            _ => summary.skipped += 1,
        }
        let reuse = |task: Older| Course::Reuse(task.queued, Vec::new());
        planned.courses.push(task.map_or(Course::Missing, reuse));
    }
    let successes = by_id.values().filter(|task| task.state == TaskState::Done);
    planned.other_successes = successes.count() as u64;
    planned
}

impl JobRun {
    fn has_command_of(self, task: &Older) -> bool {
        self.command.is_none() || task.command == self.command
    }

    fn fits(self, task: &Older) -> bool {
        self.has_command_of(task) && task.files != Likeness::Changed
    }

    /// Returns the index of the task that stands for an input. Its tasks are sorted from the oldest.
    fn choose(self, older: &[Older]) -> Option<usize> {
        let is_done = |task: &Older| task.state == TaskState::Done;
        let fitting = older.iter().rposition(|task| self.fits(task));
        match self.reuse {
            Reuse::UpToDate => fitting,
            Reuse::AllDone => {
                let up_to_date = older
                    .iter()
                    .rposition(|task| is_done(task) && self.fits(task));
                up_to_date.or(older.iter().rposition(is_done)).or(fitting)
            }
            Reuse::Nothing => None,
        }
    }
}

impl Planned {
    fn course_of(&mut self, run: JobRun, input: &str, mut older: Vec<Older>) -> Course {
        older.sort_by_key(|task| task.place);
        let is_forced = run.reuse == Reuse::Nothing && !older.is_empty();
        let round = older.iter().map(|task| task.round).max().unwrap_or(0);
        let mut chosen = run.choose(&older).map(|index| older.remove(index));
        let is_repeated = |task: &mut Older| {
            let may_repeat = run.is_own && !task.is_checked && task.files == Likeness::Same;
            task.state == TaskState::Failed && may_repeat
        };
        let failed = chosen.take_if(is_repeated);
        let summary = &mut self.summary;
        *match &chosen {
            Some(task) if !run.fits(task) => &mut summary.kept,
            Some(task) if task.state == TaskState::Done => &mut summary.done,
            Some(task) if !task.state.is_finished() => &mut summary.unfinished,
            Some(_) => &mut summary.skipped,
            None if failed.is_some() => &mut summary.failed,
            None if !run.is_own => &mut summary.skipped,
            None if is_forced => &mut summary.forced,
            None if older.is_empty() => &mut summary.new,
            None if older.iter().any(|task| run.has_command_of(task)) => &mut summary.changed_files,
            None => &mut summary.changed_command,
        } += 1;
        self.obsolete
            .extend(failed.map(|task| (task.queued, Removal::IfFailed)));
        let replaced = self.set_aside(run, older);
        match chosen {
            Some(task) => {
                if task.is_aging && task.state == TaskState::Done {
                    self.renewals.push(task.queued.clone());
                }
                Course::Reuse(task.queued, replaced)
            }
            None if run.is_own => {
                let recipe = Recipe {
                    input: input.into(),
                    command: run.command,
                    round: round.saturating_add(is_forced.into()),
                };
                Course::Push(recipe, replaced)
            }
            None => Course::Missing,
        }
    }

    /// Notes tasks that this run does not use. Returns the successes among them, if it may remove these.
    fn set_aside(&mut self, run: JobRun, tasks: impl IntoIterator<Item = Older>) -> Vec<Queued> {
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
        run: JobRun,
        brought: Option<&Manifest>,
        returned: Option<&Manifest>,
    ) -> Likeness {
        let returns = BTreeSet::from_iter(brought.iter().flat_map(|list| &list.returns).cloned());
        let names = || brought.iter().flat_map(|list| list.files.keys());
        let is_below =
            |name: &FileName, missing: &FileName| name.as_path().starts_with(missing.as_path());
        let is_named = |name: &FileName| {
            // The task may have filled an empty directory.
            self.sent.contains_key(name)
                || self.sent.keys().any(|sent| is_below(sent, name))
                || self.missing.iter().any(|missing| is_below(name, missing))
        };
        let was_brought = |missing: &FileName| names().any(|name| is_below(name, missing));
        let is_unchanged = |(name, local): (&FileName, &Packed)| {
            let lists = brought.into_iter().chain(returned);
            let mut versions = lists.filter_map(|list| list.files.get(name));
            versions.any(|file| file.version() == local.version())
        };
        let is_alike = self.returns == returns
            && names().all(is_named)
            && self.missing.iter().all(was_brought)
            && self.sent.iter().all(is_unchanged);
        // A host that only collects need not name all files.
        let names_none = run.command.is_none() && self.sent.is_empty() && self.missing.is_empty();
        if is_alike && self.missing.is_empty() {
            Likeness::Same
        } else if is_alike || (names_none && self.returns.is_subset(&returns)) {
            Likeness::Unknown
        } else {
            Likeness::Changed
        }
    }
}

impl JobPlan {
    /// Returns the number of inputs that this run pushes.
    pub fn pushed(&self) -> u64 {
        self.new + self.changed_command + self.changed_files + self.failed + self.forced
    }
}

impl fmt::Display for JobPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            (self.done, "done"),
            (self.kept, "done but out of date"),
            (self.unfinished, "still in the queue"),
            (self.new, "new"),
            (self.changed_command, "to run again with another command"),
            (self.changed_files, "to run again with other files"),
            (self.failed, "to run again after a failure"),
            (self.forced, "to run again by force"),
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

    const OWN: JobRun = JobRun {
        command: Some(1),
        is_own: true,
        reuse: Reuse::UpToDate,
    };

    /// The id of the task is its input, followed by its place.
    fn older(input: &str, place: u64, command: u32, state: TaskState) -> Older {
        Older {
            queued: queued(&format!("{input}{place}")),
            input: input.into(),
            command: Some(command),
            round: 0,
            files: Likeness::Same,
            state,
            is_checked: false,
            is_aging: false,
            place,
        }
    }

    fn queued(id: &str) -> Queued {
        Queued {
            id: id.into(),
            target: Target::Any,
        }
    }

    fn reuse(task: &str, replaces: &[&str]) -> Course {
        Course::Reuse(queued(task), replaces.iter().copied().map(queued).collect())
    }

    fn push(input: &str, round: u32, replaces: &[&str]) -> Course {
        let recipe = Recipe {
            input: input.into(),
            command: OWN.command,
            round,
        };
        Course::Push(recipe, replaces.iter().copied().map(queued).collect())
    }

    fn plan_for(run: JobRun, inputs: &str, older: &[Older]) -> Planned {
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
            push("e", 0, &[]),
            push("d", 0, &["d3"]),
            push("c", 0, &[]),
            reuse("b1", &[]),
            reuse("a0", &[]),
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
    fn plan_keeps_or_forces_results_on_request() {
        let tasks = [
            older("a", 0, 2, TaskState::Done),
            older("a", 1, 1, TaskState::Waiting),
            older("b", 2, 1, TaskState::Done),
            older("c", 3, 2, TaskState::Failed),
        ];
        let plan_with = |reuse| plan_for(JobRun { reuse, ..OWN }, "abc", &tasks);
        let keeping = plan_with(Reuse::AllDone);
        assert_eq!(
            keeping.courses,
            [reuse("a0", &[]), reuse("b2", &[]), push("c", 0, &[])]
        );
        assert_eq!((keeping.summary.kept, keeping.summary.done), (1, 1));
        let forced = [
            push("a", 1, &["a0"]),
            push("b", 1, &["b2"]),
            push("c", 1, &[]),
        ];
        assert_eq!(plan_with(Reuse::Nothing).courses, forced);
    }

    #[test]
    fn plan_without_a_command_follows_the_latest_run() {
        let tasks = [
            older("a", 1, 2, TaskState::Waiting),
            older("a", 0, 1, TaskState::Done),
        ];
        let collector = JobRun {
            command: None,
            ..OWN
        };
        assert_eq!(
            plan_for(collector, "a", &tasks).courses,
            [reuse("a1", &["a0"])]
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
            assert_eq!(planned.courses, [reuse("a0", &[])]);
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
        let stranger = JobRun {
            is_own: false,
            ..OWN
        };
        let planned = plan_for(stranger, "ab", &tasks);
        assert_eq!(planned.courses, [reuse("a1", &[]), Course::Missing]);
        assert!(planned.obsolete.is_empty());
    }
}
