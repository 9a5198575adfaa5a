//! The `bts` command with large values, many tuples, authors, sealed spaces and evidence.

use crate::site::{Site, bts_in, expect, expect_script, stderr, stdout};
use bts_core::codec;
use bts_core::consensus::certificate::Statement;
use bts_core::crypto::sign::{Kind, Signer};
use bts_core::evidence::Evidence;
use bts_core::hash::Digest;
use bts_core::ids::{Ballot, SpaceName, TakeHash};

/// `yes` runs until the pipe is closed.
#[test]
fn shell_taken_tuples_that_cannot_be_printed_go_back() {
    expect_script(&[
        (
            "bts out '(1)'; { yes; bts in --field 0 '(_)'; } | true; bts count '(_)'",
            0,
            "1\n",
        ),
        (
            "bts rd --author '(_)'; bts rd --author --json '(_)'",
            0,
            "(1) without author\n{\"tuple\":[1],\"author\":null}\n",
        ),
        (
            "{ yes; bts in '(_)' 2> errors; } | true; grep -q 'is back' errors && bts count '(1)'",
            0,
            "1\n",
        ),
        (
            "bts out '(2)'; for how in '' --json '--up-to 5'; do bts inp $how '(_)' > /dev/full 2>&1; echo $?; done; bts inp --up-to 5 '(_)' | sort",
            0,
            "6\n6\n6\n(1)\n(2)\n",
        ),
        (
            "bts out '(3)'; { yes; bts swap '(_)' '(4)' 2> errors; } | true; grep -c '(3)' errors; cat $(grep -o '/.*tuples$' errors)",
            0,
            "0\n(3)\n",
        ),
    ]);
}

#[test]
fn shell_large_values_batches_and_authors() {
    expect_script(&[
        (
            r#"export BTS_SPACE=mixed; seq 20000 | bts out '(1)' --file -; bts out '(2, 3)'; bts --size-limit 1K rdp --all '(_, _)'"#,
            6,
            "(2, 3)\n",
        ),
        (
            "seq 100000 > a; bts out --file a '(\"f\")'; bts rd --field 1 '(_, bytes)' | cmp - a",
            0,
            "",
        ),
        (
            "bts dump | bts --space b load -; bts --space b in --field 1 '(_, _)' | cmp - a",
            0,
            "1 tuples loaded\n",
        ),
        (
            "bts inp --size-limit 1000 '(_, _)' 2> errors; echo $?; grep -c 'size limit' errors",
            0,
            "1\n1\n",
        ),
        (
            // On a busy machine, the tuple may expire too early.
            "for ttl in 4 16 64; do bts --space t out --ttl $ttl '(\"x\")'; bts --space t inp --field 0 '(_)' > /dev/full
                [ $? != 1 ] && bts --space t count '(_)' | grep -x 1 && break; done",
            0,
            "1\n",
        ),
        (
            "while bts --space t rdp '(_)' > /dev/null; do sleep 1; done",
            0,
            "",
        ),
        ("bts inp --field 2 '(_, _)'", 2, ""),
        (
            "bts inp --raw --field 1 '(_, _)' | head -c 23",
            0,
            "bts-large-value:588895:",
        ),
        (
            "seq 9 | sed 's/.*/(&)/' | bts load -; bts inp --up-to 6 '(int)' > a; bts count '(_)'",
            0,
            "9 tuples loaded\n3\n",
        ),
        (
            "bts rdp --all '(int)' | sort - a | tr -d '()\n'",
            0,
            "123456789",
        ),
        ("bts rdp --all '(string)'", 1, ""),
        (
            "bts out '(0.5)'; bob swap --author '(float)' '(1.5)'; bts rd --author '(float)'",
            0,
            "(0.5) by alice\n(1.5) by bob\n",
        ),
        (
            "bts key set k 1; bts log append l 2; bts key get k --author; bts log read l --author",
            0,
            "0\n1 by alice\n0 2 by alice\n",
        ),
        (
            "bts rd --json --author '(float)' | cut -c 1-38",
            0,
            "{\"tuple\":[1.5],\"author\":{\"name\":\"bob\",\n",
        ),
        (
            "echo 90000 | bts tasks push q > a; bts tasks work q --until-empty -- xargs seq; bts tasks results q | tail -c 10",
            0,
            "q: 1 task finished, 0 attempts failed\n90000\\n\"}\n",
        ),
    ]);
}

#[test]
fn shell_dump_says_what_it_omits() {
    let site = Site::start();
    site.expect("bts key set k 1; bts out --ttl 600 '(1)'", 0, "");
    for options in ["", "--json", "--raw", "'(_)'"] {
        let script = format!("bts dump {options} > saved");
        site.expect(&script, 0, "omits keys, counters, logs");
        site.expect("bts --space new load saved", 0, "1 tuples loaded");
    }
}

#[test]
fn shell_sealed_space_follows_its_members() {
    let bob = "bob --sealed alice.crt";
    expect_script(&[
        ("bts --sealed alice rdp '(_)'", 4, ""),
        (
            "bts --raw seal create --fields open,matchable bob | cut -d , -f 1",
            0,
            "fields open\nmember alice\nmember bob\n",
        ),
        ("bts --raw seal create --fields open", 4, ""),
        (
            "bts --sealed alice out '(1, \"carol\", 52)'; bts --raw dump | grep -c carol",
            1,
            "0\n",
        ),
        (
            "bts --raw dump | bob --raw load -; bts --sealed alice purge '(_, _, _)'",
            0,
            "1 tuples loaded\n1\n",
        ),
        (
            &format!("{bob} rdp '(1, \"carol\", int)'; {bob} dump"),
            0,
            &"(1, \"carol\", 52)\n".repeat(2),
        ),
        (&format!("{bob} rdp '(1, _, 52)'"), 2, ""),
        ("bts out '(1, \"erin\", 99)'", 4, ""),
        (&format!("{bob} key set password 1"), 2, ""),
        ("bts --sealed alice seal replace --remove eve", 2, ""),
        (
            &format!("bts --sealed alice seal replace --remove bob > a; {bob} dump"),
            4,
            "",
        ),
    ]);
}

#[test]
fn shell_evidence_is_checked_with_the_cluster_file_alone() {
    let site = Site::start();
    expect(&site.bts(&["cluster", "evidence"]), 1, "");
    let check = |signer: &str, takes: [u8; 2]| {
        let path = site.file("evidence.txt");
        std::fs::write(&path, two_votes(&site, signer, takes))
            .expect("the directory can be written to");
        let mut check = bts_in(
            site.path(),
            &["cluster", "evidence", "check", "evidence.txt"],
        );
        check.output().expect("built")
    };
    let proven = check("replica-2", [1, 2]);
    assert!(proven.status.success() && stdout(&proven).starts_with("proven: replica-2 (key "));
    for (failed, why) in [
        (check("replica-2", [1, 1]), "do not conflict"),
        (check("bob", [1, 2]), "belongs to no replica"),
    ] {
        expect(&failed, 1, "");
        assert!(stderr(&failed).contains(why), "{}", stderr(&failed));
    }
}

/// Returns a line of evidence with first votes for these two take requests.
fn two_votes(site: &Site, signer: &str, takes: [u8; 2]) -> String {
    let local = bts_certs::directory::load_identity(site.path(), signer).expect("an identity");
    let file =
        bts_link::cluster::Cluster::load(&site.file("cluster.toml")).expect("it was written");
    let context = *file.configuration().signing_context();
    let signer = Signer::new(local.signing_key().clone(), context);
    let vote = |take| {
        let id = bts_core::key::id(&SpaceName::new("jobs").expect("a name"), "key", 0);
        let (ballot, hash) = (Ballot::ZERO, TakeHash(Digest([take; 32])));
        signer.sign(Kind::First, Statement { id, ballot, hash }.to_payload(0))
    };
    format!("{}:", codec::DATA_VERSION)
        + &bts_link::hex(&codec::encode(&Evidence {
            configuration: context.configuration,
            kind: Kind::First,
            statements: takes.map(vote),
        }))
}
