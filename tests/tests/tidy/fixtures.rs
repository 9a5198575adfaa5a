//! Checks that fixtures are only ever added (docs/compatibility.md). Each line of the ledger has
//! the path of a fixture, a length, and the hash of that many bytes at the start of the file.

use std::fs;
use std::process::Command;

use bts_core::hash::FileId;

use crate::{demand_none, tree};

const LEDGER: &str = "tests/frozen/ledger.txt";
/// The files that may grow at their end. All other fixtures are archives in `tests/frozen`.
const VECTORS: [&str; 3] = [
    "bts-core/tests/protocol/golden.txt",
    "bts-client/src/golden.txt",
    "tests/frozen/interfaces.txt",
];

#[test]
fn fixtures_match_the_ledger() {
    let directory = fs::read_dir(tree::root().join("tests/frozen")).expect("it exists");
    let names = directory.flatten().map(|entry| entry.file_name());
    let paths = names.map(|name| format!("tests/frozen/{}", name.display()));
    let archives = paths.filter(|path| path.ends_with(".tar.gz"));
    let paths: Vec<_> = archives.chain(VECTORS.map(String::from)).collect();
    let read = |path: &str| fs::read(tree::root().join(path)).unwrap_or_default();
    let findings = compare(&tree::read(LEDGER).text, &paths, read);
    demand_none("fixtures are only ever added", &findings);
}

/// Without this check, one commit could change a fixture together with its line.
#[test]
fn fixtures_ledger_never_loses_a_line() {
    let mut findings = Vec::new();
    for arguments in [["log", "--format="], ["diff", "HEAD"]] {
        let mut git = Command::new("git");
        git.args(arguments).args(["--patch", "--", LEDGER]);
        // A copy of the sources may have no history.
        let patch = git.current_dir(tree::root()).output();
        let patch = patch.map(|output| output.stdout).unwrap_or_default();
        let patch = String::from_utf8_lossy(&patch);
        let removed = patch.lines().filter_map(|line| line.strip_prefix('-'));
        let ledger = tree::read(LEDGER).text;
        let lost = removed.filter(|line| !line.starts_with("--") && !ledger.contains(line));
        findings.extend(lost.map(String::from));
    }
    demand_none("restore these lines of the ledger", &findings);
}

#[test]
fn fixtures_check_detects_violations() {
    let findings = |path: &str, now: &str, added: &str| {
        let ledger = [line_of(path, b"old"), added.into()].join("\n");
        compare(ledger.trim(), &[path.into()], |_| now.into()).len()
    };
    let (vectors, archive) = (VECTORS[0], "a.tar.gz");
    assert_eq!(findings(vectors, "old", ""), 0);
    assert_eq!(findings(vectors, "older", &line_of(vectors, b"older")), 0);
    assert_eq!(findings(vectors, "older", ""), 1);
    assert_eq!(findings(vectors, "new", &line_of(vectors, b"new")), 1);
    assert_eq!(findings(archive, "older", &line_of(archive, b"older")), 1);
    assert_eq!(findings(archive, "", ""), 2);
}

fn compare(ledger: &str, paths: &[String], read: impl Fn(&str) -> Vec<u8>) -> Vec<String> {
    let mut findings = Vec::new();
    for line in ledger.lines() {
        let mut words = line.split(' ');
        let path = words.next().unwrap_or_default();
        let mut bytes = read(path);
        if VECTORS.contains(&path) {
            bytes.truncate(words.next().and_then(|it| it.parse().ok()).unwrap_or(0));
        }
        if line_of(path, &bytes) != line {
            findings.push(format!("{path} has changed or is missing: restore it"));
        }
    }
    for path in paths {
        let wanted = line_of(path, &read(path));
        if !ledger.lines().any(|line| line == wanted) {
            findings.push(format!("append this line to {LEDGER}: {wanted}"));
        }
    }
    findings
}

fn line_of(path: &str, bytes: &[u8]) -> String {
    let FileId { hash, length } = FileId::of(bytes);
    format!("{path} {length} {}", bts_link::hex(&hash.0))
}
