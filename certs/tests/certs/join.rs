//! Tests of `bts-certs join`, `combine` and `check`, also with a malicious party that combines the codes.

use std::fs;
use std::path::PathBuf;

use bts_certs::join::{check, combine, join};
use bts_certs::{JoinCode, JoinRole};
use bts_link::cluster::Cluster;
use bts_link::hex;
use tempfile::TempDir;

use crate::command::{expect_failure, run};

const PARTIES: [&str; 5] = ["paris", "lima", "oslo", "kyoto", "alice"];

/// Four replicas and an operator that have joined, each in a directory of its own.
struct Parties {
    directory: TempDir,
    codes: Vec<String>,
}

impl Parties {
    fn join() -> Self {
        let mut parties = Self {
            directory: tempfile::tempdir().expect("a temporary directory"),
            codes: Vec::new(),
        };
        for name in PARTIES {
            let code = match name {
                "alice" => parties.succeed("join alice --name alice --operator"),
                _ => parties.succeed(&format!("join {name} --name {name} --replica {name}:7400")),
            };
            parties.codes.push(code.trim().into());
        }
        parties
    }

    fn succeed(&self, line: &str) -> String {
        let output = run(&self.directory, line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).expect("text")
    }

    fn cluster_file(&self, party: &str) -> PathBuf {
        self.directory.path().join(party).join("cluster.toml")
    }

    fn combine(&self) -> String {
        let _ = fs::remove_file(self.cluster_file("office"));
        self.succeed(&format!("combine office {}", self.codes.join(" ")));
        fs::read_to_string(self.cluster_file("office")).expect("the cluster file")
    }

    /// Gives the file to all parties, and returns those whose check fails.
    fn objectors(&self, file: &str) -> Vec<&'static str> {
        let objects = |party: &&str| {
            fs::write(self.cluster_file(party), file).expect("a writable directory");
            !run(&self.directory, &format!("check {party}"))
                .status
                .success()
        };
        PARTIES.into_iter().filter(objects).collect()
    }

    fn code(&self, index: usize) -> JoinCode {
        self.codes[index].parse().expect("a code")
    }
}

#[test]
fn join_gives_all_parties_the_same_codes_and_hash() {
    let parties = Parties::join();
    let file = parties.combine();
    assert_eq!(parties.objectors(&file), [""; 0]);
    let shown = parties.succeed("check paris");
    assert_eq!(shown, parties.succeed("check alice"));
    for part in [
        "lima at lima:7400\n",
        " alice\n",
        "faults   1\n",
        "hash     ",
    ] {
        assert!(shown.contains(part), "{part} in {shown}");
    }
    // Other rights make another cluster, in which the signatures of this one are invalid.
    let id = || {
        Cluster::load(&parties.cluster_file("paris"))
            .expect("a cluster")
            .id()
    };
    let before = id();
    assert_eq!(
        parties.objectors(&(file + "[policy.others]\ntake = []\n")),
        [""; 0]
    );
    assert_ne!(shown, parties.succeed("check paris"));
    assert_ne!(before, id());
}

#[test]
fn join_owner_notices_a_replaced_or_omitted_code() {
    let mut parties = Parties::join();
    let mallory = parties.succeed("join mallory --name mallory");
    let key = mallory.trim().parse::<JoinCode>().expect("a code").key;
    let (lima, role) = (parties.code(1), JoinRole::Replica("mallory:7400".into()));
    for altered in [
        JoinCode {
            key,
            ..lima.clone()
        },
        JoinCode { role, ..lima },
    ] {
        parties.codes[1] = altered.to_string();
        assert_eq!(parties.objectors(&parties.combine()), ["lima"]);
    }
    parties.codes.remove(1);
    assert_eq!(parties.objectors(&parties.combine()), ["lima"]);
}

#[test]
fn join_everybody_notices_a_file_that_contradicts_its_codes() {
    let parties = Parties::join();
    let mallory = parties.succeed("join mallory --name alice");
    let key = hex(&mallory.trim().parse::<JoinCode>().expect("a code").key.0);
    let (file, alice) = (parties.combine(), hex(&parties.code(4).key.0));
    for altered in [
        file.replace(&hex(&parties.code(1).key.0), &key),
        format!("id = \"{key}\"\n{file}"),
        file.replace("faults = 1", "faults = 0"),
        file.replace("address = \"lima:", "address = \"mallory:"),
        file.replace("clients = [", &format!("clients = [\"{key}\", ")),
        file.replace(&format!("clients = [\"{alice}\"]"), "clients = \"all\""),
        file.replace("operators = [", &format!("operators = [\"{key}\", ")),
        file.replace("clients = [", &format!("clients = [\"{key}\", ")) + "# code: " + &mallory,
    ] {
        assert_ne!(altered, file);
        assert_eq!(parties.objectors(&altered), PARTIES, "{altered}");
    }
}

#[test]
fn join_refuses_bad_input_and_replaces_no_key() {
    let parties = Parties::join();
    let (paris, alice) = (&parties.codes[0], &parties.codes[4]);
    let key = || fs::read(parties.directory.path().join("alice/alice.key")).expect("a key");
    let before = key();
    let bob = parties.succeed("join bob --name bob").trim().to_owned();
    for (line, message) in [
        ("join alice --name alice".into(), "exists already"),
        ("join x --name ../x".into(), "not a usable name"),
        ("join x --name x --replica x".into(), "expected `host:port`"),
        ("check office".into(), "has no join code"),
        (format!("combine x {paris}0 {alice}"), "was altered"),
        (
            format!("combine x {paris} {alice} {alice}"),
            "of another replica or client",
        ),
        (format!("combine x {alice}"), "at least one replica"),
        (format!("combine x {paris} {bob}"), "join --operator"),
        (
            format!("combine x {paris} {alice} --faults 1"),
            "do not make a cluster",
        ),
    ] {
        expect_failure(&parties.directory, &line, 2, message);
    }
    assert_eq!(key(), before);
}

#[test]
fn join_file_that_lets_one_operator_decide_is_noticed() {
    let directory = tempfile::tempdir().expect("a directory");
    let dir = directory.path();
    let replica = ("paris", JoinRole::Replica("paris:7400".into()));
    let roles = [
        replica,
        ("ann", JoinRole::Operator),
        ("ben", JoinRole::Operator),
    ];
    let codes = roles.map(|(name, role)| join(dir, name, role).expect("a new name"));
    let path = combine(dir, &codes, None).expect("good codes");
    check(dir, None).expect("the file is unaltered");
    let text = fs::read_to_string(&path).expect("the file");
    fs::write(
        path,
        text.replace("[policy]\n", "[policy]\napprovals = 1\n"),
    )
    .expect("ours");
    let error = check(dir, None).expect_err("one key could change the cluster");
    assert!(error.to_string().contains("a minority"), "{error}");
}
