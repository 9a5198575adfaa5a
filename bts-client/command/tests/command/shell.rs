//! The `bts` command against a cluster, as a script uses it.

use std::process::{Command, Stdio};

use crate::site::{Site, expect, expect_script, stderr, stdout, until};
use bts_client::template;

#[test]
fn shell_commands_return_tuples_and_exit_codes() {
    let site = Site::start();
    expect(&site.bts(&["rdp", r#"("task", _)"#]), 1, "");
    expect(
        &site.bts(&[
            "out",
            r#"("task", 17)"#,
            r#"["task", 18446744073709551615]"#,
        ]),
        0,
        "",
    );
    expect(
        &site.bts(&["rd", r#"("task", int)"#]),
        0,
        "(\"task\", 17)\n",
    );
    expect(
        &site.bts(&["rdp", r#"("task", 18446744073709551615)"#, "--json"]),
        0,
        "[\"task\",18446744073709551615]\n",
    );
    expect(&site.bts(&["in", r#"("task", 17)"#]), 0, "(\"task\", 17)\n");
    expect(&site.bts(&["inp", r#"("task", 17)"#]), 1, "");
    expect(
        &site.bts(&["swap", r#"("task", _)"#, r#"("done", $1, x"00")"#]),
        0,
        "(\"task\", 18446744073709551615)\n",
    );
    expect(&site.bts(&["inp", "(_, _, _)", "--space", "other"]), 1, "");
    expect(
        &site.bts(&["inp", "(_, _, _)"]),
        0,
        "(\"done\", 18446744073709551615, x\"00\")\n",
    );
    expect(
        &site.bts(&["swapp", r#"("task", _)"#, r#"("done")"#]),
        1,
        "",
    );
    let beyond = site.bts(&["swap", "(\"log\")", "($1)"]);
    expect(&beyond, 2, "");
    assert!(stderr(&beyond).contains("the new tuple refers to $1, but the old one has 1 fields"));
    let late = r#"bts in '("task", _)' --timeout $LIMIT.5 2> errors > out
        [ $? = 3 ] && [ ! -s out ] && grep "bts: timed out after $LIMIT.5s" errors"#;
    site.until(late, 0, "s: no matching tuple was available");
    expect(&site.bts(&["out", "(1)", "--space", ""]), 2, "");
}

#[test]
fn shell_keys_logs_and_watches_print_values_and_exit_codes() {
    expect_script(&[
        ("bts key get leader", 1, ""),
        ("bts key set leader alice; bts key get leader", 0, "alice\n"),
        ("bts key set leader bob --if-version 0", 1, ""),
        ("bts key watch leader | head -n 1", 0, "1 \"alice\"\n"),
        (
            "bts key watch --prefix lea | head -n 2",
            0,
            "set \"leader\" \"alice\"\nsynced\n",
        ),
        (
            r#"bts out '("a/b", 1)'; bts inp '("a/c"*, _)'; bts inp '("a/"*, _)'"#,
            0,
            "(\"a/b\", 1)\n",
        ),
        (
            "bts key delete leader; bts key get leader --json",
            1,
            "{\"version\":2,\"value\":null}\n",
        ),
        (
            "bts key set a 0; bts key once a 0xbeef; bts key once a 1; bts key set a 2",
            4,
            "0xbeef\n0xbeef\n",
        ),
        (
            "bts counter add n; bts counter add n -3; bts counter add a",
            2,
            "1\n-2\n",
        ),
        (
            "bts log append l '\"a\"'; bts log append l 7; bts log read l",
            0,
            "0\n1\n0 \"a\"\n1 7\n",
        ),
        ("bts log read l --from 1 --follow | head -n 1", 0, "1 7\n"),
        (
            "bts out '(1)'; bts watch --existing '(int)' | head -n 1",
            0,
            "written (1)\n",
        ),
        (
            "bts key set k 1 --ttl 0.1; bts key hold k 2 -- bts key get k",
            0,
            "2\n",
        ),
        ("bts hold '(2)' -- bts rdp '(2)'; bts rdp '(2)'", 1, "(2)\n"),
    ]);
}

#[test]
fn shell_locks_elections_and_barriers_print_values_and_exit_codes() {
    expect_script(&[
        (
            "bts lock run m -- sh -c 'echo $BTS_FENCING_TOKEN; exit 9'",
            9,
            "1\n",
        ),
        ("bts lock run m --lease-ttl 600 -- /no/program", 2, ""),
        (
            "bts lock run m --shared --timeout 60 -- bts lock run m --shared -- true",
            0,
            "",
        ),
        ("bts lock run t --try -- echo free", 0, "free\n"),
        (
            "bts lock run t --timeout 0 -- true 2>&1 | grep -c -e --try",
            0,
            "1\n",
        ),
        (
            "bts lock run t -- bts lock run t --try -- echo twice",
            1,
            "",
        ),
        (
            "bts lock run t -- bts lock run t --shared --try -- echo twice",
            1,
            "",
        ),
        (
            "bts lock run t --shared -- bts lock run t --try -- echo twice",
            1,
            "",
        ),
        (
            "for _ in 1 2 3 4; do bts lock run t --shared --try -- echo shared & done; wait",
            0,
            "shared\nshared\nshared\nshared\n",
        ),
        (
            "bts lock semaphore s 2 -- bts lock semaphore s 2 --try -- echo second",
            0,
            "second\n",
        ),
        (
            "bts lock semaphore s 1 -- bts lock semaphore s 1 --try -- echo second",
            1,
            "",
        ),
        (
            "bts lock elect e me -- bts lock leader e; bts lock leader e",
            1,
            "me\n",
        ),
        ("connected bts lock barrier b 2 --timeout 5", 3, ""),
        ("connected bts lock barrier b 2 --timeout 5", 3, ""),
        (
            "bts lock barrier b 2 & bts lock barrier b 2; wait",
            0,
            "0\n0\n",
        ),
        (
            "bts completions bash | grep -q barrier && bts man man && test -s man/bts-key-set.1",
            0,
            "",
        ),
    ]);
}

/// If a child survived, it would keep the output open, and print to it.
#[test]
#[cfg(target_os = "linux")]
fn shell_lock_stops_the_children_of_its_program() {
    expect_script(&[
        // Waits until `bts` handles SIGHUP.
        (
            "echo 'until grep -q SigCgt.*[37bf]$ /proc/$PPID/status; do :; done' > job",
            0,
            "",
        ),
        (
            "echo '(kill -$1 $PPID; sleep 4; kill -CONT $PPID; sleep 60; echo survived); true' >> job",
            0,
            "",
        ),
        (
            "bts lock semaphore s 1 -- env --default-signal sh job HUP",
            129,
            "",
        ),
        ("bts lock run m --lease-ttl 3 -- sh job STOP", 6, ""),
        // The next holder waits for a child that cleans up.
        (
            "echo '(trap \"\" TERM; kill $PPID; sleep 1; echo first); sleep 60' > slow",
            0,
            "",
        ),
        (
            "bts lock run t -- sh slow; bts lock run t -- echo second",
            0,
            "first\nsecond\n",
        ),
        (
            "bts lock run t -- bts lock semaphore t 1 -- printenv BTS_FENCING_TOKEN",
            1,
            "",
        ),
        // The standard input is a terminal.
        (
            "bts lock run m --lease-ttl 3 -- sh job STOP < /dev/ptmx",
            6,
            "",
        ),
    ]);
}

/// Integers that the command writes match a program's template for `u64`, and the other way round.
#[tokio::test]
async fn shell_integers_match_those_of_programs() {
    let site = Site::start();
    let client = site.client("alice").await;
    let jobs = client.space("default").expect("a good name");
    expect(&site.bts(&["out", r#"("task", 17)"#]), 0, "");
    let taken = jobs.take(template!["task", ?u64]).await;
    assert_eq!(taken.expect("it is there"), ("task".into(), 17));
    jobs.out(("task", 18u64)).await.expect("a quorum");
    let taken = site.bts(&["in", r#"("task", int)"#]);
    expect(&taken, 0, "(\"task\", 18)\n");
    client.close().await;
}

/// U+009B starts a control sequence in some terminals, and U+202E reverses the text behind it.
#[test]
fn shell_malicious_text_is_escaped() {
    let site = Site::start();
    expect(&site.bts(&["out", "(\"a\u{9b}2J\u{202e}\")"]), 0, "");
    expect(&site.bts(&["rd", "(_)"]), 0, "(\"a\\u{9b}2J\\u{202e}\")\n");
    let json = "[\"a\\u009b2J\\u202e\"]";
    expect(&site.bts(&["rd", "(_)", "--json"]), 0, &format!("{json}\n"));
    expect(
        &site.bts(&["dump", "--json"]),
        0,
        &format!("[\n{json}\n]\n"),
    );
    expect(&site.bts(&["in", json]), 0, "(\"a\\u{9b}2J\\u{202e}\")\n");
}

#[test]
fn shell_dumped_tuples_can_be_loaded() {
    let site = Site::start();
    expect(&site.bts(&["dump"]), 0, "");
    expect(&site.bts(&["dump", "--json"]), 0, "[]\n");
    let file = site.file("tuples.json");
    std::fs::write(
        &file,
        r#"[["a", 1, {"bytes": "00ff"}], ["b"], [], ["a", 1, {"bytes": "00ff"}]]"#,
    )
    .expect("the directory can be written to");
    let path = file.to_str().expect("a readable path");
    expect(&site.bts(&["load", path]), 0, "4 tuples loaded\n");
    let text = "()\n(\"a\", 1, x\"00ff\")\n(\"a\", 1, x\"00ff\")\n(\"b\")\n";
    expect(&site.bts(&["dump"]), 0, text);
    expect(&site.bts(&["dump", "(_)"]), 0, "(\"b\")\n");
    for json in [&[][..], &["--json"]] {
        let dumped = site.bts(&[&["dump"], json].concat());
        std::fs::write(&file, &dumped.stdout).expect("the directory can be written to");
        let space = format!("copy {}", json.len());
        expect(
            &site.bts(&["load", path, "--space", &space]),
            0,
            "4 tuples loaded\n",
        );
        expect(&site.bts(&["dump", "--space", &space]), 0, text);
    }
    std::fs::write(&file, "[[1], [2, null]]").expect("the directory can be written to");
    let wrong = site.bts(&["load", path]);
    expect(&wrong, 2, "");
    assert!(stderr(&wrong).ends_with("tuple 1: field 1: only templates can contain wildcards\n"));
    expect(&site.bts(&["load", "no/such"]), 2, "");
}

#[test]
fn shell_status_shows_unreachable_replicas() {
    let mut site = Site::start();
    assert_eq!(site.bts(&["out", "(1)"]).status.code(), Some(0));
    // While a replica still fetches the entry, its status has an additional line.
    until(|| site.bts(&["cluster", "status"]).status.success());
    let well = site.bts(&["cluster", "status"]);
    let lines: Vec<String> = stdout(&well).lines().map(String::from).collect();
    assert_eq!(
        (well.status.code(), lines.len()),
        (Some(0), 5),
        "{lines:#?}"
    );
    assert!(
        lines.iter().skip(1).all(|line| line.contains("  ok  ")),
        "{lines:#?}"
    );
    site.stop(2);
    // Without replica 2, the others are up to date only after each has compared its entries with
    // both that are left.
    until(|| {
        stdout(&site.bts(&["cluster", "status"]))
            .matches("  up to date  ")
            .count()
            == 3
    });
    let degraded = site.bts(&["cluster", "status", "--json"]);
    assert_eq!(degraded.status.code(), Some(1));
    let json: serde_json::Value = serde_json::from_str(&stdout(&degraded)).expect("JSON");
    assert_eq!(json["health"], "degraded");
    assert_eq!(json["replicas"][2]["connected"], false);
    let reason = json["replicas"][2]["reason"].as_str().expect("a text");
    assert!(
        reason.starts_with("unreachable: by UDP: no answer, by TCP: "),
        "{reason}"
    );
    assert!(json["replicas"][2]["data"].is_null());
    assert_eq!(json["replicas"][1]["data"]["state"], "up to date", "{json}");
    let holds = |index: &usize| json["replicas"][*index]["report"]["entries"] == 1;
    assert!(
        [0, 1, 3].iter().filter(|index| holds(index)).count() >= 2,
        "{json}"
    );
    site.stop(0);
    assert_eq!(
        site.bts(&["cluster", "status", "--timeout", "3"])
            .status
            .code(),
        Some(5)
    );
    let lost = "no quorum: 3 replicas are required, 2 answered (replica-1, replica-3); replica-0 (127.0.0.1:";
    site.until(
        "bts rdp '(1)' --timeout $LIMIT > out; code=$?; [ ! -s out ] && exit $code",
        5,
        lost,
    );
}

#[test]
fn shell_refused_client_is_told_why() {
    let site = Site::start();
    let path = site.file("cluster.toml");
    let text = std::fs::read_to_string(&path).expect("it was written");
    let (before, rest) = text.split_once("id = \"").expect("a cluster has an id");
    let other = format!("{before}id = \"{}{}", "0".repeat(8), &rest[8..]);
    std::fs::write(&path, other).expect("the directory can be written to");
    let refused = site.bts(&["rdp", "(1)", "--timeout", "30"]);
    expect(&refused, 4, "");
    let message = stderr(&refused);
    assert!(
        message.contains("refuses this client: this replica belongs to another cluster"),
        "{message}"
    );
}

#[cfg(unix)]
#[test]
fn shell_interrupted_command_takes_no_tuple() {
    let site = Site::start();
    let mut command = site.command(&["in", "(1)", "--timeout", "none"]);
    let mut waiting = command
        .stdout(Stdio::piped())
        .spawn()
        .expect("the command was built");
    until(|| stdout(&site.bts(&["cluster", "status", "--json"])).contains("\"waiters\":1"));
    let pid = waiting.id().to_string();
    let kill = Command::new("kill").args(["-TERM", &pid]).status();
    assert!(kill.expect("kill can be run").success());
    assert_eq!(waiting.wait().expect("it is our child").code(), Some(130));
    expect(&site.bts(&["out", "(1)"]), 0, "");
    expect(&site.bts(&["inp", "(1)"]), 0, "(1)\n");
}

/// The line is longer than a pipe holds, and only its first byte is read.
#[cfg(target_os = "linux")]
#[test]
fn shell_listing_is_interrupted_while_its_reader_stalls() {
    let site = Site::start();
    crate::shell_tasks::step(&site, r#"bts out "(\"$(printf %0120000d 0)\")""#, "");
    for listing in ["rdp --all '(_)'", "dump"] {
        let script = format!(
            "rm -f pipe; mkfifo pipe; bts {listing} > pipe 2> log & echo $! > pid
            exec 3< pipe; head -c 1 <&3; kill $!; eventually 'dead pid'; code wait $!"
        );
        crate::shell_tasks::step(&site, &script, "(code 130\n");
    }
}

/// Another writer has filled the pipe.
#[cfg(target_os = "linux")]
#[test]
fn shell_push_is_interrupted_while_its_reader_stalls() {
    let script = r"mkfifo pipe; exec 3<> pipe
        dd if=/dev/zero of=pipe oflag=nonblock bs=4096 2> log || true
        echo task | bts tasks push stalled > pipe 2> log & echo $! > pid
        eventually 'bts tasks ls | grep -q stalled'
        kill $!; eventually 'dead pid'; code wait $!";
    crate::shell_tasks::step(&Site::start(), script, "code 130\n");
}

#[test]
fn shell_closed_output_is_not_an_error() {
    let site = Site::start();
    assert_eq!(site.bts(&["out", "(1)"]).status.code(), Some(0));
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let mut command = site.command(&["rd", "(1)"]);
    let output = command
        .stdout(writer)
        .output()
        .expect("the command was built");
    expect(&output, 0, "");
    assert_eq!(stderr(&output), "");
    site.expect("echo '(2)' | bts load - > /dev/null", 0, "");
    expect(&site.bts(&["inp", "(2)"]), 0, "(2)\n");
}

#[test]
fn shell_ignores_an_empty_variable_and_refuses_a_malformed_one() {
    let site = Site::start();
    site.expect(
        "cp alice.toml client.toml; BTS_CONFIG= bts count '(_)'",
        0,
        "0\n",
    );
    for command in [
        "count '(_)'",
        "cluster backup copy",
        "replica check --config none.toml",
    ] {
        let line = format!("BTS_FORWARD=node0 bts {command}");
        site.expect(&line, 2, "BTS_FORWARD: `node0`");
    }
}
