//! `bts cluster status`: the health of each replica, and the faults that replicas have observed.
//!
//! An accusation affects the exit code only if `f + 1` replicas agree, because faulty replicas may
//! lie in their status reports.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bts_client::{Client, LinkState, PublicKey, ReplicaStatus};
use bts_core::file::FileSummary;
use bts_core::limits::CLOCK_TOLERANCE_MS;
use bts_core::message::{Pause, PeerRefusal, Problem, Refuser, StatusReport};
use bts_link::hex;
use serde_json::{Value, json};

use crate::cluster::progress::{self, Progress};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::output::table::table;

pub(crate) async fn run(
    client: &Client,
    timeout: Duration,
    ignores_warnings: bool,
    output: &Output,
) -> Result<Exit, Failure> {
    let replicas = client.inspect(timeout).await?;
    let size = client.cluster().configuration().size();
    let (accusations, problems) = (accusations(&replicas), problems(client, &replicas));
    let readiness = readiness(&replicas, &accusations, size.quorum(), size.weak_quorum());
    let (exit, health) = match readiness {
        Exit::Done if problems.is_empty() => (Exit::Done, "ok"),
        Exit::Done => (Exit::found(ignores_warnings), "warning"),
        Exit::NotFound => (readiness, "degraded"),
        Exit::Refused => (readiness, "refused"),
        _ if client.pause().is_some() => (readiness, "paused"),
        _ => (readiness, "no quorum"),
    };
    if output.json {
        let json = |one| replica_as_json(one, progress(one, &replicas, size.quorum()));
        let status = json!({
            "health": health,
            "problems": problems,
            "pause": client.pause().map(pause_as_json),
            "last_pause": last_pause(client, &replicas).map(pause_as_json),
            "replicas": replicas.iter().map(json).collect::<Value>(),
        });
        output.line(&status.to_string())?;
    } else {
        output.lines(as_text(
            &replicas,
            &accusations,
            size.quorum(),
            size.weak_quorum(),
        ))?;
        output.lines(problems)?;
        if let Some(pause) = last_pause(client, &replicas) {
            output.line(&format!("the cluster last paused {pause}"))?;
        }
    }
    Ok(exit)
}

/// Returns a line for each problem that replicas report about themselves, and for each problem of
/// this client's host.
pub(crate) fn problems(client: &Client, replicas: &[ReplicaStatus]) -> Vec<String> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let is_wrong = |replica: &&ReplicaStatus| {
        // The report may have been held back until slower replicas responded.
        let slowest = replicas
            .iter()
            .filter_map(|replica| replica.latency)
            .max()
            .unwrap_or_default();
        let tolerance = Duration::from_millis(CLOCK_TOLERANCE_MS) + slowest;
        let report = replica
            .report
            .as_ref()
            .filter(|_| reports(replicas).count() == replicas.len());
        report
            .is_some_and(|report| Duration::from_millis(report.clock_ms).abs_diff(now) > tolerance)
    };
    let describe_pause = |pause| format!("the cluster has been pausing {pause}: clients wait");
    let mut lines: Vec<_> = client.pause().map(describe_pause).into_iter().collect();
    lines.extend(reported_problems(replicas));
    lines.extend(refused_links(replicas));
    lines.extend(broken_links(replicas));
    if replicas.iter().filter(is_wrong).count()
        >= client.cluster().configuration().size().weak_quorum()
    {
        lines.push("the clock of this host differs from those of the replicas: synchronize all clocks, for example by NTP".into());
    }
    lines.extend(client.config().expiry_warning());
    lines
}

/// Returns the `(f+1)`-th longest of the pauses that the replicas report as their last.
pub(crate) fn last_pause(client: &Client, replicas: &[ReplicaStatus]) -> Option<Pause> {
    let mut pauses: Vec<_> = reports(replicas)
        .filter_map(|(_, report)| report.last_pause)
        .collect();
    pauses.sort_by_key(|pause| Reverse(pause.duration_ms));
    let faults = client.cluster().configuration().size().faults();
    pauses.get(faults).copied()
}

fn pause_as_json(pause: Pause) -> Value {
    json!({ "cause": pause.cause.name(), "duration_ms": pause.duration_ms })
}

/// Returns a line for each link between replicas that one side refuses.
fn refused_links(replicas: &[ReplicaStatus]) -> Vec<String> {
    let mut lines = Vec::new();
    for (index, report) in reports(replicas) {
        for PeerRefusal { peer, by, reason } in &report.peer_refusals {
            let Some(peer) = replicas.iter().find(|other| other.replica == *peer) else {
                continue;
            };
            let verb = match by {
                Refuser::Reporter => "refuses",
                Refuser::Peer => "is refused by",
            };
            let reporter = &replicas[index].name;
            lines.push(format!(
                "{reporter} {verb} {}: {}",
                peer.name,
                plain(reason, 500)
            ));
        }
    }
    lines
}

/// Returns a line for each replica that cannot reach peers that this client reaches (a partial
/// partition). Each replica may still have a quorum, but the cluster cannot tolerate another fault.
fn broken_links(replicas: &[ReplicaStatus]) -> impl Iterator<Item = String> {
    reports(replicas).filter_map(|(index, report)| {
        let others = reports(replicas)
            .filter(|(other, _)| *other != index)
            .map(|(other, _)| &replicas[other]);
        let is_refused = |peer| {
            report
                .peer_refusals
                .iter()
                .any(|refusal| refusal.peer == peer)
        };
        let missing = others
            .filter(|other| !report.peers.contains(&other.replica) && !is_refused(other.replica));
        let missing: Vec<_> = missing.map(|other| other.name.as_str()).collect();
        let replica = &replicas[index].name;
        (!missing.is_empty()).then(|| {
            format!(
                "{replica} cannot reach {}: check the network between them, and do not stop any replica",
                missing.join(", ")
            )
        })
    })
}

/// Returns one line for each distinct problem, with the replicas that report it.
fn reported_problems(replicas: &[ReplicaStatus]) -> Vec<String> {
    let mut reporters = BTreeMap::<_, Vec<_>>::new();
    for (index, report) in reports(replicas) {
        for Problem {
            text, is_warning, ..
        } in &report.problems
        {
            let key = (*is_warning, plain(text, 500));
            reporters
                .entry(key)
                .or_default()
                .push(replicas[index].name.clone());
        }
    }
    let line = |((_, text), by): (_, Vec<String>)| format!("{}: {text}", by.join(", "));
    reporters.into_iter().map(line).collect()
}

/// Truncates and escapes a replica's text.
fn plain(text: &str, length: usize) -> String {
    bts_link::escape::escape(&text.chars().take(length).collect::<String>())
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

/// Returns whether `f + 1` replicas accuse this replica of the same kind of fault. At least one of
/// them is then correct.
fn is_faulty(replica: &ReplicaStatus, accusations: &[Accusation], weak_quorum: usize) -> bool {
    let proves = |accusation: &Accusation| {
        accusation.accused == replica.key && accusation.by.len() >= weak_quorum
    };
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

/// Returns `Done` if all replicas are ready and connected, and none is proved faulty.
fn readiness(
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
        let is_unready = |(_, report): (usize, &StatusReport)| {
            report.problems.iter().any(|problem| !problem.is_warning)
        };
        let is_well = answered == replicas.len()
            && broken_links(replicas).next().is_none()
            && refused_links(replicas).is_empty()
            && !replicas
                .iter()
                .any(|replica| is_faulty(replica, accusations, weak_quorum))
            && !reports(replicas).any(is_unready);
        return if is_well { Exit::Done } else { Exit::NotFound };
    }
    if answered + refusing >= quorum {
        Exit::Refused
    } else {
        Exit::NoQuorum
    }
}

const TITLES: [&str; 12] = [
    "REPLICA", "ADDRESS", "VIA", "STATE", "DATA", "VERSION", "UP", "ENTRIES", "BLOCKED",
    "SESSIONS", "PEERS", "REFUSED",
];

fn as_text(
    replicas: &[ReplicaStatus],
    accusations: &[Accusation],
    quorum: usize,
    weak_quorum: usize,
) -> Vec<String> {
    let progress = |replica: &ReplicaStatus| progress(replica, replicas, quorum);
    let rows = replicas.iter().map(|one| {
        if is_faulty(one, accusations, weak_quorum) {
            row(one, "faulty", progress(one))
        } else {
            row(one, &state(one), progress(one))
        }
    });
    let mut lines = table(&TITLES, rows);
    let reasons = replicas.iter().filter(|replica| replica.report.is_none());
    lines.extend(reasons.map(|replica| format!("{}: {}", replica.name, replica.link)));
    let tunneled = |one| tunneled_links(one, replicas);
    lines.extend(replicas.iter().filter_map(tunneled));
    let catching_up = |one| progress::describe(one, progress(one)?, replicas);
    lines.extend(replicas.iter().filter_map(catching_up));
    lines.extend(files(replicas));
    lines.extend(
        accusations
            .iter()
            .map(|accusation| describe(accusation, replicas)),
    );
    lines
}

/// Returns one line for each group of replicas with equal counts of held and missing files. Skips
/// replicas that know of no files.
fn files(replicas: &[ReplicaStatus]) -> Vec<String> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (index, report) in reports(replicas) {
        if report.files != FileSummary::default() {
            let group = groups.entry(progress::describe_files(report.files));
            group.or_default().push(replicas[index].name.clone());
        }
    }
    let line = |(text, group): (_, Vec<String>)| format!("{}: {text}", group.join(", "));
    let mut lines: Vec<_> = groups.into_iter().map(line).collect();
    lines.sort();
    lines
}

/// Returns a line if a replica reaches some peers only through TCP.
fn tunneled_links(replica: &ReplicaStatus, all: &[ReplicaStatus]) -> Option<String> {
    let tunneled = &replica.report.as_ref()?.tcp_peers;
    let peers = all.iter().filter(|peer| tunneled.contains(&peer.replica));
    let peers: Vec<_> = peers.map(|peer| peer.name.as_str()).collect();
    (!peers.is_empty()).then(|| format!("{} reaches {} by TCP", replica.name, peers.join(", ")))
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

/// Describes the state of a replica in one or two words.
pub(crate) fn state(replica: &ReplicaStatus) -> String {
    let state = match (&replica.link, &replica.report) {
        (_, Some(report)) => match report.problems.iter().find(|problem| !problem.is_warning) {
            Some(problem) => return plain(&problem.name, 16).replace('_', " "),
            None if report.problems.is_empty() => "ok",
            None => "warning",
        },
        (LinkState::Connected, None) => "silent",
        (LinkState::Paused(_), None) => "paused",
        (LinkState::RefusesUs(_), None) => "refuses you",
        (LinkState::NotTrusted(_), None) => "not trusted",
        (_, None) => "unreachable",
    };
    state.into()
}

fn row(replica: &ReplicaStatus, state: &str, progress: Option<Progress>) -> [String; 12] {
    let of = |value: fn(&StatusReport) -> String| {
        replica.report.as_ref().map_or_else(|| "-".into(), value)
    };
    [
        replica.name.clone(),
        replica.address.clone(),
        replica.route.map_or("-".into(), |route| route.to_string()),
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
        Some(replica) => replica.name.clone(),
        None => format!("client {}", accusation.accused),
    };
    let name = |index: usize| {
        replicas
            .get(index)
            .map(|one| one.name.clone())
            .unwrap_or_default()
    };
    let by: Vec<String> = accusation
        .by
        .iter()
        .map(|(index, count)| format!("{} ({count})", name(*index)))
        .collect();
    let did = if accusation.is_equivocation {
        "contradicted itself in signed statements"
    } else {
        "relayed forged messages"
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

fn replica_as_json(replica: &ReplicaStatus, progress: Option<Progress>) -> Value {
    let connected = replica.link == LinkState::Connected;
    json!({
        "replica": replica.replica.0,
        "name": replica.name,
        "address": replica.address,
        "key": hex(&replica.key.0),
        "connected": connected,
        "via": replica.route.map(|route| route.to_string()),
        "reason": (!connected).then(|| replica.link.to_string()),
        "data": progress.map(Progress::as_json),
        "report": replica.report.as_ref().map(report_as_json),
    })
}

fn report_as_json(report: &StatusReport) -> Value {
    let by_key = |counts: &[(PublicKey, u64)]| -> Value {
        counts
            .iter()
            .map(|(key, count)| (key.to_string(), json!(count)))
            .collect()
    };
    let problem = |problem: &Problem| json!({ "name": problem.name, "text": problem.text, "warning": problem.is_warning });
    let counters = report
        .counters
        .iter()
        .map(|(name, count)| (name.clone(), json!(count)));
    let peers: Vec<u16> = report.peers.iter().map(|peer| peer.0).collect();
    json!({
        "version": report.version,
        "uptime_us": report.uptime_us,
        "entries": report.entries,
        "files": progress::files_as_json(report.files),
        "kept_decisions": report.kept_decisions,
        "waiters": report.waiters,
        "sessions": report.sessions,
        "peers": peers,
        "tcp_peers": report.tcp_peers.iter().map(|peer| peer.0).collect::<Value>(),
        "refused": report.refused,
        "forged": by_key(&report.forged),
        "equivocations": by_key(&report.equivocations),
        "signatures_checked": report.signatures_checked,
        "counters": counters.collect::<Value>(),
        "problems": report.problems.iter().map(problem).collect::<Value>(),
        "anti_entropy": progress::as_json(&report.anti_entropy),
    })
}

#[cfg(test)]
mod tests;
