//! `bts admin`, as the operators of a cluster use it.

use std::fs;
use std::path::Path;
use std::process::Command;

use bts_certs::deployment::{DeploymentPlan, add_settings, create_deployment, settings_path};
use bts_certs::directory::{Existing, add_identity, open_authority};
use bts_certs::{JoinCode, JoinRole, Subject, Validity};
use bts_client::PublicKey;
use bts_link::hex;

/// Runs `bts` as this client. Returns the exit code, and both outputs together.
fn bts(dir: &Path, client: &str, arguments: &str) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_bts"));
    command.current_dir(dir).args(arguments.split(' '));
    let output = command
        .env("BTS_CONFIG", settings_path(dir, client))
        .output();
    let output = output.expect("bts was built with the tests");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.code().expect("no signal"), text)
}

#[track_caller]
fn expect((code, text): (i32, String), expected: i32, parts: &[&str]) {
    let has_all = parts.iter().all(|part| text.contains(part));
    assert!(code == expected && has_all, "exit code {code}: {text}");
}

#[test]
fn admin_changes_need_a_majority_of_the_operators() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let dir = directory.path().to_owned();
    let clients = ["ann", "ben", "eve"].map(String::from);
    let plan = DeploymentPlan {
        operators: clients[..2].to_vec(),
        in_memory: false,
        ..DeploymentPlan::temporary(4, clients.to_vec()).expect("free ports")
    };
    let identities = create_deployment(&dir, &plan, Existing::Keep).expect("an empty directory");
    let eve = hex(&identities[6].key);
    let authority = open_authority(&dir).expect("the authority");
    let subject = Subject::replica(4);
    let new = add_identity(
        &dir,
        &authority,
        &subject,
        Validity::days(1),
        Existing::Keep,
    )
    .expect("a certificate");
    let free = DeploymentPlan::temporary(1, Vec::new()).expect("a free port");
    let code = JoinCode {
        role: JoinRole::Replica(free.addresses.concat()),
        name: new.name,
        key: PublicKey(new.key),
    };
    add_settings(&dir, &code).expect("the directory is ours");
    let _cluster = bts_cluster::Cluster::open_with_faulty(&dir, 5, 0).expect("settings");
    script(&dir, &eve, &code);
}

fn script(dir: &Path, eve: &str, new: &JoinCode) {
    let bts = |client, arguments: &str| bts(dir, client, arguments);
    expect(bts("eve", "out (1)"), 0, &[]);
    expect(bts("eve", "admin change"), 4, &["not that of an operator"]);
    expect(bts("ann", "admin change --remove bob"), 2, &["neither"]);
    expect(
        bts("ann", "admin change --remove replica-0"),
        2,
        &["--faults 0"],
    );
    expect(bts("ann", "admin change --faults 2"), 2, &["3f+1 = 7"]);
    expect(
        bts("ann", "admin change --approvals 3"),
        2,
        &["has 2 operators"],
    );

    let exclude = "admin change --remove eve";
    let removed = format!("- client eve, key {eve}");
    expect(bts("ben", &format!("{exclude} --dry-run")), 0, &[&removed]);
    expect(bts("ann", exclude), 0, &[&removed, "1 of 2 approvals"]);
    expect(bts("eve", "rdp (1)"), 0, &[]);
    expect(bts("ben", exclude), 0, &["serves in configuration 1"]);
    expect(
        bts("eve", "rdp (1)"),
        4,
        &["does not admit your public key"],
    );

    // The first cluster file would admit eve again.
    expect(
        bts("ann", "admin change --to cluster.toml"),
        2,
        &["bts admin show"],
    );
    let (_, current) = bts("ann", "admin show");
    let edited = current + "[policy.spaces.default]\ntake = []\n";
    fs::write(dir.join("next.toml"), edited).expect("the directory is ours");
    let added = "+ space \"default\": take nobody";
    expect(bts("ann", "admin change --to next.toml"), 0, &[added]);
    expect(bts("ben", "admin change --to next.toml"), 0, &["done"]);
    expect(bts("ann", "inp (1)"), 4, &["permission denied"]);

    let replace = format!("admin change --remove replica-2 --add {new}");
    expect(
        bts("ann", &replace),
        0,
        &["- replica replica-2", "+ replica replica-4"],
    );
    expect(bts("ben", &replace), 0, &["done"]);
    assert!(bts("ann", "status").1.contains("s2       replica-4"));

    // A client can also start from a later cluster file.
    let (_, current) = bts("ann", "admin show");
    fs::write(dir.join("cluster.toml"), current).expect("the directory is ours");
    expect(bts("ann", "rdp (1)"), 0, &["(1)"]);
}
