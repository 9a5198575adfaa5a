//! `bts work`, `bts claim`, `bts claims`, `bts remove` and `bts wait-none`.

use crate::site::expect_script;

#[test]
fn claim_commits_the_output_of_its_program() {
    expect_script(&[
        (
            r#"bts out '("number", 3)'
            bts claim '("number", int)' --field 1 -- sh -c 'read n; echo "(\"square\", $((n * n)))"; echo; echo "[\"note\"]"'
            bts wait-none '("number", _)'; bts dump | sort"#,
            0,
            "(\"note\")\n(\"square\", 9)\n",
        ),
        (
            r#"bts claim '("square", _)' -- cat; bts --json claim '("square", _)' -- tee input; cat input; bts rdp '(_, _)'"#,
            0,
            "[\"square\",9]\n(\"square\", 9)\n",
        ),
        (r#"bts claim '("note")' -- true; bts count '(_)'"#, 0, "0\n"),
        (
            r#"bts out '("bts-sealed: only a text")'; bts claim '(_)' -- true; bts count '(_)'"#,
            0,
            "0\n",
        ),
    ]);
}

#[test]
fn failed_program_returns_the_tuple() {
    expect_script(&[
        (
            "bts out '(1)'; bts claim '(_)' -- sh -c 'echo \"(2)\"; exit 9'",
            9,
            "",
        ),
        ("bts claim '(_)' -- echo '(2'", 2, ""),
        ("bts claim '(_)' -- ./missing", 2, ""),
        ("bts --size-limit 1000 claim '(_)' -- yes '(2)'", 6, ""),
        ("bts claim '(_)' -- seq -f '(%g)' 257", 2, ""),
        ("bts claim '(_)' --field 1 -- true", 2, ""),
        (
            "bts claim '(_)' -- sh -c 'echo $BTS_DELIVERIES > deliveries; kill $PPID; sleep 600'; cat deliveries; bts rd '(_)'",
            0,
            "5\n(1)\n",
        ),
        (
            "bts claim '(_)' --lease-ttl 1 -- sh -c 'kill -9 $PPID'; bts rd '(_)'; bts count '(_)'",
            0,
            "(1)\n1\n",
        ),
    ]);
}

/// The program prints a part of its output, and exits with 0 after SIGTERM.
#[test]
fn stopped_program_commits_nothing_and_costs_no_delivery() {
    let half = r#"sh -c 'trap "exit 0" TERM; echo $BTS_DELIVERIES >> seen; echo "(2)"; kill $PPID; sleep 600 & wait'"#;
    let script = format!(
        "bts out '(1)'; bts claim '(_)' -- {half}; echo $?
        for restart in 1 2 3 4; do bts work '(_)' --grace 0 -- {half} > summary || exit; done
        bts rd '(_)'; bts dump; sort -u seen"
    );
    expect_script(&[(&script, 0, "130\n(1)\n(1)\n1\n")]);
}

#[test]
fn programs_get_their_input_and_settings_alike() {
    let lines = r#"sh -c 'while read page; do echo "(\"seen\", \"$page\")"; done'"#;
    let key = r#"sh -c 'bts key set "$1" 1' sh {}"#;
    let script = format!(
        r#"set -e; for command in claim 'work --until-empty'; do
            bts out '("page", "a/b.c")'; bts $command '("page", _)' --field 1 -- {lines} > summary
            bts out '("page", "a/b.c")'; bts $command '("page", _)' --field 1 -- printf '("seen", "%s")' {{/.}} > summary
        done; bts dump
        bts --space lab out '("claim")'; bob --space lab claim '(_)' --field 0 -- {key}
        echo task | bob --space lab tasks map q -- {key}
        for name in claim task; do bts --space lab key get --author $name; done"#
    );
    let seen = ["a/b.c", "a/b.c", "b", "b"].map(|page| format!("(\"seen\", \"{page}\")\n"));
    expect_script(&[(&script, 0, &(seen.concat() + "1 by bob\n1 by bob\n"))]);
}

#[test]
fn placeholder_in_a_shell_script_is_refused() {
    let script = r#"for command in "work '(_)'" "claim '(_)'" 'tasks work q' 'tasks map q'; do
        echo a | eval "bts $command -- timeout 9 sh -ec 'cat {}'" 2> why; echo $? $(grep -c '"$1"' why)
    done"#;
    expect_script(&[(script, 0, &"2 1\n".repeat(4))]);
}

#[test]
fn dead_letters_and_claims_are_shown_and_cleared() {
    expect_script(&[
        ("bts work '(_)' -- ./missing", 2, ""),
        (
            r#"bts out '("job", 0)' '("job", 9)' '("job", 65)'
            bts work '("job", int)' --field 1 --backoff 0 --until-empty -- sh -c 'echo $1 >> ran; echo why >&2; exit $1' sh {}
            echo $? $(sort ran); bts claims ls; bts wait-none '("job", _)'"#,
            1,
            "1 0 65 9 9 9\n\
             TUPLE        STATE  CLIENT  AGE  DELIVERIES  NOTE\n\
             (\"job\", 9)   dead   alice   -    -           exit code 9: why\n\
             (\"job\", 65)  dead   alice   -    -           exit code 65: why\n",
        ),
        (
            r#"bts claims discard '("job", 65)'; bts --json claims retry '("job", _)'
            bob claim '("job", _)' -- sh -c 'echo 600; exit 75'
            bts --json claims ls '("job", _)' | grep -c '"delayed".*"bob"'; bts dump; bts remove '("job", _)'"#,
            1,
            "1\n{\"count\":1,\"left\":0}\n1\n(\"job\", 9)\n0\n",
        ),
        (
            r#"bts claims break '("job", _)' && bts remove '("job", _)' && bts wait-none '("job", _)'"#,
            0,
            "1\n1\n",
        ),
        (
            "bts key set-if-absent seen/a 1; bts key set-if-absent seen/a 2; bts key delete --prefix seen/; bts key delete --prefix ''",
            2,
            "1\n1\n1\n",
        ),
    ]);
}
