//! What `bts tasks map --job` says before it pushes anything.

use std::path::Path;

use bts_client::tasks::JobPlan;
use serde_json::json;

use super::args::MapOptions;
use super::terminal::counted;

/// Says how many inputs a run reuses, how many it runs, and why.
pub(super) fn summary(job: &str, inputs: usize, plan: JobPlan) -> String {
    format!("job {job} has {}: {plan}", counted(inputs as u64, "input"))
}

pub(super) fn json(plan: JobPlan) -> String {
    json!(plan).to_string()
}

/// Returns what else the user should know about a run, above all the changes that it cannot notice.
pub(super) fn remarks(options: &MapOptions, plan: JobPlan) -> Vec<String> {
    let mut remarks = Vec::new();
    if plan.changed_command + plan.changed_files > 0 {
        remarks.push(
            "the older results stay until newer ones replace them; --keep-done uses them instead"
                .into(),
        );
    }
    if plan.done + plan.unfinished == 0 {
        return remarks;
    }
    if options.program.is_empty() || !options.checking.workers.is_empty() {
        remarks.push("this job cannot notice that the program of its workers has changed; --force runs all inputs again".into());
        return remarks;
    }
    let arguments = options.program[1..].iter().map(Path::new);
    let mut unseen = arguments.filter(|path| path.is_file() && !options.files.all_bring(path));
    if let Some(path) = unseen.next() {
        remarks.push(format!(
            "this job cannot notice that {path:?} has changed: send it with --file, or make it the program, as in ./NAME; --force runs all inputs again"
        ));
    }
    remarks
}
