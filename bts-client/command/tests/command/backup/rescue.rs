//! `bts cluster rescue` (R-9.17), and the way back from an expired authority.

use std::fs;
use std::ops::Range;
use std::time::{Duration, SystemTime};

use bts_certs::PrivateKey;
use bts_cluster::{Cluster, durable};

use crate::authority::{Authority, DAY};
use crate::site::{Outcome, Site};

/// `named` gives each directory the name of its replica.
const RESCUE: &str =
    r#"named() { for dir; do echo ${dir%.data}=$dir; done; } && bts cluster rescue"#;
const WARNING: &str = "the last writes may be missing, and taken tuples may return";
const FILL: &str = r#"head -c 300000 /dev/urandom > scan; alice out '("scan")' --file scan && alice key set owner alice"#;
const HAS_DATA: &str =
    r#"alice rdp --field 1 '("scan", bytes)' | cmp - scan && alice key get owner"#;

fn start(site: &mut Site) {
    site.threads = Some(Cluster::open_with_faulty(site.path(), 4, 0).expect("settings"));
}

fn restore(site: &mut Site, arguments: &str) -> String {
    let restore =
        format!("bts cluster restore {arguments} --cluster cluster.toml --data-dir replica-3.data");
    let printed = site.expect(&format!("rm -rf replica-?.data; {restore}"), 0, "restored");
    site.prepare_restore();
    start(site);
    printed
}

#[test]
fn rescue_r917_reads_the_disks_that_are_left() {
    let mut site = Site::create(durable(4, &["ann", "alice", "eve"], &["ann"]));
    start(&mut site);
    site.expect(FILL, 0, "");
    // The cluster file does not know this change, and the initial state has a tuple of an excluded
    // client.
    site.expect(
        r#"eve out '("of eve")' '("taken")' && ann cluster change --remove eve"#,
        0,
        "done",
    );
    site.expect(r#"alice inp '("taken")' && alice out '("late")'"#, 0, "");
    site.until("ann cluster status | grep -c ' ok  '", 0, "4");
    site.until(
        "ann cluster status",
        0,
        "replica-0, replica-1, replica-2, replica-3: holds 1 file",
    );
    site.expect(
        &format!("{RESCUE} $(named replica-0.data) x"),
        2,
        "stop it first",
    );
    site.threads = None;

    let state = "find replica-?.data -printf '%p %s %T@\n' | sort | cksum";
    let before = site.expect(state, 0, "");
    let shown = site.expect(
        &format!("{RESCUE} $(named replica-[012].data) all"),
        0,
        "UTC, and no directory knows of later records",
    );
    assert!(
        shown.contains("(replica-1, last written 20") && shown.contains("3 tuples, 1 key, 1 file"),
        "{shown}"
    );
    let other_version = "cp -a replica-3.data odd && echo 59 >odd/version";
    let shown = site.expect(
        &format!("{other_version} && {RESCUE} odd $(named replica-[012].data) skipped"),
        0,
        "UTC, and no directory knows of later records",
    );
    assert!(
        shown.contains("not used: odd has data version 59"),
        "{shown}"
    );
    site.expect(
        &format!("{RESCUE} $(named replica-0.data) one"),
        0,
        "may also have hidden older data",
    );
    site.expect(
        &format!("{RESCUE} $(named replica-[01].data)"),
        2,
        "names the backup to create",
    );
    site.expect(
        &format!("mkdir empty; {RESCUE} empty none"),
        2,
        "no directory has usable data",
    );
    site.expect(state, 0, &before);
    let shown = site.expect(
        "bts cluster backup --verify all",
        0,
        "intact: 3 tuples, 1 key, 1 file",
    );
    assert!(
        shown.contains("clients    alice, ann\n") && !shown.contains(WARNING),
        "{shown}"
    );

    check_sources(&site);
    check_damage(&mut site);
}

/// Neither a cluster file nor a directory counts for more than its supplier.
fn check_sources(site: &Site) {
    let forge = r#"sed 's/^operators = .*/operators = ["eve"]/' cluster.toml >forged.toml"#;
    let all = "$(named replica-?.data)";
    site.expect(
        &format!("{forge} && {RESCUE} --cluster forged.toml {all} x"),
        2,
        "it may be forged",
    );
    let elsewhere =
        format!("unset BTS_CONFIG; export XDG_CONFIG_HOME=$PWD; {RESCUE} --cluster cluster.toml");
    site.expect(&format!("{elsewhere} {all} confirmed"), 0, "operator ann");
    site.expect(
        &format!("{elsewhere} $(named replica-0.data) x"),
        2,
        "it may be forged",
    );
    site.expect(&format!("{RESCUE} replica-?.data unnamed"), 0, WARNING);
    let from_one = "$(for dir in replica-?.data; do echo replica-0=$dir; done)";
    site.expect(
        &format!("{RESCUE} {from_one} relabelled"),
        0,
        "and there are 1",
    );
    site.expect(
        &format!("{RESCUE} paris=replica-0.data x"),
        2,
        "no replica has the name paris",
    );
}

fn check_damage(site: &mut Site) {
    // Each of two directories has damage in another block of the file, and one in its log.
    let overwrite = |files: &str, at: u32| {
        format!(
            "for file in {files}; do printf XX | dd of=$file bs=1 seek={at} conv=notrunc 2>/dev/null; done"
        )
    };
    site.expect(&overwrite("replica-0.data/files/*", 100), 0, "");
    site.expect(&overwrite("replica-1.data/files/*", 200_000), 0, "");
    site.expect(&overwrite("replica-1.data/generation-1/log-*", 500), 0, "");
    site.expect(
        &format!("{RESCUE} $(named replica-0.data) x"),
        6,
        r#"for the tuple ("scan", "...")"#,
    );
    site.expect(
        &format!("{RESCUE} $(named replica-0.data) x --without-lost-files"),
        0,
        "left out a lost file",
    );
    let shown = site.expect(
        &format!("{RESCUE} $(named replica-[01].data) two"),
        0,
        WARNING,
    );
    assert!(
        shown.contains("is damaged: the rest of its log is used"),
        "{shown}"
    );
    site.expect("bts cluster backup --verify two", 0, WARNING);
    site.expect("bts cluster backup --verify two", 0, "an unknown time");
    assert!(restore(site, "two").contains(WARNING));
    site.until(HAS_DATA, 0, "alice");
    site.expect(
        "alice rdp --all '(string)' | sort | xargs",
        0,
        "(late) (of eve)\n",
    );
    site.expect("eve count '(_)'", 4, "");
}

/// Gives all members certificates, and writes the root certificate into `NAME.pem`.
fn certify(
    site: &Site,
    name: &str,
    root: Range<SystemTime>,
    members: Range<SystemTime>,
) -> Outcome {
    let authority = Authority::valid_for(name, root);
    fs::write(site.file(&format!("{name}.pem")), authority.pem())?;
    for member in [
        "replica-0",
        "replica-1",
        "replica-2",
        "replica-3",
        "ann",
        "ben",
        "alice",
    ] {
        let key = fs::read_to_string(site.file(&format!("{member}.key")))?;
        let key = PrivateKey::from_pem(&key)?;
        fs::write(
            site.file("new.crt"),
            authority.issue_for(&key, members.clone()),
        )?;
        fs::rename(site.file("new.crt"), site.file(&format!("{member}.crt")))?;
    }
    Ok(())
}

#[test]
fn rescue_and_restore_lead_to_a_new_authority_but_one_operator_does_not() -> Outcome {
    let mut site = Site::create(durable(4, &["ann", "ben", "alice"], &["ann", "ben"]));
    let now = SystemTime::now();
    let year = now - DAY..now + 365 * DAY;
    certify(
        &site,
        "old",
        now - 3650 * DAY..now + 80 * DAY - Duration::from_secs(60),
        year.clone(),
    )?;
    start(&mut site);
    site.expect(FILL, 0, "");
    site.expect(
        "ann cluster change --authority old.pem",
        0,
        "1 of 2 approvals",
    );
    site.expect("ann cluster show | grep -c 'BEGIN CERT'", 1, "0");
    site.expect("ben cluster change --authority old.pem", 0, "done");
    site.until(
        "ann cluster status",
        1,
        "the authority \"CN=old\" expires within 80 days",
    );

    // As after the expiry, nobody has a certificate that the cluster accepts.
    site.threads = None;
    certify(&site, "new", year.clone(), year)?;
    site.expect(
        "bts replica --config replica-0.toml",
        1,
        "the cluster requires \"CN=old\"",
    );
    site.expect(
        &format!("{RESCUE} $(named replica-?.data) all"),
        0,
        "UTC, and no directory knows of later records",
    );
    restore(&mut site, "all --authority new.pem");
    site.until(&format!("ann cluster status && {HAS_DATA}"), 0, "alice");
    Ok(())
}

#[test]
fn restore_r913_leaves_nothing_half_done_that_a_replica_would_use() {
    let mut site = Site::create(durable(4, &["ann", "alice"], &["ann"]));
    start(&mut site);
    site.expect(&format!("{FILL} && ann cluster backup all"), 0, "saved");
    site.threads = None;
    let restore = "bts cluster restore all --cluster cluster.toml --data-dir volume";
    let replica = "bts replica --config replica-0.toml --data-dir volume";
    // The limit kills the command while it writes the file.
    let killed = format!(
        "mkdir -p volume/lost+found; (ulimit -c 0; ulimit -f 100; {restore}) || echo killed"
    );
    site.expect(&killed, 0, "killed");
    site.expect(replica, 1, "a restore into this directory did not finish");
    site.expect(&format!("mkdir volume/mine; {restore}"), 6, "not empty");
    site.expect(
        &format!("rmdir volume/mine && {restore} && ls volume"),
        0,
        "lost+found",
    );
    let incomplete = format!("rm $(ls -S volume/changes/records-* | head -n 1); {replica}");
    site.expect(&incomplete, 1, "the restored data is incomplete");
}
