//! `bts up` and `bts console`, without a browser. `browser/console.py` tests the page.
#![cfg(unix)]

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bts_link::cluster::Cluster;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::site::{PATIENCE, bts_in, fails, succeeds};

#[test]
fn up_prints_commands_that_work_and_continues_with_its_data() {
    let home = tempfile::tempdir().expect("a directory");
    let home = &home.path().join("it's here");
    fs::create_dir(home).expect("a directory");
    let mut up = Running::start(home, &["up"]);
    let commands = up
        .printed
        .lines()
        .filter(|line| line.starts_with("  export") || line.contains(" bts "));
    let script = commands.collect::<Vec<_>>().join("\n") + "\nbts out '(\"kept\")'";
    let shell = Command::new("sh")
        .args(["-c", &script])
        .output()
        .expect("a shell");
    let printed = String::from_utf8_lossy(&shell.stdout);
    assert!(
        printed.contains("task 5\n(\"hello\", 1)\nREPLICA"),
        "{shell:?}"
    );
    assert!(fails(home, &["up"], 2).contains("another `bts up` is using it"));

    kill_process(Pid::from_child(&up.process), Signal::INT).expect("it runs");
    assert!(up.process.wait().expect("it ends").success());
    let taken = replica_ports(home).expect("Ctrl-C has stopped all replicas");
    assert!(fails(home, &["up"], 6).contains(".log"));
    drop(taken);

    let up = Running::start(home, &["up"]);
    assert_eq!(succeeds(home, &["inp", "(_)"]), "(\"kept\")\n");
    // The replicas also end if `bts up` is killed.
    drop(up);
    let began = Instant::now();
    while replica_ports(home).is_none() {
        assert!(began.elapsed() < PATIENCE, "a replica still runs");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn up_leaves_other_directories_alone() {
    let home = tempfile::tempdir().expect("a directory");
    fs::write(home.path().join("notes"), "").expect("it is writable");
    assert!(fails(home.path(), &["up", "--dir", "."], 2).contains("did not create it"));
    assert!(fails(home.path(), &["up", "--dir", "notes"], 2).contains("cannot use notes"));
    assert!(fails(home.path(), &["demo-liar"], 2).contains("only the replicas of"));
    assert_eq!(fs::read_dir(home.path()).expect("it exists").count(), 1);
}

#[test]
fn up_console_needs_its_token_and_has_buttons_only_for_its_own_cluster() {
    let home = tempfile::tempdir().expect("a directory");
    let (up, stop) = (Running::start(home.path(), &["up"]), r#"{"stop":0}"#);
    for path in [
        "GET /download",
        "GET /field",
        "POST /break",
        "GET /events",
        "GET /queues",
        "GET /evidence.txt",
        "POST /press",
        "POST /retry",
    ] {
        for token in ["", &up.token[1..], &"0".repeat(32)] {
            assert_eq!(up.status(&format!("{path}?token={token}"), stop), 403);
        }
    }
    let press = |running: &Running, body| {
        running.status(&format!("POST /press?token={}", running.token), body)
    };
    assert_eq!(press(&up, r#"{"stop":4}"#), 409);
    assert_eq!(press(&up, "nonsense"), 400);

    let console = Running::start(home.path(), &["console"]);
    assert_eq!(press(&console, stop), 409);
    succeeds(home.path(), &["out", "(1, 2)"]);
    let tuples = format!("GET /tuples?space=default&token={}", console.token);
    let answer = std::io::read_to_string(console.request(&tuples, "")).expect("text");
    assert!(answer.contains(r#""template":"(_, _)""#), "{answer}");
    console.wait_for("overview", |overview| overview["answered"] == 4);
    console.wait_for("spaces", |spaces| spaces["shown"][0]["name"] == "default");

    // Without a quorum, the console must not claim that the space is empty.
    assert_eq!(
        [stop, r#"{"stop":1}"#].map(|body| press(&up, body)),
        [200; 2]
    );
    assert_eq!(console.status(&tuples, ""), 503);
}

/// A counter that always shows 0 would prove nothing. So a client steals a task, and copies a
/// result.
#[test]
fn up_counter_notices_lost_and_duplicated_tasks() {
    let home = tempfile::tempdir().expect("a directory");
    let (home, up) = (home.path(), Running::start(home.path(), &["up", "--demo"]));
    let counts = |lost: u64, duplicated: u64| {
        up.wait_for("controls", |controls| {
            let counter = &controls["counter"];
            counter["written"] != 0
                && counter["lost"] == lost
                && counter["duplicated"] == duplicated
        });
    };
    counts(0, 0);
    let task = |state| format!(r#"("task", 1, "demo", _, "{state}"{})"#, ", _".repeat(11));
    // The producer cannot tell a further task from a second result.
    fs::write(home.join("input"), "square 1").expect("a file");
    let input = fs::File::open(home.join("input")).expect("a file");
    let pushed = bts_in(home, &["tasks", "push", "demo"])
        .stdin(input)
        .output();
    assert!(pushed.expect("bts runs").status.success());
    counts(0, 1);
    succeeds(home, &["in", &task("running")]);
    counts(1, 1);
}

/// A command that serves a console. It is killed when this is dropped.
struct Running {
    process: Child,
    printed: String,
    host: String,
    token: String,
}

impl Running {
    fn start(home: &Path, arguments: &[&str]) -> Self {
        let mut process = bts_in(home, arguments)
            .stdout(Stdio::piped())
            .spawn()
            .expect("it was built");
        let last = if arguments[0] == "up" {
            "Ctrl-C"
        } else {
            "token="
        };
        let (mut stdout, mut printed) = (
            BufReader::new(process.stdout.take().expect("a pipe")),
            String::new(),
        );
        while !printed.contains(last) && stdout.read_line(&mut printed).expect("text") > 0 {}
        let address = printed
            .split_whitespace()
            .find_map(|word| word.strip_prefix("http://"));
        let (host, token) = address
            .and_then(|address| address.split_once("/?token="))
            .unwrap_or_default();
        let (_, port) = host.split_once(".localhost:").expect(&printed);
        Self {
            host: format!("127.0.0.1:{port}"),
            token: token.into(),
            printed: printed.clone(),
            process,
        }
    }

    fn request(&self, line: &str, body: &str) -> BufReader<TcpStream> {
        let mut socket = TcpStream::connect(&self.host).expect("the console listens");
        socket.set_read_timeout(Some(PATIENCE)).expect("a socket");
        let request = format!(
            "{line} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        socket.write_all(request.as_bytes()).expect("it reads");
        BufReader::new(socket)
    }

    fn status(&self, line: &str, body: &str) -> u16 {
        let mut head = String::new();
        self.request(line, body)
            .take(12)
            .read_to_string(&mut head)
            .expect("it answers");
        head[9..].parse().expect("a status code")
    }

    fn wait_for(&self, event: &str, mut is_wanted: impl FnMut(&Value) -> bool) {
        let events = self.request(
            &format!("GET /events?space=default&token={}", self.token),
            "",
        );
        let (mut lines, began) = (
            events.lines().map(|line| line.expect("it answers")),
            Instant::now(),
        );
        while lines.any(|line| line == format!("event: {event}")) {
            let data = lines.next().expect("an event has data");
            if is_wanted(&data["data: ".len()..].parse().expect("JSON")) {
                return;
            }
            assert!(began.elapsed() < PATIENCE, "the last event has {data}");
        }
        panic!("the console has stopped");
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Occupies the ports of all replicas, if they are free.
fn replica_ports(home: &Path) -> Option<Vec<UdpSocket>> {
    let cluster = Cluster::load(&home.join("bts-data/cluster.toml")).expect("it was created");
    cluster
        .replicas()
        .map(|(_, replica)| UdpSocket::bind(&replica.address).ok())
        .collect()
}
