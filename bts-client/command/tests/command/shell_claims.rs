//! `bts claim` and `bts wait-none`.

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
            "6\n(1)\n",
        ),
        (
            "bts claim '(_)' --lease-ttl 1 -- sh -c 'kill -9 $PPID'; bts rd '(_)'; bts count '(_)'",
            0,
            "(1)\n1\n",
        ),
    ]);
}
