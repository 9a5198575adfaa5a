//! `cargo xtask`: lists and starts the tests, and the scripts in `.ci`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs, io};

/// A test is slow if its name contains one of these words. The others are quick, so each test is
/// run by exactly one of the two commands.
const SLOW: &str = include_str!("../slow.txt");

struct Task {
    name: String,
    summary: String,
    command: Command,
}

fn main() -> ExitCode {
    run().unwrap_or_else(|error| {
        eprintln!("xtask: {error}");
        ExitCode::from(2)
    })
}

fn run() -> io::Result<ExitCode> {
    let mut arguments = env::args_os().skip(1);
    let tasks = tasks()?;
    let Some(name) = arguments
        .next()
        .filter(|name| name != "--help" && name != "-h")
    else {
        println!("usage: cargo xtask TASK [ARGUMENTS]\n");
        for task in tasks {
            println!("  {:14}{}", task.name, task.summary);
        }
        return Ok(ExitCode::SUCCESS);
    };
    let Some(mut task) = tasks.into_iter().find(|task| name == *task.name) else {
        let message = format!("there is no task {name:?}: `cargo xtask` lists them");
        return Err(io::Error::other(message));
    };
    // Build scripts such as that of aws-lc-sys watch these variables of `cargo run`, and would build
    // everything again.
    for (variable, _) in env::vars_os() {
        let text = variable.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            task.command.env_remove(variable);
        }
    }
    let status = task.command.args(arguments).current_dir(root()).status()?;
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    Ok(code.map_or(ExitCode::FAILURE, ExitCode::from))
}

fn tasks() -> io::Result<Vec<Task>> {
    let lines = SLOW.lines().filter(|line| !line.starts_with('#'));
    let slow = lines.flat_map(str::split_whitespace);
    let quick = slow.clone().flat_map(|word| ["--skip", word]);
    let mut tasks = vec![
        tests(
            "test",
            "Runs the quick tests of every part, for each change",
            quick,
        ),
        tests("test-slow", "Runs all other tests in Rust", slow),
    ];
    let mut scripts = Vec::new();
    for entry in fs::read_dir(root().join(".ci"))? {
        scripts.extend(script(&entry?.path()));
    }
    scripts.sort_by(|one, other| one.name.cmp(&other.name));
    tasks.extend(scripts);
    Ok(tasks)
}

fn tests<'a>(name: &str, summary: &str, filters: impl Iterator<Item = &'a str>) -> Task {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or(OsString::from("cargo")));
    command.args(["test", "--workspace", "--locked", "--no-fail-fast", "--"]);
    command.args(filters);
    Task {
        name: name.into(),
        summary: summary.into(),
        command,
    }
}

/// Returns `None` for the files that only other scripts use.
fn script(path: &Path) -> Option<Task> {
    let text = fs::read_to_string(path).ok()?;
    Some(Task {
        name: path.file_name()?.to_str()?.into(),
        summary: summary_of(&text)?.into(),
        command: Command::new(path),
    })
}

/// Returns the first clause of the comment with which a script begins.
fn summary_of(script: &str) -> Option<&str> {
    if script.contains("` starts this script.") {
        return None;
    }
    let second = script.strip_prefix("#!")?.lines().nth(1)?;
    let line = second.strip_prefix("# ")?;
    let ends = [": ", ". "].into_iter().filter_map(|end| line.find(end));
    Some(line[..ends.min().unwrap_or(line.len())].trim_end_matches('.'))
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_are_tasks_but_their_parts_are_not() -> io::Result<()> {
        let tasks = tasks()?;
        let has = |name| tasks.iter().any(|task| task.name == name);
        assert!(has("run") && has("explore") && has("packages"));
        assert!(!has("common.sh") && !has("packages-hosts"));
        Ok(())
    }
}
