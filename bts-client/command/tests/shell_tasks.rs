//! A task farm from the shell, as the README shows it.

#[path = "../../tests/cluster/mod.rs"]
mod cluster;
mod script;

use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use cluster::Cluster;

const TASKS: u64 = 200;

/// Starts `bts` in the background, with the settings of this client.
fn start(cluster: &Cluster, client: &str, arguments: &[&str]) -> Child {
    Command::new(env!("CARGO_BIN_EXE_bts"))
        .args(arguments)
        .env("BTS_CONFIG", cluster.config_path(client))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the command was built")
}

/// Pushes `count` tasks, and returns their ids, one on each line.
fn push(cluster: &Cluster, queue: &str, count: usize) -> String {
    let mut push = start(cluster, "alice", &["tasks", "push", queue]);
    let tasks = b"x\n".repeat(count);
    drop(push.stdin.take().map(|mut input| input.write_all(&tasks)));
    end(push)
}

fn end(child: Child) -> String {
    let output = child.wait_with_output().expect("it is ours");
    assert!(output.status.success(), "{:?}", output.status);
    String::from_utf8(output.stdout).expect("text")
}

/// One worker and one replica are killed in the middle. Each number still has exactly one result.
#[test]
fn shell_task_farm_survives_a_dead_worker_and_a_dead_replica() {
    let mut cluster = Cluster::start();
    let mut push = start(&cluster, "alice", &["tasks", "push", "primes"]);
    let numbers: String = (1..=TASKS).map(|number| format!("{number}\n")).collect();
    let mut input = push.stdin.take().expect("a pipe");
    input.write_all(numbers.as_bytes()).expect("it reads");
    drop(input);
    end(push);

    let work = [
        "tasks",
        "work",
        "primes",
        "--heartbeat-timeout",
        "3",
        "--",
        "factor",
    ];
    let mut doomed = start(&cluster, "alice", &work);
    let some = end(start(
        &cluster,
        "bob",
        &["tasks", "results", "primes", "--count", "20"],
    ));
    doomed.kill().expect("it runs");
    doomed.wait().expect("it is ours");
    cluster.stop(2);
    let worker = start(&cluster, "bob", &work);
    let count = (TASKS - 20).to_string();
    let rest = end(start(
        &cluster,
        "alice",
        &["tasks", "results", "primes", "--count", &count],
    ));
    end(start(&cluster, "alice", &["tasks", "close", "primes"]));
    end(worker);

    let mut lines: Vec<_> = some.lines().chain(rest.lines()).collect();
    lines.sort_unstable();
    lines.dedup();
    assert_eq!(lines.len() as u64, TASKS, "each result once");
    for number in 1..=TASKS {
        let task = format!(r#""task":"{number}","result":"{number}:"#);
        let results = lines.iter().filter(|line| line.contains(&task));
        assert_eq!(results.count(), 1, "{number}");
    }
}

/// A worker does not wait for daemons that its program leaves behind, and does not keep the whole standard error of the program
/// in memory.
#[test]
fn shell_task_does_not_wait_for_daemons() {
    let cluster = Cluster::start();
    push(&cluster, "daemons", 1);
    let program = "setsid sleep 60 & yes | head -c 50000000 >&2; echo done";
    let work = ["tasks", "work", "daemons", "--", "sh", "-c", program];
    let began = Instant::now();
    let mut worker = start(&cluster, "bob", &work);
    let results = ["tasks", "results", "daemons", "--count", "1"];
    let results = end(start(&cluster, "alice", &results));
    assert!(results.contains(r#""result":"done\n""#), "{results}");
    assert!(
        began.elapsed() < Duration::from_secs(50),
        "{:?}",
        began.elapsed()
    );
    worker.kill().expect("it runs");
    worker.wait().expect("it is ours");
}

#[test]
fn shell_task_program_gets_the_id_that_push_printed() {
    let cluster = Cluster::start();
    let id = push(&cluster, "ids", 1);
    end(start(&cluster, "alice", &["tasks", "close", "ids"]));
    let work = ["tasks", "work", "ids", "--", "printenv", "BTS_TASK_ID"];
    end(start(&cluster, "bob", &work));
    let results = end(start(&cluster, "alice", &["tasks", "results", "ids"]));
    let expected = format!(r#""result":"{}\n""#, id.trim());
    assert!(results.contains(&expected), "{results}");
}

/// Otherwise the program would keep running while another worker executes the same task.
#[cfg(target_os = "linux")]
#[test]
fn shell_task_program_and_its_children_die_with_a_killed_worker() {
    let cluster = Cluster::start();
    push(&cluster, "orphans", 1);
    let file = cluster.file("pids");
    // The worker writes the task after it has started the watchdog.
    let program = r#"read -r task; sleep 100 & echo $$ $! > "$0"; wait"#;
    let path = file.to_str().expect("a UTF-8 path");
    let work = ["tasks", "work", "orphans", "--", "sh", "-c", program, path];
    let mut worker = start(&cluster, "bob", &work);
    let pids = || std::fs::read_to_string(&file).unwrap_or_default();
    let running = || {
        let is_running = |pid: &&str| {
            // Zombies have an empty command line.
            std::fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| !line.is_empty())
        };
        pids().split_whitespace().filter(is_running).count()
    };
    script::until(|| running() == 2);
    worker.kill().expect("it runs");
    worker.wait().expect("it is ours");
    script::until(|| running() == 0);
}

/// A failed attempt is logged with its reason.
#[test]
fn shell_task_failure_is_logged_with_the_id_that_push_printed() {
    let cluster = Cluster::start();
    let mut push = start(&cluster, "alice", &["tasks", "push", "broken", "--json"]);
    drop(push.stdin.take().map(|mut input| input.write_all(b"x\n")));
    let pushed = end(push);
    let id = pushed.strip_prefix(r#"{"id":""#);
    let id = id.and_then(|rest| rest.strip_suffix("\"}\n"));
    let id = id.unwrap_or_else(|| panic!("{pushed}"));
    end(start(&cluster, "alice", &["tasks", "close", "broken"]));
    let program = "echo why >&2; exit 3";
    let worked = Command::new(env!("CARGO_BIN_EXE_bts"))
        .args([
            "tasks",
            "work",
            "broken",
            "--attempts",
            "2",
            "--",
            "sh",
            "-c",
        ])
        .arg(program)
        .env("BTS_CONFIG", cluster.config_path("bob"))
        .output()
        .expect("the command was built");
    let log = String::from_utf8_lossy(&worked.stderr);
    let failed: Vec<_> = log.lines().filter(|line| line.contains(id)).collect();
    assert_eq!(failed.len(), 2, "{log}");
    for (line, attempt) in failed.iter().zip(["attempt=1", "attempt=2"]) {
        assert!(line.contains(attempt), "{line}");
        assert!(line.contains("exit status: 3: why"), "{line}");
    }
}

/// The list shows how long a dead worker has been silent.
#[test]
fn shell_task_list_shows_when_the_last_heartbeat_was() {
    let cluster = Cluster::start();
    push(&cluster, "silent", 1);
    let work = [
        "tasks",
        "work",
        "silent",
        "--heartbeat-timeout",
        "1",
        "--",
        "sleep",
        "20",
    ];
    let mut worker = start(&cluster, "bob", &work);
    let wait_for_silence = |seconds: u64| {
        let began = Instant::now();
        loop {
            let listed = end(start(&cluster, "alice", &["tasks", "ls", "silent"]));
            let rest = listed.split_once(" s, last heartbeat ");
            let silent = rest.and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
            if silent.is_some_and(|silent: u64| silent >= seconds) {
                return;
            }
            assert!(began.elapsed() < Duration::from_secs(60), "{listed}");
        }
    };
    wait_for_silence(0);
    worker.kill().expect("it runs");
    worker.wait().expect("it is ours");
    wait_for_silence(3);
}

#[cfg(target_os = "linux")]
#[test]
fn shell_task_results_end_with_their_reader_and_keep_the_rest() {
    let cluster = Cluster::start();
    let ids = push(&cluster, "echo", 20);
    end(start(&cluster, "alice", &["tasks", "close", "echo"]));
    end(start(
        &cluster,
        "bob",
        &["tasks", "work", "echo", "--", "cat"],
    ));

    let first = head_of_results(&cluster, "echo", "3");
    let rest = end(start(&cluster, "alice", &["tasks", "results", "echo"]));
    assert_eq!((first.lines().count(), rest.lines().count()), (3, 17));
    assert!(
        ids.lines()
            .all(|id| first.contains(id) != rest.contains(id))
    );
}

#[cfg(target_os = "linux")]
#[test]
fn shell_task_results_stop_waiting_when_their_reader_ends() {
    assert_eq!(head_of_results(&Cluster::start(), "empty", "0"), "");
}

/// Returns the output of `bts tasks results QUEUE | head -n LINES`.
#[cfg(target_os = "linux")]
fn head_of_results(cluster: &Cluster, queue: &str, lines: &str) -> String {
    let mut results = start(cluster, "alice", &["tasks", "results", queue]);
    let head = Command::new("head")
        .args(["-n", lines])
        .stdin(results.stdout.take().expect("a pipe"))
        .stdout(Stdio::piped())
        .spawn();
    let printed = end(head.expect("head is installed"));
    let began = Instant::now();
    while results.try_wait().expect("it is ours").is_none() {
        if began.elapsed() > Duration::from_secs(30) {
            results.kill().expect("it runs");
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    end(results);
    printed
}

/// Tasks that have left the queue count as finished, so a task would start too early after any other unknown id.
#[test]
fn shell_task_push_refuses_ids_of_other_queues_and_mistyped_ids() {
    let after = |id: &str| format!("echo x | bts tasks push q --after {id} > /dev/null");
    script::expect_script(&[
        (
            "echo x | bts tasks push q > own; echo x | bts tasks push other > other",
            0,
            "",
        ),
        ("echo x | bts --space far tasks push q > far", 0, ""),
        (&after("$(cat other)"), 2, ""),
        (&after("$(cat far)"), 2, ""),
        (&after("019b52f0-7c00-7abc-8def-0123456789ab"), 2, ""),
        (&after("first"), 2, ""),
        (&after("$(cat own)"), 0, ""),
        ("bts tasks ls q | cut -c 1-20", 0, "1 blocked, 1 waiting\n"),
        ("bts tasks clear q", 0, "2 tasks removed\n"),
        (&after("$(cat own)"), 0, ""),
    ]);
}

/// Any client can write the tuple of a task.
#[test]
fn shell_task_that_is_forged_reaches_no_program_and_forges_no_line() {
    let (id, max) = ("019b52f0-7c00-7abc-8def-0123456789ab", u64::MAX);
    let out = |state: &str, id: &str, holder: &str, notes: &str| {
        format!(
            r#"bts out '("task", "q", "{state}", 1, "{id}", 0, "{holder}", "in", "", {notes:?})'"#
        )
    };
    let times = format!(r#"{{"since_ms":{max},"lease_ms":{max},"progress":"\u001b[2J\r"}}"#);
    let listed =
        format!("running  {id}  \"in\"  a b, 0 s, last heartbeat 0 s ago: \\u{{1b}}[2J\\u{{d}}\n");
    script::expect_script(&[
        (
            &out("running", r"a\n0 blocked: all is well", "w", "{}"),
            0,
            "",
        ),
        (&out("running", id, r"a\nb", &times), 0, ""),
        ("bts tasks ls q | tail -n +2", 0, &listed),
        ("bts tasks clear q", 0, "2 tasks removed\n"),
        (&out("waiting", "../../etc/x", "", "{}"), 0, ""),
        (
            "bts tasks close q; bts tasks work q -- touch ran; test -e ran",
            1,
            "q: 0 tasks finished, 0 attempts failed\n",
        ),
        (
            "bts tasks results q | grep -c 'malformed task.*etc/x'",
            0,
            "1\n",
        ),
    ]);
}
