//! What operators see of files, and what they can do about lost ones (R-8.16 to R-8.18).

use bts_cluster::{Cluster, durable};

use crate::site::Site;

const DISKS: &str = "replica-?.data/files";

/// Starts four correct replicas, for the operator `ann` and the clients `alice` and `eve`.
fn start() -> Site {
    let mut site = Site::create(durable(4, &["ann", "alice", "eve"], &["ann"]));
    start_replicas(&mut site);
    site
}

fn start_replicas(site: &mut Site) {
    site.threads = Some(Cluster::open_with_faulty(site.path(), 4, 0).expect("settings"));
}

fn restore(site: &mut Site, backup: &str) -> String {
    site.threads = None;
    let restore =
        format!("bts cluster restore {backup} --cluster cluster.toml --data-dir replica-0.data");
    let printed = site.expect(&format!("rm -r replica-?.data; {restore}"), 0, "restored");
    site.prepare_restore();
    start_replicas(site);
    printed
}

#[test]
fn lost_files_are_shown_and_named_and_can_be_given_up() {
    let mut site = start();
    let write = r#"head -c 100000 /dev/urandom > kept; alice out '("kept")' --file kept
        head -c 300000 /dev/urandom > gone; alice out '("gone", 7)' --file gone
        echo >> gone; echo 1 | alice tasks push ocr --id page --file gone"#;
    site.expect(write, 0, "");
    site.until(
        "ann cluster status",
        0,
        "replica-0, replica-1, replica-2, replica-3: holds 3 files",
    );
    site.expect(
        "ann cluster change --drop-lost-files",
        1,
        "nothing was changed",
    );

    site.expect(&format!("find {DISKS} -size +200k -delete"), 0, "");
    site.until(
        "! ann cluster status",
        0,
        "replica-0, replica-1, replica-2, replica-3: holds 1 file (97.66 KiB), is missing 2 (585.94 KiB), no replica has 2",
    );
    let names = [
        r#"300000 bytes by alice in the space default, for the tuple ("gone", 7, "...")"#,
        r#"300001 bytes by alice in the space default, for the task "page" of the queue "ocr""#,
    ];
    let naming = [
        "! ann cluster backup all && [ ! -e all ]",
        "ann cluster backup most --without-lost-files",
        "ann cluster change --drop-lost-files --dry-run",
    ];
    for command in naming {
        let printed = site.expect(command, 0, names[0]);
        assert!(printed.contains(names[1]), "{printed}");
    }
    site.expect("ann cluster change --drop-lost-files", 0, "done");
    site.until(
        "ann cluster status --ready && ann cluster backup all",
        0,
        "saved",
    );
    let printed = site.expect("bts cluster backup --verify all", 1, names[0]);
    assert!(
        printed.contains(names[1]) && !printed.contains("kept"),
        "{printed}"
    );
    site.expect("bts cluster backup --verify most", 0, "omits a lost file");

    assert!(restore(&mut site, "most").contains(names[0]));
    site.until("ann cluster status --ready", 0, "");
    site.expect(
        r#"alice rdp --field 1 '("kept", bytes)' | cmp - kept"#,
        0,
        "",
    );
}

#[test]
fn file_that_one_replica_delivers_is_not_given_up() {
    let site = start();
    site.expect(
        "head -c 100000 /dev/urandom > in; ann out '(1)' --file in",
        0,
        "",
    );
    site.until(
        "ann cluster status",
        0,
        "replica-0, replica-1, replica-2, replica-3: holds 1 file",
    );
    site.expect(
        "cp -r replica-0.data/files copy; rm replica-?.data/files/*",
        0,
        "",
    );
    site.until(
        "! ann cluster status",
        0,
        "replica-0, replica-1, replica-2, replica-3: holds 0 files (0 B), is missing 1 (97.66 KiB), no replica has 1",
    );
    // The pause between their attempts grows, so they learn late that the file is back.
    std::thread::sleep(std::time::Duration::from_secs(8));
    site.expect("cp copy/* replica-0.data/files", 0, "");
    site.until(
        "ann cluster status | grep 'replica-0.*: holds 1 file'",
        0,
        "",
    );
    site.expect("ann cluster change --drop-lost-files", 1, "no file is lost");
    site.until("ann cluster status --ready", 0, "");
}

/// Only one host has the backup, and one is gone.
#[test]
fn anchors_without_files_block_no_backup_and_no_restored_cluster() {
    let mut site = start();
    let write = "head -c 200000 /dev/urandom > in; ann out '(1)' --file in";
    site.expect(write, 0, "");
    site.stop(3);
    for certificate in ["", "00"] {
        let anchors = format!(r#"seq -f '("file", x"%064g", 100000, x"{certificate}")' 100"#);
        let load = format!("{anchors} | eve --raw --space 'default#files' load -");
        site.expect(&load, 0, "100 tuples loaded");
    }
    site.expect(
        "ann cluster backup all && [ $(wc -c < all) -gt 200000 ]",
        0,
        "saved",
    );
    restore(&mut site, "all");
    site.until(
        "ann cluster status --ready && ann cluster status",
        0,
        "replica-0, replica-1, replica-2, replica-3: holds 1 file",
    );
    site.stop(3);
    site.expect("ann cluster backup again", 0, "saved");
    site.expect("ann cluster repair replica-0", 1, "repaired replica-0, but");
    site.expect("ann rdp --field 1 '(1, bytes)' | cmp - in", 0, "");
}

/// Of two removed replicas, one still runs, and says that it lacks the file.
#[test]
fn lost_files_are_dropped_only_after_all_replicas_were_asked() {
    let mut site = Site::create(durable(6, &["ann"], &["ann"]));
    site.threads = Some(Cluster::open_with_faulty(site.path(), 6, 0).expect("settings"));
    site.expect(
        "head -c 100000 /dev/urandom > in; ann out '(1)' --file in",
        0,
        "",
    );
    site.expect(
        "ann cluster change --remove replica-4 --remove replica-5",
        0,
        "done",
    );
    site.expect("ann cluster show > next && mv next cluster.toml", 0, "");
    site.stop(3);
    site.stop(4);
    site.expect("rm -f replica-[0125].data/files/*", 0, "");
    let change = "ann cluster change --drop-lost-files --without-replica replica-3";
    let printed = site.until(change, 2, "add --without-replica replica-4\n");
    assert!(printed.contains("replica-3 did not respond"), "{printed}");
    site.expect(&format!("{change} --without-replica replica-4"), 0, "done");
}

/// Starts six replicas with one file, and removes replica-5 and then replica-4. Both keep running.
/// For a lost file, the current replicas ask only replica-4, which the last change removed.
fn start_with_two_removed_replicas() -> Site {
    let mut site = Site::create(durable(6, &["ann"], &["ann"]));
    site.threads = Some(Cluster::open_with_faulty(site.path(), 6, 0).expect("settings"));
    let write = "head -c 100000 /dev/urandom > in; ann out '(1)' --file in";
    site.expect(write, 0, "");
    let all_hold = "replica-0, replica-1, replica-2, replica-3, replica-4, replica-5: holds 1 file";
    site.until("ann cluster status", 0, all_hold);
    site.expect("ann cluster change --remove replica-5", 0, "done");
    site.expect("ann cluster change --remove replica-4", 0, "done");
    site
}

#[test]
fn lost_file_is_fetched_from_a_replica_that_the_last_change_removed() {
    let site = start_with_two_removed_replicas();
    site.expect("rm replica-[0-3].data/files/*", 0, "");
    site.until("ann rdp --field 1 '(1, bytes)' | cmp - in", 0, "");
}

#[test]
fn advice_about_files_of_a_removed_replica_agrees() {
    let site = start_with_two_removed_replicas();
    site.expect("rm replica-[0-4].data/files/*", 0, "");
    let advice = "If only a removed replica has a file, copy the file";
    site.until("! ann cluster status", 0, advice);
    let printed = site.expect("ann cluster change --drop-lost-files", 1, advice);
    assert!(!printed.contains("bts cluster status"), "{printed}");
    site.expect("cp replica-5.data/files/* replica-0.data/files", 0, "");
    site.until("ann rdp --field 1 '(1, bytes)' | cmp - in", 0, "");
}
