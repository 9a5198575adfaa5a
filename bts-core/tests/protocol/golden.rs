//! Tests the wire format byte by byte. `golden.txt` contains one message and one stored record of
//! every kind, signed with publicly known keys. Released lines never change
//! (docs/compatibility.md).

use std::collections::BTreeSet;
use std::convert::identity;
use std::fmt::Write as _;

use bts_core::codec::{self, DecodeError};
use bts_core::consensus::choose::order;
use bts_core::hash::Digest;
use bts_core::message::ClientBody;
use bts_core::template::Pattern;
use bts_test_signing::policy_of;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::samples::{Named, Samples};

const GOLDEN: &str = include_str!("golden.txt");

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    let digit = |at: usize| u8::from_str_radix(&text[at..at + 2], 16).expect("hex digits");
    (0..text.len()).step_by(2).map(digit).collect()
}

/// Returns the bytes of the line with this name.
fn golden(name: &str) -> Option<Vec<u8>> {
    let line = GOLDEN
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.map(unhex)
}

/// Fails if lines are missing or have other bytes, and prints them as they should be.
fn compare<'a>(lines: impl IntoIterator<Item = (&'a str, Vec<u8>)>) {
    let mut differences = String::new();
    for (name, bytes) in lines {
        if golden(name).as_ref() != Some(&bytes) {
            writeln!(differences, "{name} {}", hex(&bytes)).expect("a string can grow");
        }
    }
    assert!(
        differences.is_empty(),
        "golden.txt should say\n{differences}"
    );
}

/// Compares messages with their lines, and returns their names.
fn round_trip<T>(messages: &[Named<T>]) -> Vec<&'static str>
where
    T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug,
{
    compare(
        messages
            .iter()
            .map(|(name, message)| (*name, codec::encode(message))),
    );
    for (name, message) in messages {
        let bytes = golden(name).expect("compared before");
        assert_eq!(
            codec::decode_peer::<T>(&bytes).as_ref(),
            Ok(message),
            "{name}"
        );
    }
    messages.iter().map(|(name, _)| *name).collect()
}

/// Every sample has its line, and every line belongs to a message that is checked.
#[test]
fn wire_messages_golden_vectors() {
    let samples = Samples::new();
    let names = [
        round_trip(&samples.hellos()),
        round_trip(&samples.hello_replies()),
        round_trip(&samples.requests()),
        round_trip(&samples.replies()),
        round_trip(&samples.peer_messages()),
        round_trip(&samples.change_requests()),
        round_trip(&samples.change_replies()),
        round_trip(&samples.file_requests()),
        round_trip(&samples.file_replies()),
        round_trip(&samples.records()),
        round_trip(&[("certificate.inherited", samples.inherited())]),
        round_trip(&[("pattern.prefix", Pattern::Prefix("a/".into()))]),
    ]
    .concat();
    for line in GOLDEN
        .lines()
        .filter(|line| !line.starts_with('#') && !line.is_empty())
    {
        let name = line.split(' ').next().expect("a line has a first word");
        let is_hash = ["payload.", "leaf.", "hash."]
            .iter()
            .any(|kind| name.starts_with(kind));
        assert!(is_hash || names.contains(&name), "{name}");
    }
}

/// Checks the bytes that are signed, and the hashes that all implementations must compute alike.
#[test]
fn wire_hashes_golden_vectors() {
    let samples = Samples::new();
    let digest = |digest: Digest| digest.0.to_vec();
    let (entry, take) = (&samples.entry, &samples.take);
    let cluster = &samples.cluster;
    let order = order(&entry.id, &take.client, take.hash());
    let policy = cluster.configuration.policy().hash();
    let configuration = cluster.configuration.signing_context().configuration;
    let (key_take, expiry) = (samples.key_take(), samples.expiry_take());
    let (patched, patch) = crate::patches::sample(cluster);
    compare([
        ("payload.entry", entry.signed().payload.clone()),
        ("payload.take", take.signed().payload.clone()),
        ("payload.promise", samples.promise().payload),
        ("payload.first", samples.first_vote().payload),
        ("leaf.entry", digest(entry.leaf())),
        ("leaf.take", digest(take.leaf())),
        ("payload.take-key", key_take.signed().payload.clone()),
        ("payload.take-expiry", expiry.signed().payload.clone()),
        ("leaf.take-expiry", digest(expiry.leaf())),
        ("payload.entry-patch", patched.signed().payload.clone()),
        ("payload.take-patch", patch.signed().payload.clone()),
        ("hash.configuration", digest(configuration)),
        ("hash.policy", digest(policy)),
        ("hash.policy-listed", digest(policy_of(take.client).hash())),
        (
            "hash.take-order",
            [order.0.to_be_bytes().as_slice(), &order.1.0].concat(),
        ),
    ]);
}

/// Every variant of the enums has a line: the tags in use are 0, 1, 2 and so on, and the next one
/// is unknown.
#[test]
fn wire_golden_vectors_cover_every_tag() {
    let samples = Samples::new();
    assert_all_tags(samples.requests(), |request| request.body);
    assert_all_tags(samples.replies(), |reply| reply.body);
    assert_all_tags(samples.peer_messages(), identity);
    assert_all_tags(samples.file_requests(), identity);
    assert_all_tags(samples.file_replies(), identity);
    assert_all_tags(samples.hellos(), |hello| hello.role);
    assert_all_tags(samples.hello_replies(), identity);
    assert_all_tags(samples.change_requests(), identity);
    assert_all_tags(samples.change_replies(), identity);
    assert_all_tags(samples.records(), identity);
}

#[test]
fn wire_request_names_are_all_listed() {
    let requests = Samples::new().requests().into_iter();
    let names: BTreeSet<_> = requests.map(|(_, request)| request.body.name()).collect();
    assert_eq!(names, ClientBody::NAMES.iter().copied().collect());
}

/// Older replicas close the connection at an unknown request.
#[test]
fn wire_requests_are_downgraded_for_older_replicas() {
    for (name, request) in Samples::new().requests() {
        let names = [25, 26, 27].map(|version| {
            let sent = request.downgraded_to(version);
            sent.map(|sent| sent.body.name())
        });
        let expected = match name {
            "request.list-ids" => [Some("list"), None, None],
            "request.list-summaries" => [Some("list"), Some("list"), None],
            _ => [None; 3],
        };
        assert_eq!(names, expected, "{name}");
    }
}

/// Asserts that the samples contain every variant of the enum that `part` returns.
fn assert_all_tags<S, T: Serialize + DeserializeOwned>(samples: Vec<Named<S>>, part: fn(S) -> T) {
    let samples = samples.into_iter().map(|(_, sample)| part(sample));
    let tags: BTreeSet<u8> = samples.map(|sample| codec::encode(&sample)[0]).collect();
    let next = tags.len() as u8;
    assert_eq!(tags, (0..next).collect());
    let Err(DecodeError::Malformed(error)) = codec::decode_client::<T>(&[next]) else {
        panic!(
            "{}: {next} is a tag without a vector",
            std::any::type_name::<T>()
        );
    };
    assert!(error.contains("variant index"), "tag {next}: {error}");
}

#[test]
fn wire_document_shows_a_real_message() {
    let document = include_str!("../../../docs/wire.md");
    let example = golden("request.cancel").expect("the worked example");
    let spaced: Vec<_> = example.iter().map(|byte| format!("{byte:02x}")).collect();
    assert!(document.contains(&format!("`{}`", spaced.join(" "))));
}
