//! Settings that contradict themselves, the certificate or the cluster are refused. The library and the command name the line and
//! the reason.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Instant;

use crate::common::{Fixture, TIMEOUT};
use bts_certs::deployment::settings_path;
use bts_core::time::Span;
use bts_replica::Settings;

#[test]
fn settings_errors_name_line_and_reason() {
    let fixture = Fixture::new(4);
    let good = text(&fixture);
    let cases = [
        ("index = 0", "index = 1", 4, "that of replica s0"),
        ("index = 0", "index = 4", 4, "the replicas s0 to s3"),
        ("index = 0", "index = -1", 4, "invalid value"),
        ("index = 0", "idx = 0", 4, "unknown field `idx`"),
        (
            "replica-0.crt",
            "replica-1.crt",
            6,
            "is not the key of the certificate",
        ),
        ("replica-0.crt", "no.crt", 6, "no.crt"),
        ("replica-0.key", "no.key", 6, "no.key"),
        (
            "listen = \"127.0.0.1",
            "listen = \"localhost",
            9,
            "not an IP address",
        ),
        (
            "durability = \"memory\"",
            "durability = \"disk\"",
            14,
            "unknown durability `disk`",
        ),
        (
            "data_dir = \"replica-0.data\"\ndurability = \"memory\"",
            "durability = \"sync\"",
            13,
            "`data_dir` is missing",
        ),
        (
            "data_dir = \"replica-0.data\"\ndurability = \"memory\"",
            "",
            4,
            "set `durability = \"memory\"`",
        ),
    ];
    for (from, to, line, reason) in cases {
        let changed = good.replacen(from, to, 1);
        assert_ne!(changed, good, "{from} is not in the file");
        expect_wrong(&fixture, &changed, line, reason);
    }
}

#[test]
fn settings_out_of_bounds_are_refused() {
    let fixture = Fixture::new(4);
    let good = text(&fixture);
    for (added, line, reason) in [
        ("[limits]\nsessions_per_client = 1025", 16, "use 1 to 1024"),
        (
            "[limits]\nwaiting_bytes_per_client = 0",
            16,
            "0 is out of range",
        ),
        (
            "[limits]\nstored_bytes_per_client = 1000",
            16,
            "1000 is out of range",
        ),
        ("[limits]\nstore_bytes = 1000000", 16, "50331648 to"),
        (
            "[limits]\nlive_contents_per_writer = 1",
            16,
            "unknown field",
        ),
        ("[limits]\nsession = 1", 16, "unknown field `session`"),
        ("[timing]\nballot_timeout_ms = 0", 16, "use 1 to 60000"),
        (
            "[timing]\nballot_timeout = 1",
            16,
            "unknown field `ballot_timeout`",
        ),
    ] {
        expect_wrong(&fixture, &format!("{good}{added}\n"), line, reason);
    }
    let limits = "waiting_bytes_per_client = 7\nsessions = 8\nstored_bytes_per_client = 2000000";
    let added = format!("[limits]\n{limits}\n[timing]\nreservation_ms = 0\n");
    let settings = load(&fixture, &format!("{good}{added}")).expect("good settings");
    assert_eq!(settings.storage.stored_bytes_per_client, Some(2_000_000));
    assert_eq!(settings.storage.store_bytes, None);
    assert_eq!(settings.limits.waiting_bytes_per_client, 7);
    assert_eq!(settings.connections.sessions, 8);
    assert_eq!(settings.reservation, Span::default());
}

#[test]
fn settings_in_the_documentation_are_the_defaults() {
    let fixture = Fixture::new(1);
    let documented: String = include_str!("../../src/settings.rs")
        .lines()
        .skip_while(|line| *line != "/// ```toml")
        .skip(1)
        .take_while(|line| *line != "/// ```")
        .map(|line| format!("{}\n", line.trim_start_matches("///")))
        .collect();
    let documented = load(&fixture, &documented).expect("the documentation is right");
    let default = load(&fixture, &text(&fixture)).expect("good settings");
    assert_eq!(documented.limits, default.limits);
    assert_eq!(documented.connections, default.connections);
    assert_eq!(documented.ballot_timeout, default.ballot_timeout);
    assert_eq!(documented.reservation, default.reservation);
}

#[test]
fn settings_with_a_client_certificate_are_refused() {
    let fixture = Fixture::new(4);
    let text = text(&fixture).replace("replica-0.", "w1.");
    expect_wrong(&fixture, &text, 6, "the certificate is that of client w1");
}

#[test]
fn settings_of_another_cluster_are_refused() {
    let (fixture, other) = (Fixture::new(4), Fixture::new(4));
    let theirs = settings_path(other.path(), "cluster");
    std::fs::copy(theirs, settings_path(fixture.path(), "cluster")).expect("copied");
    expect_wrong(&fixture, &text(&fixture), 6, "is not that of a replica");
}

#[test]
fn settings_error_in_the_cluster_file_names_that_file() {
    let fixture = Fixture::new(4);
    let path = settings_path(fixture.path(), "cluster");
    let text = std::fs::read_to_string(&path).expect("a file");
    std::fs::write(&path, text.replace("faults = 1", "faults = 2")).expect("written");
    let error = Settings::load(&settings_path(fixture.path(), "replica-0"));
    let error = error.expect_err("too few replicas").to_string();
    assert!(
        error.contains("cluster.toml:7: 4 replicas cannot tolerate"),
        "{error}"
    );
}

#[test]
fn command_exit_code_tells_the_kind_of_error() {
    let fixture = Fixture::new(1);
    let settings = settings_path(fixture.path(), "replica-0");
    let checked = finish(&["check".as_ref(), "--config".as_ref(), &settings]);
    assert_eq!(checked.status.code(), Some(0), "{checked:?}");
    let printed = String::from_utf8_lossy(&checked.stdout).into_owned();
    assert!(printed.contains("replica s0 of 1"), "{printed}");
    let missing = fixture.path().join("missing.toml");
    for (arguments, code) in [
        (
            vec!["check".as_ref(), "--config".as_ref(), missing.as_path()],
            2,
        ),
        (vec!["check".as_ref()], 2),
        (vec!["--config".as_ref(), missing.as_path()], 2),
        (vec!["--config".as_ref()], 2),
        (vec![], 2),
    ] {
        let output = finish(&arguments);
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        let printed = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!printed.contains("panicked"), "{printed}");
    }
}

#[test]
fn command_fails_when_its_address_is_taken() {
    let fixture = Fixture::new(1);
    let _taken = std::net::UdpSocket::bind(fixture.address(0)).expect("it is free");
    let output = finish(&[
        "--config".as_ref(),
        &settings_path(fixture.path(), "replica-0"),
    ]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(printed.contains("cannot listen on"), "{printed}");
}

#[cfg(unix)]
#[test]
fn command_logs_its_settings_and_ends_at_a_signal() {
    let fixture = Fixture::new(4);
    for signal in ["-TERM", "-INT"] {
        let mut child = Process::start(&settings_path(fixture.path(), "replica-2"));
        let line = child.next_line() + &child.next_line();
        for part in [
            "replica s2",
            "n = 4, f = 1, q = 3, F = 4",
            "listening on 127.0.0.1",
        ] {
            assert!(line.contains(part), "no {part:?}: {line}");
        }
        assert!(child.next_line().contains("durability = memory"));
        let began = Instant::now();
        let id = child.0.id().to_string();
        let kill = Command::new("kill").args([signal, &id]).status();
        assert!(kill.expect("kill is there").success());
        let ended = child.0.wait().expect("it ends");
        assert_eq!(ended.code(), Some(0));
        assert!(began.elapsed() < TIMEOUT);
    }
}

fn text(fixture: &Fixture) -> String {
    let path = settings_path(fixture.path(), "replica-0");
    std::fs::read_to_string(path).expect("a file")
}

/// A process that is killed cannot stop the replicas that it started.
#[test]
fn command_ends_when_its_stdin_is_closed_on_request() {
    let fixture = Fixture::new(1);
    let mut child = Command::new(env!("CARGO_BIN_EXE_bts-replica"))
        .arg("--end-with-stdin")
        .arg("--config")
        .arg(settings_path(fixture.path(), "replica-0"))
        .stdin(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("it starts");
    assert_eq!(
        child.try_wait().expect("it is our child"),
        None,
        "nothing ended yet"
    );
    drop(child.stdin.take());
    let status = child.wait().expect("it is our child");
    assert_eq!(status.code(), Some(1));
}

fn load(fixture: &Fixture, text: &str) -> Result<Settings, String> {
    let path: PathBuf = fixture.path().join("changed.toml");
    std::fs::write(&path, text).expect("written");
    Settings::load(&path).map_err(|error| error.to_string())
}

fn expect_wrong(fixture: &Fixture, text: &str, line: usize, reason: &str) {
    let error = load(fixture, text).expect_err(reason);
    let place = format!("changed.toml:{line}: ");
    assert!(
        error.contains(&place) && error.contains(reason),
        "expected line {line} and {reason:?}: {error}"
    );
}

fn finish(arguments: &[&Path]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_bts-replica"));
    command.args(arguments).output().expect("it starts")
}

/// A process that does not outlive the test.
struct Process(Child, BufReader<std::process::ChildStderr>);

impl Process {
    fn start(settings: &Path) -> Self {
        let mut child = Command::new(env!("CARGO_BIN_EXE_bts-replica"))
            .arg("--config")
            .arg(settings)
            .env_remove("RUST_LOG")
            .stderr(Stdio::piped())
            .spawn()
            .expect("it starts");
        let printed = child.stderr.take().expect("it is piped");
        Self(child, BufReader::new(printed))
    }

    fn next_line(&mut self) -> String {
        let mut line = String::new();
        self.1.read_line(&mut line).expect("a line");
        line
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
