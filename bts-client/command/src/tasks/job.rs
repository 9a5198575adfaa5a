//! What `bts tasks map --job` says before it pushes anything.

use std::path::Path;

use bts_client::Client;
use bts_client::tasks::JobPlan;
use serde_json::json;

use super::args::MapOptions;
use super::program::Program;
use super::terminal::counted;

/// Nobody expects a job to run again after an update of the programs in these directories.
const SYSTEM: [&str; 3] = ["/bin", "/usr/bin", "/usr/sbin"];

/// Says how many inputs a run reuses, how many it runs, and why.
pub(super) fn summary(job: &str, inputs: usize, plan: JobPlan) -> String {
    format!("job {job} has {}: {plan}", counted(inputs as u64, "input"))
}

/// Returns what stands for this client in `CLIENT/NAME`.
pub(super) fn own_name(client: &Client) -> String {
    let key = client.public_key();
    client.name_of(key).unwrap_or_else(|| key.to_string())
}

/// Returns the command that collects the results of a job, with any client key.
pub(super) fn collecting(options: &MapOptions, submitter: &str, job: &str) -> String {
    let queue = &options.queue;
    let submitter = (!job.contains('/')).then(|| format!("{submitter}/"));
    let results = options.saving.results.as_ref();
    let results = results.map(|directory| format!(" --results {directory:?}"));
    let (submitter, results) = (submitter.unwrap_or_default(), results.unwrap_or_default());
    format!("`bts tasks wait {queue} --job {submitter}{job}{results}`")
}

pub(super) fn json(plan: JobPlan) -> String {
    json!(plan).to_string()
}

/// Returns what else the user should know about a run, above all the changes that it cannot notice.
pub(super) fn remarks(
    options: &MapOptions,
    program: Option<&Program>,
    plan: JobPlan,
) -> Vec<String> {
    let mut remarks = Vec::new();
    if plan.changed_command + plan.changed_files > 0 {
        remarks.push(
            "the older results stay until newer ones replace them; --keep-done uses them instead"
                .into(),
        );
    }
    if plan.unused > 0 {
        let inputs = counted(plan.unused, "earlier input");
        remarks.push(format!(
            "the results of {inputs} are not needed today; they stay, and so do their files"
        ));
    }
    if plan.done + plan.unfinished == 0 {
        return remarks;
    }
    let Some(program) = program.filter(|_| options.checking.attesters.is_empty()) else {
        remarks.push("this job cannot notice that the program of its workers has changed; --force runs all inputs again".into());
        return remarks;
    };
    let is_named_by_path = Path::new(&options.program[0]).components().count() > 1;
    let is_of_system = SYSTEM
        .iter()
        .any(|directory| program.path.starts_with(directory));
    let on_path = (!is_named_by_path && !is_of_system).then_some(program.path.as_path());
    let arguments = options.program[1..].iter().map(Path::new);
    let mut unsent = arguments.filter(|path| path.is_file() && !options.files.all_bring(path));
    if let Some(path) = unsent.next().or(on_path) {
        remarks.push(format!(
            "this job cannot notice changes of {path:?}: run it by its path, or send it with --file; --force runs all inputs again"
        ));
    }
    remarks
}
