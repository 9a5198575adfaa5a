//! `bts status`: the state of each replica, and the faults that replicas have seen.
//!
//! Faulty replicas may lie in their status reports. So an accusation affects the exit code only if `f + 1` replicas agree.

use std::collections::BTreeMap;
use std::time::Duration;

use bts_client::{Client, LinkState, PublicKey, ReplicaStatus, StatusReport};
use bts_link::hex;
use serde_json::{Value, json};

use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::progress::{self, Progress};

pub(crate) async fn run(
    client: &Client,
    timeout: Duration,
    output: &Output,
) -> Result<Exit, Failure> {
    let replicas = client.inspect(timeout).await?;
    let size = client.cluster().configuration().size();
    let accusations = accusations(&replicas);
    let health = health(&replicas, &accusations, size.quorum(), size.weak_quorum());
    if output.json {
        output.line(&as_json(&replicas, health, size.quorum()).to_string())?;
    } else {
        output.lines(as_text(
            &replicas,
            &accusations,
            size.quorum(),
            size.weak_quorum(),
        ))?;
        if let number @ 1.. = client.cluster().configuration().number() {
            output.line(&format!("this is configuration {number} of the cluster"))?;
        }
    }
    Ok(health)
}

/// An accused replica or client, and its accusers.
#[derive(Debug, PartialEq, Eq)]
struct Accusation {
    accused: PublicKey,
    /// True if the accused signed two conflicting statements, false if it relayed forged messages.
    is_equivocation: bool,
    /// The index of each accuser, and how often it saw the fault.
    by: Vec<(usize, u64)>,
}

/// Returns whether `f + 1` replicas accuse this replica of the same kind of fault. At least one of them is then correct.
fn is_faulty(replica: &ReplicaStatus, accusations: &[Accusation], weak_quorum: usize) -> bool {
    let proves = |it: &Accusation| it.accused == replica.key && it.by.len() >= weak_quorum;
    accusations.iter().any(proves)
}

fn accusations(replicas: &[ReplicaStatus]) -> Vec<Accusation> {
    let mut all: BTreeMap<(PublicKey, bool), Vec<(usize, u64)>> = BTreeMap::new();
    for (index, report) in reports(replicas) {
        for (is_equivocation, counts) in [(false, &report.forged), (true, &report.equivocations)] {
            for (accused, count) in counts {
                all.entry((*accused, is_equivocation))
                    .or_default()
                    .push((index, *count));
            }
        }
    }
    let accusation = |((accused, is_equivocation), by)| Accusation {
        accused,
        is_equivocation,
        by,
    };
    all.into_iter().map(accusation).collect()
}

fn reports(replicas: &[ReplicaStatus]) -> impl Iterator<Item = (usize, &StatusReport)> {
    let indexed = replicas.iter().enumerate();
    indexed.filter_map(|(index, replica)| Some((index, replica.report.as_ref()?)))
}

fn health(
    replicas: &[ReplicaStatus],
    accusations: &[Accusation],
    quorum: usize,
    weak_quorum: usize,
) -> Exit {
    let answered = reports(replicas).count();
    let refusing = replicas
        .iter()
        .filter(|replica| matches!(replica.link, LinkState::RefusesUs(_)))
        .count();
    if answered >= quorum {
        let is_full = |(_, report): (usize, &StatusReport)| report.disk_warning.is_some();
        let is_well = answered == replicas.len()
            && !replicas
                .iter()
                .any(|it| is_faulty(it, accusations, weak_quorum))
            && !reports(replicas).any(is_full);
        return if is_well { Exit::Done } else { Exit::NotFound };
    }
    if answered + refusing >= quorum {
        Exit::Refused
    } else {
        Exit::NoQuorum
    }
}

const TITLES: [&str; 12] = [
    "REPLICA", "NAME", "ADDRESS", "STATE", "DATA", "VERSION", "UP", "ENTRIES", "BLOCKED",
    "SESSIONS", "PEERS", "REFUSED",
];

fn as_text(
    replicas: &[ReplicaStatus],
    accusations: &[Accusation],
    quorum: usize,
    weak_quorum: usize,
) -> Vec<String> {
    let progress = |replica: &ReplicaStatus| progress(replica, replicas, quorum);
    let mut rows = vec![TITLES.map(String::from)];
    rows.extend(replicas.iter().map(|one| {
        let state = if is_faulty(one, accusations, weak_quorum) {
            "faulty"
        } else {
            state(one)
        };
        row(one, state, progress(one))
    }));
    let width = |column: usize| {
        rows.iter()
            .map(|row| row[column].chars().count())
            .max()
            .unwrap_or(0)
    };
    let widths: Vec<usize> = (0..TITLES.len()).map(width).collect();
    let cell = |(text, width): (&String, &usize)| format!("{text:width$}");
    let line = |row: &[String; 12]| {
        let cells: Vec<String> = row.iter().zip(&widths).map(cell).collect();
        cells.join("  ").trim_end().to_owned()
    };
    let mut lines: Vec<String> = rows.iter().map(line).collect();
    let reasons = replicas.iter().filter(|replica| replica.report.is_none());
    lines.extend(reasons.map(|replica| format!("{}: {}", replica.replica, replica.link)));
    lines.extend(replicas.iter().filter_map(warning));
    let catching_up = |one| progress::describe(one, progress(one)?);
    lines.extend(replicas.iter().filter_map(catching_up));
    lines.extend(
        accusations
            .iter()
            .map(|accusation| describe(accusation, replicas)),
    );
    lines
}

/// Returns the progress of a replica that answered.
fn progress(
    replica: &ReplicaStatus,
    replicas: &[ReplicaStatus],
    quorum: usize,
) -> Option<Progress> {
    let report = replica.report.as_ref()?;
    Some(Progress::of(report, replicas, quorum))
}

fn warning(replica: &ReplicaStatus) -> Option<String> {
    let warning = replica.report.as_ref()?.disk_warning.as_ref()?;
    let plain = |c: char| if c.is_control() { ' ' } else { c };
    let warning: String = warning.chars().map(plain).take(500).collect();
    Some(format!("{}: {warning}", replica.replica))
}

/// Describes the state of a replica in one or two words.
pub(crate) fn state(replica: &ReplicaStatus) -> &'static str {
    match (&replica.link, &replica.report) {
        (_, Some(report)) if report.disk_warning.is_some() => "full",
        (_, Some(_)) => "ok",
        (LinkState::Connected, None) => "silent",
        (LinkState::Connecting | LinkState::Unreachable(_), None) => "unreachable",
        (LinkState::RefusesUs(_), None) => "refuses you",
        (LinkState::NotTrusted(_), None) => "not trusted",
    }
}

fn row(replica: &ReplicaStatus, state: &str, progress: Option<Progress>) -> [String; 12] {
    let of = |value: fn(&StatusReport) -> String| {
        replica.report.as_ref().map_or_else(|| "-".into(), value)
    };
    [
        replica.replica.to_string(),
        replica.name.clone(),
        replica.address.clone(),
        state.into(),
        progress.map_or_else(|| "-".into(), Progress::shown),
        of(|report| {
            report
                .version
                .chars()
                .filter(|c| c.is_ascii_graphic())
                .take(16)
                .collect()
        }),
        of(|report| duration(report.uptime_us)),
        of(|report| report.entries.to_string()),
        of(|report| report.waiters.to_string()),
        of(|report| report.sessions.to_string()),
        of(|report| report.peers.len().to_string()),
        of(|report| report.refused.to_string()),
    ]
}

fn describe(accusation: &Accusation, replicas: &[ReplicaStatus]) -> String {
    let accused = replicas
        .iter()
        .find(|replica| replica.key == accusation.accused);
    let accused = match accused {
        Some(replica) => replica.replica.to_string(),
        None => format!("client {}", accusation.accused),
    };
    let name = |index: usize| {
        replicas
            .get(index)
            .map(|one| one.replica.to_string())
            .unwrap_or_default()
    };
    let by: Vec<String> = accusation
        .by
        .iter()
        .map(|(index, count)| format!("{} ({count})", name(*index)))
        .collect();
    let did = match accusation.is_equivocation {
        true => "contradicted itself in signed statements",
        false => "relayed forged messages",
    };
    format!("{accused} {did}: seen by {}", by.join(", "))
}

fn duration(us: u64) -> String {
    match us / 1_000_000 {
        s @ 0..60 => format!("{s}s"),
        s @ 60..3600 => format!("{}m{}s", s / 60, s % 60),
        s @ 3600..86_400 => format!("{}h{}m", s / 3600, s / 60 % 60),
        s => format!("{}d{}h", s / 86_400, s / 3600 % 24),
    }
}

fn as_json(replicas: &[ReplicaStatus], health: Exit, quorum: usize) -> Value {
    let json = |one| replica_as_json(one, progress(one, replicas, quorum));
    let replicas: Vec<Value> = replicas.iter().map(json).collect();
    let health = match health {
        Exit::Done => "ok",
        Exit::NotFound => "degraded",
        Exit::Refused => "refused",
        _ => "no quorum",
    };
    json!({ "health": health, "replicas": replicas })
}

fn replica_as_json(replica: &ReplicaStatus, progress: Option<Progress>) -> Value {
    let connected = replica.link == LinkState::Connected;
    json!({
        "replica": replica.replica.0,
        "name": replica.name,
        "address": replica.address,
        "key": hex(&replica.key.0),
        "connected": connected,
        "reason": (!connected).then(|| replica.link.to_string()),
        "data": progress.map(Progress::as_json),
        "report": replica.report.as_ref().map(report_as_json),
    })
}

fn report_as_json(report: &StatusReport) -> Value {
    let by_key = |counts: &[(PublicKey, u64)]| -> Value {
        counts
            .iter()
            .map(|(key, count)| (hex(&key.0), json!(count)))
            .collect()
    };
    let spaces = report
        .spaces
        .iter()
        .map(|(name, count)| (name.to_string(), json!(count)));
    let counters = report
        .counters
        .iter()
        .map(|(name, count)| (name.clone(), json!(count)));
    let peers: Vec<u16> = report.peers.iter().map(|peer| peer.0).collect();
    json!({
        "version": report.version,
        "uptime_us": report.uptime_us,
        "entries": report.entries,
        "spaces": spaces.collect::<Value>(),
        "kept_decisions": report.kept_decisions,
        "waiters": report.waiters,
        "sessions": report.sessions,
        "peers": peers,
        "refused": report.refused,
        "forged": by_key(&report.forged),
        "equivocations": by_key(&report.equivocations),
        "signatures_checked": report.signatures_checked,
        "counters": counters.collect::<Value>(),
        "disk_warning": report.disk_warning,
        "anti_entropy": progress::as_json(&report.anti_entropy),
    })
}

#[cfg(test)]
mod tests {
    use bts_client::{AntiEntropyProgress, ReplicaId};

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
            report,
            latency: None,
        }
    }

    fn report(forged: &[(u8, u64)]) -> Option<StatusReport> {
        Some(StatusReport {
            version: "0.1.0".into(),
            uptime_us: 61_000_000,
            entries: 12,
            forged: forged
                .iter()
                .map(|(key, n)| (PublicKey([*key; 32]), *n))
                .collect(),
            ..StatusReport::default()
        })
    }

    fn health_of(replicas: &[ReplicaStatus]) -> Exit {
        health(replicas, &accusations(replicas), 3, 2)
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
        assert!(text.contains("10.0.0.2:7400  faulty"), "{text}");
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
REPLICA  NAME       ADDRESS        STATE        DATA     VERSION  UP    ENTRIES  BLOCKED  SESSIONS  PEERS  REFUSED
s0       replica-0  10.0.0.0:7400  ok           cut off  0.1.0    1m1s  12       0        0         0      0
s1       replica-1  10.0.0.1:7400  unreachable  -        -        -     -        -        -         -      -
s1: unreachable: no answer
s1 relayed forged messages: seen by s0 (7)";
        assert_eq!(text, expected);
    }

    #[test]
    fn status_of_a_full_replica_is_degraded_and_says_why() {
        let mut replicas: Vec<_> = (0..4).map(|index| replica(index, report(&[]))).collect();
        let full = replicas[1].report.as_mut().expect("it has one");
        full.disk_warning = Some("disk full\nok".into());
        assert_eq!(health_of(&replicas), Exit::NotFound);
        let text = as_text(&replicas, &[], 3, 2).join("\n");
        assert!(text.contains("  full  "), "{text}");
        assert!(text.ends_with("\ns1: disk full ok"), "{text}");
        let json = as_json(&replicas, Exit::NotFound, 3);
        assert_eq!(
            json["replicas"][1]["report"]["disk_warning"],
            "disk full\nok"
        );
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
        let line = "s3: catching up with s1: compared 20 of its own 90 entries, fetched 64 missing ones, is fetching 7; 0 may have been taken meanwhile";
        assert!(text.ends_with(line), "{text}");
        let json = as_json(&replicas, Exit::Done, 3);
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
        let json = as_json(&replicas, Exit::NotFound, 3);
        assert_eq!(json["health"], "degraded");
        assert_eq!(json["replicas"][0]["report"]["forged"]["01".repeat(32)], 7);
        assert_eq!(json["replicas"][0]["report"]["entries"], 12);
        assert_eq!(json["replicas"][1]["report"], Value::Null);
        assert_eq!(json["replicas"][1]["reason"], "unreachable: no answer");
    }
}
