//! Decides which tasks of earlier runs a job can use, without I/O.
//!
//! A task stands for its *recipe*: its input, its program, the files that it brings or declares,
//! and the names of those that it returns. Its position, its limits and its needs are no part of
//! that. A run reuses the tasks that have today's recipes, and pushes the others. So a list that
//! has grown, a corrected script and a crash need no rules of their own. This is the rule of make,
//! with hashes instead of times.
//!
//! Mokhov, Mitchell and Peyton Jones call such records constructive traces ("Build systems à la
//! carte", 2018).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::Serialize;

use super::submitter::{Past, Queued, Removal};
use crate::tasks::record::{Recipe, Resources, TaskState};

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

/// What a run of a [job](crate::tasks::Tasks::map_job) does with its inputs. Each input counts in
/// one of the fields up to `skipped`. It displays as a sentence for people.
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
    /// They have no result, and do not run: they were cancelled or disputed, or only another client
    /// can push them.
    pub skipped: u64,
    /// The inputs that the job has and this run lacks. Their tasks stay as they are.
    pub unused: u64,
    /// The tasks that the run removes when it starts: those without a result that are out of date,
    /// and those that it [prunes](super::Job::prune).
    pub removed: u64,
    /// The older results that it removes once their inputs have succeeded again.
    pub replaced: u64,
}

/// What this run knows.
#[derive(Clone, Copy, Debug)]
pub(super) struct JobRun {
    /// A run without a command accepts the results of any.
    pub(super) command: Option<u64>,
    /// Only the client that has begun a job changes it.
    pub(super) is_own: bool,
    pub(super) reuse: Reuse,
    pub(super) needs: Resources,
}

/// A task that the job has already.
#[derive(Clone, Debug)]
pub(super) struct Older {
    pub(super) queued: Queued,
    /// See [`Recipe::input`].
    pub(super) input: String,
    /// The command that it asks for, or else the one with which it has succeeded.
    pub(super) command: Option<u64>,
    /// The least [round](Recipe::round) of a further task for its input.
    pub(super) round: u32,
    /// Whether the files that it brings, declares and returns are those of today.
    pub(super) has_same_files: bool,
    pub(super) needs: Resources,
    pub(super) state: TaskState,
    pub(super) is_checked: bool,
    /// Whether it has used up a notable part of the time for which it stays.
    pub(super) is_aging: bool,
    /// Whether renewing it would [confirm](crate::tasks::record::Declared) it.
    pub(super) is_unconfirmed: bool,
    pub(super) place: u64,
}

/// What happens to one input. If it has neither a task nor a recipe, it fails.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Course {
    /// The task that an earlier run has pushed.
    pub(super) task: Option<Queued>,
    pub(super) past: Past,
    /// The recipe of the task to push if there is none, or if its result is lost. It lacks the
    /// declared files.
    pub(super) recipe: Option<Recipe>,
    /// The successes that go once the input has succeeded.
    pub(super) replaces: Vec<Queued>,
}

#[derive(Debug, Default)]
pub(super) struct Planned {
    /// In the order of the inputs.
    pub(super) courses: Vec<Course>,
    /// The values of [`Older::input`] for the inputs.
    pub(super) inputs: BTreeSet<String>,
    /// The tasks of other inputs.
    pub(super) unused: Vec<Older>,
    /// Tasks that nobody wants any more.
    pub(super) obsolete: Vec<(Queued, Removal)>,
    /// Reused results whose time is to begin anew.
    pub(super) renewals: Vec<Queued>,
    /// The number of successes of the inputs that are no results of this run.
    pub(super) other_successes: u64,
    /// The number of tasks with declared files that a collector takes without a
    /// [confirmation](crate::tasks::record::Declared).
    pub(super) unconfirmed: u64,
    pub(super) summary: JobPlan,
    /// See [`JobRun::command`].
    pub(super) command: Option<u64>,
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
    // The tasks of other inputs stay, so that a trial with a few inputs loses nothing.
    planned.summary.unused = by_input.len() as u64;
    planned.unused = by_input.into_values().flatten().collect();
    planned.inputs = inputs.iter().cloned().collect();
    planned.command = run.command;
    planned
}

/// Returns the plan that only collects the tasks with these ids.
pub(super) fn collect(ids: &[String], older: Vec<Older>) -> Planned {
    let mut by_id: BTreeMap<_, _> = older
        .into_iter()
        .map(|task| (task.queued.id.clone(), task))
        .collect();
    let mut planned = Planned::default();
    let summary = &mut planned.summary;
    for id in ids {
        let task = by_id.remove(id);
        match task.as_ref().map(|task| task.state) {
            Some(TaskState::Done) => summary.done += 1,
            Some(state) if !state.is_finished() => summary.unfinished += 1,
            _ => summary.skipped += 1,
        }
        planned
            .inputs
            .extend(task.iter().map(|task| task.input.clone()));
        planned.courses.push(Course {
            past: match &task {
                Some(task) if task.state == TaskState::Done => Past::UpToDate,
                _ => Past::None,
            },
            task: task.map(|task| task.queued),
            ..Course::default()
        });
    }
    let is_listed = |task: &Older| planned.inputs.contains(&task.input);
    let (older, unused): (Vec<_>, Vec<_>) = by_id.into_values().partition(is_listed);
    let successes = older.iter().filter(|task| task.state == TaskState::Done);
    planned.other_successes = successes.count() as u64;
    let unused_inputs: BTreeSet<_> = unused.iter().map(|task| &task.input).collect();
    planned.summary.unused = unused_inputs.len() as u64;
    planned.unused = unused;
    planned
}

/// Returns the ids that the list of a job has after a run with these. A trial with some of the
/// earlier tasks changes nothing.
pub(super) fn list_after<'a>(run: Vec<&'a str>, earlier: Vec<&'a str>) -> Vec<&'a str> {
    let known: BTreeSet<_> = earlier.iter().collect();
    let is_trial = run.len() < earlier.len() && run.iter().all(|id| known.contains(id));
    if is_trial { earlier } else { run }
}

impl JobRun {
    fn has_command_of(self, task: &Older) -> bool {
        self.command.is_none() || task.command == self.command
    }

    fn fits(self, task: &Older) -> bool {
        self.has_command_of(task) && task.has_same_files
    }

    /// Returns the index of the task that stands for an input. Its tasks are sorted from the
    /// oldest.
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
        // Such a task may be too large for all workers, or too small for its work.
        let has_other_needs =
            |task: &mut Older| run.is_own && !task.state.is_finished() && task.needs != run.needs;
        self.set_aside(run, older.extract_if(.., has_other_needs).collect());
        let mut chosen = run.choose(&older).map(|index| older.remove(index));
        let is_repeated =
            |task: &mut Older| task.state == TaskState::Failed && run.is_own && !task.is_checked;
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
        let is_done = |task: &&Older| task.state == TaskState::Done;
        let success = chosen.as_ref().filter(is_done);
        let is_renewed = |task: &&Older| {
            if task.is_unconfirmed {
                run.fits(task)
            } else {
                task.is_aging
            }
        };
        self.renewals
            .extend(success.filter(is_renewed).map(|task| task.queued.clone()));
        let recipe = Recipe {
            input: input.into(),
            command: run.command,
            declared: None,
            round: round.saturating_add(is_forced.into()),
        };
        Course {
            past: match success {
                None => Past::None,
                Some(task) if run.fits(task) => Past::UpToDate,
                Some(_) => Past::OutOfDate,
            },
            task: chosen.map(|task| task.queued),
            recipe: run.is_own.then_some(recipe),
            replaces: self.set_aside(run, older),
        }
    }

    /// Notes the tasks of an input that this run does not use. Returns the successes among them, if
    /// it may remove these.
    fn set_aside(&mut self, run: JobRun, tasks: Vec<Older>) -> Vec<Queued> {
        let mut successes = Vec::new();
        for task in tasks {
            self.other_successes += u64::from(task.state == TaskState::Done);
            match task.state {
                _ if !run.is_own => {}
                TaskState::Done => {
                    self.summary.replaced += 1;
                    successes.push(task.queued);
                }
                _ => {
                    self.summary.removed += 1;
                    self.obsolete.push((task.queued, Removal::UnlessDone));
                }
            }
        }
        successes
    }

    /// Lets the run remove the tasks of other inputs.
    pub(super) fn prune(&mut self) {
        self.summary.unused = 0;
        self.summary.removed += self.unused.len() as u64;
        let tasks = self.unused.drain(..);
        self.obsolete
            .extend(tasks.map(|task| (task.queued, Removal::Always)));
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
        let parts: Vec<_> = parts
            .map(|(count, what)| format!("{count} {what}"))
            .collect();
        f.write_str(&parts.join(", "))?;
        if self.removed > 0 {
            write!(f, "; removes {}", counted(self.removed, "earlier task"))?;
        }
        if self.replaced > 0 {
            write!(f, "; replaces {}", counted(self.replaced, "older result"))?;
        }
        Ok(())
    }
}

/// Formats a number with a noun, such as "1 task" or "2 tasks".
pub(super) fn counted(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::inspect::found::Target;

    const OWN: JobRun = JobRun {
        command: Some(1),
        is_own: true,
        reuse: Reuse::UpToDate,
        needs: Resources::ONE_CORE,
    };

    /// The id of the task is its input, followed by its place.
    fn older(input: &str, place: u64, command: u64, state: TaskState) -> Older {
        Older {
            queued: queued(&format!("{input}{place}")),
            input: input.into(),
            command: Some(command),
            round: 0,
            has_same_files: true,
            needs: Resources::ONE_CORE,
            state,
            is_checked: false,
            is_aging: false,
            is_unconfirmed: false,
            place,
        }
    }

    fn queued(id: &str) -> Queued {
        Queued {
            id: id.into(),
            target: Target::Any,
        }
    }

    /// Describes each course by its task, or by `+` and its round, and by the results that it
    /// replaces.
    fn courses(planned: &Planned) -> Vec<String> {
        let describe = |course: &Course| {
            let first = match (&course.task, &course.recipe) {
                (Some(task), _) => task.id.clone(),
                (None, Some(recipe)) => format!("{}+{}", recipe.input, recipe.round),
                (None, None) => "missing".into(),
            };
            let replaced = course
                .replaces
                .iter()
                .map(|task| format!(" for {}", task.id));
            [first].into_iter().chain(replaced).collect()
        };
        planned.courses.iter().map(describe).collect()
    }

    #[test]
    fn other_needs_replace_only_unfinished_tasks() {
        let mut run = OWN;
        run.needs.cores = 2;
        let tasks = [
            older("a", 1, 1, TaskState::Done),
            older("b", 2, 1, TaskState::Waiting),
        ];
        let planned = plan(run, &["a".into(), "b".into()], tasks.into());
        assert_eq!(courses(&planned), ["a1", "b+0"]);
        assert_eq!(planned.obsolete, [(queued("b2"), Removal::UnlessDone)]);
    }

    fn plan_for(run: JobRun, inputs: &str, older: &[Older]) -> Planned {
        plan(
            run,
            &inputs.chars().map(String::from).collect::<Vec<_>>(),
            older.to_vec(),
        )
    }

    #[test]
    fn plan_reuses_todays_recipes_and_leaves_other_inputs_alone() {
        let tasks = [
            older("a", 0, 1, TaskState::Done),
            older("b", 1, 1, TaskState::Running),
            older("c", 2, 1, TaskState::Failed),
            older("d", 3, 2, TaskState::Done),
            older("d", 4, 3, TaskState::Waiting),
            older("x", 5, 1, TaskState::Done),
            older("y", 6, 1, TaskState::Waiting),
        ];
        let mut planned = plan_for(OWN, "edcba", &tasks);
        assert_eq!(courses(&planned), ["e+0", "d+0 for d3", "c+0", "b1", "a0"]);
        let obsolete = [
            (queued("d4"), Removal::UnlessDone),
            (queued("c2"), Removal::IfFailed),
        ];
        assert_eq!(planned.obsolete, obsolete);
        let summary = planned.summary;
        assert_eq!((summary.pushed(), summary.unused), (3, 2));
        assert!(
            summary
                .to_string()
                .ends_with("; removes 1 earlier task; replaces 1 older result")
        );
        planned.prune();
        let pruned = ["x5", "y6"].map(|id| (queued(id), Removal::Always));
        assert_eq!(planned.obsolete[2..], pruned);
        assert_eq!((planned.summary.removed, planned.summary.unused), (3, 0));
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
        assert_eq!(courses(&keeping), ["a0", "b2", "c+0"]);
        assert_eq!((keeping.summary.kept, keeping.summary.done), (1, 1));
        let forced = courses(&plan_with(Reuse::Nothing));
        assert_eq!(forced, ["a+1 for a0", "b+1 for b2", "c+1"]);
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
        assert_eq!(courses(&plan_for(collector, "a", &tasks)), ["a1 for a0"]);
    }

    #[test]
    fn plan_repeats_no_dispute_and_no_cancellation() {
        let disputed = Older {
            is_checked: true,
            ..older("a", 0, 1, TaskState::Failed)
        };
        for task in [disputed, older("a", 0, 1, TaskState::Cancelled)] {
            let planned = plan_for(OWN, "a", &[task]);
            assert_eq!(courses(&planned), ["a0"]);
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
        assert_eq!(courses(&planned), ["a1", "missing"]);
        assert!(planned.obsolete.is_empty());
    }
}
