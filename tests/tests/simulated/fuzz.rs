//! Runs the fuzz targets without a fuzzer, with the stored corpus and with random messages. Also
//! checks how much memory decoding needs.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bts_core::codec::{self, DecodeError};
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::{EntryPayload, TakeRequest};
use bts_core::file::{FileReply, FileRequest};
use bts_core::ids::{ReplicaId, Session, SpaceName};
use bts_core::message::{
    ClientRequest, Hello, HelloReply, PeerMessage, Reply, ReplyBody, StatusReport,
};
use bts_core::reconfiguration::{self, Snapshot, write_snapshot};
use bts_core::replica::Record;
use bts_core::tombstones::CreatorSession;
use bts_core::tuple::{Field, Tuple};
use bts_core::verified::Verifier;
use bts_test_signing::archives::MemoryFiles;
use bts_tests::fuzz::faulty::message_from;
use bts_tests::fuzz::seeds::encode;
use bts_tests::fuzz::{TARGETS, Target};
use bts_tests::sim::setup::{Setup, public};
use proptest::collection::vec;
use proptest::prelude::*;

const CORPORA_BYTES_MAX: usize = 300_000;
/// Memory that decoding may use besides the decoded value. A list that claims to be long gets a
/// capacity of 1 MB at once, and three lists can be nested.
const ALLOCATED_AT_ONCE_MAX: u64 = 3 << 20;
/// Maximum ratio between the memory and the encoded bytes of a value. A counter without a name
/// takes 2 encoded bytes and 32 bytes of memory, and a growing list has up to half as much in
/// reserve.
const GROWTH_MAX: u64 = 48;

#[test]
fn fuzz_corpora_replay() {
    let mut bytes = 0;
    for target in TARGETS {
        let corpus = corpus(target);
        assert!(!corpus.is_empty(), "{} has no corpus", target.name);
        for (path, content) in corpus {
            bytes += content.len();
            println!("{}", path.display());
            (target.run)(&content);
        }
    }
    assert!(
        bytes <= CORPORA_BYTES_MAX,
        "{bytes} bytes: minimise the corpora"
    );
}

/// Each target needs a binary, or nobody fuzzes it.
#[test]
fn fuzz_targets_have_binaries() {
    let manifest = fs::read_to_string(directory().join("Cargo.toml")).expect("it exists");
    let manifest: toml::Table = manifest.parse().expect("it is TOML");
    let binaries = manifest["bin"].as_array().expect("a list");
    let named: Vec<_> = binaries.iter().map(|bin| bin["name"].as_str()).collect();
    let targets: Vec<_> = TARGETS.iter().map(|target| Some(target.name)).collect();
    assert_eq!(named, targets);
    for target in TARGETS {
        let path = directory().join(format!("fuzz_targets/{}.rs", target.name));
        let text = fs::read_to_string(&path).expect("the binary of the target");
        let called = format!("::{}(bytes));", target.name);
        assert!(text.contains(&called), "{} calls {called}", path.display());
    }
}

#[test]
fn fuzz_prefixes_of_recorded_messages_are_refused() {
    let mut met = 0;
    for target in TARGETS {
        for (path, bytes) in corpus(target) {
            let Some(decodes) = decoder(target.name, &bytes) else {
                continue;
            };
            met += 1;
            for end in 0..bytes.len() {
                assert!(!decodes(&bytes[..end]), "{}: {end} bytes", path.display());
            }
        }
    }
    assert!(met >= 50, "only {met} messages decode");
}

/// A message may claim a list or text of any length. The decoder needs little memory if the bytes
/// are missing.
#[test]
fn fuzz_claims_of_length_take_no_memory() {
    let claims: [&[u8]; 3] = [
        &[253, 255, 255, 255, 255, 255, 255, 255, 255],
        &[252, 255, 255, 255, 255],
        &[251, 255, 255],
    ];
    for target in TARGETS {
        for (_, bytes) in corpus(target) {
            for place in 0..bytes.len().min(400) {
                for claim in claims {
                    let malicious = [&bytes[..place], claim, &bytes[place + 1..]].concat();
                    assert_little_memory(target.name, &malicious);
                }
            }
        }
    }
}

/// Decodes the values that need most memory for their bytes.
#[test]
fn fuzz_long_messages_take_bounded_memory() {
    let report = |count| {
        let report = StatusReport {
            counters: vec![(String::new(), 0); count],
            ..StatusReport::default()
        };
        ReplyBody::Report(Box::new(report))
    };
    let request = Default::default();
    for count in [1_000, 30_000, 700_000] {
        let reply = Reply {
            request,
            body: report(count),
        };
        assert_little_memory("reply", &codec::encode(&reply));
        let flags = Tuple(vec![Field::Bool(true); count]);
        let payload = codec::encode(&flags);
        assert_little_memory("payload", &[&[5], payload.as_slice()].concat());
    }
}

/// A faulty replica sends a snapshot of many records that need no signature. If the time to verify
/// it were quadratic, this test would exceed its time limit.
#[test]
fn fuzz_time_to_verify_a_snapshot_is_linear() {
    const MANY: u16 = 30_000;
    let setup = Setup::fault_free(4, 1);
    let configuration = setup.configuration();
    let session = CreatorSession {
        space: SpaceName::new("s").expect("a valid name"),
        creator: public(&setup.client_key(0)),
        session: Session(1),
    };
    let tombstones = (2..u64::from(MANY)).map(|last| {
        let ranges = vec![(2, last)];
        Record::Collected(session.clone(), ranges)
    });
    let files = MemoryFiles::default();
    let named = [(ReplicaId(3), write_snapshot(tombstones, &files))];
    let began = Instant::now();
    let snapshot = Snapshot::read_all(&Verifier::new(configuration), &named, &files);
    assert!(snapshot.is_ok());
    assert!(began.elapsed() < Duration::from_secs(120));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn fuzz_any_bytes(bytes in vec(any::<u8>(), 0..600)) {
        for target in TARGETS {
            (target.run)(&bytes);
            assert_little_memory(target.name, &bytes);
        }
    }

    #[test]
    fn fuzz_recorded_bytes_altered(
        which in any::<prop::sample::Index>(),
        changes in vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
        cut in any::<prop::sample::Index>(),
    ) {
        for target in TARGETS {
            let corpus = corpus(target);
            let mut bytes = which.get(&corpus).1.clone();
            for (place, byte) in &changes {
                if !bytes.is_empty() {
                    let place = place.index(bytes.len());
                    bytes[place] = *byte;
                }
            }
            (target.run)(&bytes);
            (target.run)(&bytes[..cut.index(bytes.len() + 1)]);
            assert_little_memory(target.name, &bytes);
        }
    }

    #[test]
    fn fuzz_messages_round_trip(bytes in vec(any::<u8>(), 0..400)) {
        let message = message_from(&bytes);
        prop_assert_eq!(message.over_the_wire(), Ok(message.clone()));
        let (name, encoded) = encode(&message);
        let decodes = decoder(name, &encoded).expect("it just did");
        for end in 0..encoded.len() {
            prop_assert!(!decodes(&encoded[..end]));
        }
        let longer = [encoded.as_slice(), &[0]].concat();
        prop_assert!(!decodes(&longer), "trailing bytes are an error");
    }
}

/// Returns a decoder of the target that accepts these bytes as one value.
fn decoder(target: &str, bytes: &[u8]) -> Option<fn(&[u8]) -> bool> {
    decoders(target)
        .iter()
        .copied()
        .find(|decodes| decodes(bytes))
}

/// Returns the decoders of a target that receives messages.
fn decoders(target: &str) -> &'static [fn(&[u8]) -> bool] {
    fn is<T>(decoded: Result<T, DecodeError>) -> bool {
        decoded.is_ok()
    }
    match target {
        "request" => &[|bytes| is(codec::decode_client::<ClientRequest>(bytes))],
        "reply" => &[|bytes| is(codec::decode_client::<Reply>(bytes))],
        "peer" => &[|bytes| is(codec::decode_peer::<PeerMessage>(bytes))],
        "hello" => &[
            |bytes| is(codec::decode_client::<Hello>(bytes)),
            |bytes| is(codec::decode_client::<HelloReply>(bytes)),
        ],
        "file_message" => &[
            |bytes| is(codec::decode_client::<FileRequest>(bytes)),
            |bytes| is(codec::decode_client::<FileReply>(bytes)),
        ],
        "reconfigurer" => &[
            |bytes| {
                is(codec::decode_client::<reconfiguration::ChangeRequest>(
                    bytes,
                ))
            },
            |bytes| is(codec::decode_peer::<reconfiguration::ChangeReply>(bytes)),
        ],
        _ => &[],
    }
}

/// Decodes the bytes with the decoders of a target, and asserts that this needs little memory.
fn assert_little_memory(target: &str, bytes: &[u8]) {
    let inner = bytes.get(1..).unwrap_or_default();
    let used = allocation_counter::measure(|| match target {
        "snapshot" => drop(codec::decode_peer::<Record>(bytes)),
        "payload" => {
            drop(codec::decode_payload::<EntryPayload>(inner));
            drop(codec::decode_payload::<TakeRequest>(inner));
            drop(codec::decode_payload::<PromisePayload>(inner));
            drop(codec::decode_payload::<Tuple>(inner));
        }
        _ => decoders(target)
            .iter()
            .for_each(|decodes| _ = decodes(bytes)),
    });
    let limit = ALLOCATED_AT_ONCE_MAX + GROWTH_MAX * bytes.len() as u64;
    assert!(
        used.bytes_max <= limit,
        "{target}: {} bytes take {} at once, {limit} are allowed",
        bytes.len(),
        used.bytes_max
    );
}

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz")
}

fn corpus(target: &Target) -> Vec<(PathBuf, Vec<u8>)> {
    let directory = directory().join("corpus").join(target.name);
    let entries = fs::read_dir(&directory);
    let entries = entries.unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    let mut files: Vec<_> = entries
        .map(|entry| entry.expect("the directory is readable").path())
        .map(|path| (path.clone(), fs::read(&path).expect("a file of the corpus")))
        .collect();
    files.sort();
    files
}
