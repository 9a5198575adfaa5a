//! Runs checks in a child process. Only a failure that the child reports catches a mutant. If the
//! child runs out of time, dies or cannot start, the machine may be the cause.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use super::{Failure, Findings};

/// Runs a program of Rust tests until one fails.
pub(super) fn run_tests(command: Command, limit: Duration) -> Findings {
    run(command, limit, |line| {
        let mut findings = Findings::default();
        if !line.starts_with("test result: ok.") {
            let name = line.strip_prefix("test ")?.strip_suffix(" ... FAILED")?;
            findings.schedules.push((name.into(), "it fails".into()));
        }
        Some(findings)
    })
}

/// Runs a program that prints its findings as a line of JSON.
pub(super) fn run_search(command: Command, limit: Duration) -> Findings {
    run(command, limit, |line| serde_json::from_str(line).ok())
}

/// Returns the verdict in a line of output, if it has one.
type Parse = fn(&str) -> Option<Findings>;

fn run(command: Command, limit: Duration, parse: Parse) -> Findings {
    first_verdict(command, limit, parse).unwrap_or_else(|failure| Findings {
        unfinished: vec![failure],
        ..Findings::default()
    })
}

/// Starts the child, and kills it after its first verdict or at the time limit.
fn first_verdict(mut command: Command, limit: Duration, parse: Parse) -> Result<Findings, Failure> {
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .map_err(|error| format!("cannot start: {error}"))?;
    let output = BufReader::new(child.stdout.take().expect("it is piped"));
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        let mut lines = output.lines().map_while(Result::ok);
        if let Some(findings) = lines.find_map(|line| parse(&line)) {
            // Nobody listens after the time limit.
            let _ = sender.send(findings);
        }
    });
    let verdict = receiver.recv_timeout(limit);
    let status = child.kill().and_then(|()| child.wait());
    let status = status.map_err(|error| format!("cannot be ended: {error}"))?;
    verdict.map_err(|error| match error {
        RecvTimeoutError::Timeout => format!("has no verdict after {} s", limit.as_secs()),
        RecvTimeoutError::Disconnected => format!("ends without a verdict: {status}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(600);

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn child_without_a_verdict_catches_nothing() {
        for run in [run_tests, run_search] {
            for findings in [
                run(shell("exec sleep 3600"), Duration::ZERO),
                run(shell("kill -9 $$"), LONG),
                run(Command::new("/no/such/program"), LONG),
            ] {
                assert!(!findings.is_caught(), "{findings:?}");
                assert_eq!(findings.unfinished.len(), 1);
            }
        }
    }

    #[test]
    fn first_failed_test_ends_the_child() {
        let script = "echo test a ... ok; echo test b ... FAILED; exec sleep 3600";
        assert_eq!(run_tests(shell(script), LONG).schedules[0].0, "b");
    }
}
