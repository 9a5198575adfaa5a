//! Tests of the table and the exit code of `bts cluster status`.

use bts_client::ReplicaId;
use bts_core::message::AntiEntropyProgress;

use super::*;

fn replica(index: u16, report: Option<StatusReport>) -> ReplicaStatus {
    let silent = LinkState::Unreachable("no answer".into());
    let link = report.as_ref().map_or(silent, |_| LinkState::Connected);
    ReplicaStatus {
        replica: ReplicaId(index),
        name: format!("replica-{index}"),
        address: format!("10.0.0.{index}:7400"),
        key: PublicKey([index as u8; 32]),
        link,
        route: report.as_ref().map(|_| bts_client::Route::Udp),
        report,
        latency: None,
    }
}

fn report(forged: &[(u8, u64)]) -> Option<StatusReport> {
    Some(StatusReport {
        version: "0.1.0".into(),
        uptime_us: 61_000_000,
        entries: 12,
        peers: (0..4).map(ReplicaId).collect(),
        forged: forged
            .iter()
            .map(|(key, n)| (PublicKey([*key; 32]), *n))
            .collect(),
        ..StatusReport::default()
    })
}

fn health_of(replicas: &[ReplicaStatus]) -> Exit {
    readiness(replicas, &accusations(replicas), 3, 2)
}

#[test]
fn status_health_needs_a_quorum_and_more_than_f_accusers() {
    let four = |reports: [Option<StatusReport>; 4]| -> Vec<ReplicaStatus> {
        (0..)
            .zip(reports)
            .map(|(index, report)| replica(index, report))
            .collect()
    };
    let ok = || report(&[]);
    assert_eq!(health_of(&four([ok(), ok(), ok(), ok()])), Exit::Done);
    assert_eq!(health_of(&four([ok(), None, ok(), ok()])), Exit::NotFound);
    assert_eq!(health_of(&four([ok(), None, None, ok()])), Exit::NoQuorum);
    let accuser = || report(&[(2, 7)]);
    assert_eq!(
        health_of(&four([accuser(), ok(), ok(), ok()])),
        Exit::Done,
        "one may lie"
    );
    assert_eq!(
        health_of(&four([accuser(), accuser(), ok(), ok()])),
        Exit::NotFound
    );
    let accused = four([accuser(), accuser(), ok(), ok()]);
    let text = as_text(&accused, &accusations(&accused), 3, 2).join("\n");
    assert!(text.contains("10.0.0.2:7400  UDP  faulty"), "{text}");
    let of_client = || report(&[(9, 7)]);
    assert_eq!(
        health_of(&four([of_client(), of_client(), ok(), ok()])),
        Exit::Done
    );
    let mut refusing = four([ok(), ok(), None, None]);
    refusing[2].link = LinkState::RefusesUs("no".into());
    assert_eq!(health_of(&refusing), Exit::Refused);
}

#[test]
fn status_table_names_silent_and_accused_replicas() {
    let replicas = [replica(0, report(&[(1, 7)])), replica(1, None)];
    let text = as_text(&replicas, &accusations(&replicas), 3, 2).join("\n");
    let expected = "\
REPLICA    ADDRESS        VIA  STATE        DATA     VERSION  UP    ENTRIES  BLOCKED  SESSIONS  PEERS  REFUSED
replica-0  10.0.0.0:7400  UDP  ok           cut off  0.1.0    1m1s  12       0        0         4      0
replica-1  10.0.0.1:7400  -    unreachable  -        -        -     -        -        -         -      -
replica-1: unreachable: no answer
replica-1 relayed forged messages: seen by replica-0 (7)";
    assert_eq!(text, expected);
}

#[test]
fn status_shows_each_problem_once_and_never_as_ok() {
    let mut replicas: Vec<_> = (0..4).map(|index| replica(index, report(&[]))).collect();
    let mut add = |index: usize, name: &str, is_warning| {
        let (name, text) = (name.into(), format!("{name}\nok"));
        let report = replicas[index].report.as_mut().expect("it has one");
        report.problems.push(Problem {
            name,
            text,
            is_warning,
        });
    };
    add(0, "quota", true);
    add(1, "disk_stalled", false);
    add(1, "quota", true);
    assert_eq!(health_of(&replicas), Exit::NotFound);
    let states: Vec<_> = replicas.iter().map(state).collect();
    assert_eq!(states, ["warning", "disk stalled", "ok", "ok"]);
    assert_eq!(
        reported_problems(&replicas),
        [
            r"replica-1: disk_stalled\u{a}ok",
            r"replica-0, replica-1: quota\u{a}ok"
        ]
    );
}

fn as_json(replicas: &[ReplicaStatus]) -> Value {
    let json = |one| replica_as_json(one, progress(one, replicas, 3));
    json!({ "replicas": replicas.iter().map(json).collect::<Value>() })
}

fn comparing(peer: u16, is_caught_up: bool, passed: u64, fetched: u64) -> AntiEntropyProgress {
    AntiEntropyProgress {
        peer: ReplicaId(peer),
        is_caught_up,
        began_with: 90,
        passed,
        fetched,
        fetching: 7,
        maybe_removed: 0,
        complete_at_us: is_caught_up.then_some(5),
    }
}

#[test]
fn status_shows_catch_up_progress() {
    let mut replicas: Vec<_> = (0..4).map(|index| replica(index, report(&[]))).collect();
    let mut set = |index: usize, entries, comparing| {
        let report = replicas[index].report.as_mut().expect("it has one");
        (report.entries, report.anti_entropy) = (entries, comparing);
    };
    // It is enough to catch up with 2 of 3 peers, because the third may be faulty.
    let two = [1, 2, 3].map(|peer| comparing(peer, peer < 3, 0, 0));
    set(0, 200, two.to_vec());
    set(
        1,
        200,
        [0, 2].map(|peer| comparing(peer, true, 0, 0)).to_vec(),
    );
    set(2, 200, vec![comparing(0, true, 200, 0)]);
    let behind = vec![
        comparing(0, true, 50, 0),
        comparing(1, false, 20, 64),
        comparing(2, false, 5, 3),
    ];
    set(3, 90, behind);
    let shown = |index: usize| {
        let progress = progress(&replicas[index], &replicas, 3);
        progress.expect("it answered").shown()
    };
    let all: Vec<_> = (0..4).map(shown).collect();
    let expected = ["up to date", "up to date", "cut off", "catching up, 42%"];
    assert_eq!(all, expected);
    let text = as_text(&replicas, &[], 3, 2).join("\n");
    let line = "replica-3: catching up with replica-1: compared 20 of its own 90 entries, fetched 64 missing ones, is fetching 7; 0 may have been taken meanwhile";
    assert!(text.ends_with(line), "{text}");
    let json = as_json(&replicas);
    assert_eq!(json["replicas"][3]["data"]["percent"], 42);
    assert_eq!(json["replicas"][0]["data"]["state"], "up to date");
    assert_eq!(
        json["replicas"][3]["report"]["anti_entropy"][1]["fetched"],
        64
    );
}

#[test]
fn status_json_has_all_of_the_report() {
    let replicas = [replica(0, report(&[(1, 7)])), replica(1, None)];
    let json = as_json(&replicas);
    assert_eq!(json["replicas"][0]["report"]["forged"]["01".repeat(32)], 7);
    assert_eq!(json["replicas"][0]["report"]["entries"], 12);
    assert_eq!(json["replicas"][1]["report"], Value::Null);
    assert_eq!(json["replicas"][1]["reason"], "unreachable: no answer");
}

#[test]
fn status_is_not_ready_while_two_replicas_cannot_reach_each_other() {
    let mut replicas: Vec<_> = (0..4).map(|index| replica(index, report(&[]))).collect();
    replicas[0]
        .report
        .as_mut()
        .expect("it has one")
        .peers
        .remove(1);
    assert_eq!(health_of(&replicas), Exit::NotFound);
    assert!(
        broken_links(&replicas)
            .collect::<String>()
            .starts_with("replica-0 cannot reach replica-1:")
    );
}

#[test]
fn refused_link_does_not_blame_the_network() {
    let mut replicas: Vec<_> = (0..4).map(|index| replica(index, report(&[]))).collect();
    for (index, peer, by) in [(0, 1, Refuser::Reporter), (1, 0, Refuser::Peer)] {
        let peer = ReplicaId(peer);
        let reason = "lost\nrecords".into();
        let report = replicas[index].report.as_mut().expect("it has one");
        report.peers.retain(|other| *other != peer);
        report.peer_refusals = vec![PeerRefusal { peer, by, reason }];
    }
    assert_eq!(health_of(&replicas), Exit::NotFound);
    assert_eq!(broken_links(&replicas).count(), 0);
    assert_eq!(
        refused_links(&replicas),
        [
            r"replica-0 refuses replica-1: lost\u{a}records",
            r"replica-1 is refused by replica-0: lost\u{a}records"
        ]
    );
}
