//! `bts admin`, as the operators of a cluster use it.

use bts_cluster::{Cluster, durable, in_memory};

use crate::site::Site;

#[test]
fn admin_changes_need_a_majority_of_the_operators() {
    let mut site = Site::create(durable(4, &["ann", "ben", "eve"], &["ann", "ben"]));
    let address = in_memory(1, &[]).expect("a free port").addresses.concat();
    let add = format!("bts certs replica . --index 4 --address {address}");
    let advice = site.expect(&add, 0, "bts admin change --add");
    let new = advice.split_whitespace().last().expect("a join code");
    let eve = bts_link::Identity::load(&site.file("eve.crt")).expect("a certificate");
    site.threads = Some(Cluster::open_with_faulty(site.path(), 5, 0).expect("settings"));

    site.expect("eve out '(1)'", 0, "");
    site.expect("eve admin change", 4, "not that of an operator");
    site.expect("ann admin change --remove bob", 2, "neither");
    site.expect("ann admin change --remove replica-0", 2, "--faults 0");
    site.expect("ann admin change --faults 2", 2, "3f+1 = 7");
    site.expect("ann admin change --approvals 3", 2, "has 2 operators");

    let exclude = "admin change --remove eve";
    let removed = format!("- client eve, key {}", eve.key_hex());
    site.expect(&format!("ben {exclude} --dry-run"), 0, &removed);
    let shown = site.expect(&format!("ann {exclude}"), 0, &removed);
    assert!(shown.contains("1 of 2 approvals"), "{shown}");
    site.expect("eve rdp '(1)'", 0, "");
    site.expect(&format!("ben {exclude}"), 0, "serves in configuration 1");
    site.expect("eve rdp '(1)'", 4, "does not admit your public key");

    // The first cluster file would admit eve again.
    site.expect("ann admin change --to cluster.toml", 2, "bts admin show");
    let edit = r"{ ann admin show; printf '[policy.spaces.default]\ntake = []\n'; } > next.toml";
    site.expect(edit, 0, "");
    let added = "+ space \"default\": take nobody";
    site.expect("ann admin change --to next.toml", 0, added);
    site.expect("ben admin change --to next.toml", 0, "done");
    site.expect("ann inp '(1)'", 4, "permission denied");

    let replace = format!("admin change --remove replica-2 --add {new}");
    let shown = site.expect(&format!("ann {replace}"), 0, "- replica replica-2");
    assert!(shown.contains("+ replica replica-4"), "{shown}");
    site.expect(&format!("ben {replace}"), 0, "done");
    site.expect("ann status | cat", 0, "s2       replica-4");

    // A client can also start from a later cluster file.
    let later = "ann admin show > next.toml && mv next.toml cluster.toml && ann rdp '(1)'";
    site.expect(later, 0, "(1)");
}

/// R-9.8: the client signs its write only when it knows the current generation.
#[test]
fn admin_changes_during_a_sleep_do_not_fail_the_next_write() {
    let site = Site::with_processes(1, "", "");
    let script = "mkfifo lines; bts tasks push q <lines >ids & exec 3>lines
        echo before >&3; until [ -s ids ]; do sleep 0.1; done
        kill -STOP $!; ann admin change --remove bob; ann admin change --remove eve
        echo after >&3; exec 3>&-; kill -CONT $!; wait $! && echo pushed $(wc -l <ids)";
    site.expect(script, 0, "pushed 2");
}

#[test]
fn admin_changes_are_remembered_by_the_clients_that_saw_them() {
    let mut site = Site::create(durable(1, &["ann", "ben", "eve"], &["ann"]));
    let address = in_memory(1, &[]).expect("a free port").addresses.concat();
    let code = |command: &str| {
        let advice = site.expect(command, 0, "bts admin change --add");
        advice
            .split_whitespace()
            .last()
            .expect("a join code")
            .to_owned()
    };
    let replica = code(&format!(
        "bts certs replica . --index 1 --address {address}"
    ));
    let carol = code("bts certs client . --name carol");
    site.threads = Some(Cluster::open_with_faulty(site.path(), 2, 0).expect("settings"));
    let change = format!("ann admin change --remove replica-0 --add {replica} --add {carol}");
    site.expect(&change, 0, "done");
    site.expect("ben tasks work q --until-empty --from carol -- cat", 0, "");
    site.stop(0);
    site.expect("ann out '(1)' && ben inp '(1)'", 0, "(1)");
    assert!(!site.shell("eve --timeout 1 out '(2)'").status.success());
}
