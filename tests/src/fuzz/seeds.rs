//! The initial corpus for fuzzing: every kind of message that simulated clusters send, the signed
//! parts of messages, and the files of a real deployment. `cargo run -p bts-tests -- fuzz-seeds`
//! writes it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bts_core::codec;
use bts_core::configuration::ConfigurationId;
use bts_core::hash::Digest;
use bts_core::ids::{ClusterId, Incarnation, Lsn, ReplicaId, Session};
use bts_core::message::{Hello, HelloReply, HelloRole, Reply, ReplyBody};
use bts_core::replica::Record;
use bts_test_signing::reported_wal;
use quinn::rustls::pki_types::CertificateDer;
use quinn::rustls::pki_types::pem::PemObject;

use super::faulty::message_from;
use super::{files, reconfigurer, replicator};
use crate::kit::node::Message;
use crate::kit::parts::{self, Part};
use crate::kit::rng::Rng;
use crate::sim::cluster::{Cluster, take, template, tuple};
use crate::sim::protocol::run::Run;

const RUNS: u64 = 60;
/// Maximum number of messages of each kind.
const OF_A_KIND: usize = 2;
/// Maximum length of a message that becomes a seed.
const BYTES_MAX: usize = 3000;

/// Seeds with their target and name.
pub type Seeds = Vec<(&'static str, String, Vec<u8>)>;

pub fn all() -> Seeds {
    let messages = simulated_messages();
    let mut seeds = Vec::new();
    for (name, message) in &messages {
        let (target, bytes) = encode(message);
        seeds.push((target, name.clone(), bytes));
    }
    seeds.extend(hellos());
    let of_change = reconfigurer::messages().into_iter();
    seeds.extend(of_change.map(|(kind, bytes)| ("reconfigurer", kind.to_owned(), bytes)));
    let about_files = replicator::messages().into_iter();
    seeds.extend(about_files.map(|(kind, bytes)| ("file_message", kind.to_owned(), bytes)));
    seeds.extend(frames());
    seeds.extend(signed());
    seeds.extend(texts());
    seeds.extend(deployment());
    seeds.extend(scripts());
    seeds
}

/// Returns some messages of each kind, preferably those of about 750 bytes.
fn simulated_messages() -> Vec<(String, Message)> {
    let kept: Arc<Mutex<BTreeMap<&str, Vec<Message>>>> = Arc::default();
    for seed in 1..=RUNS {
        let mut run = Run::new(seed);
        let kept = Arc::clone(&kept);
        run.world.lose(move |envelope| {
            let mut kept = kept.lock().expect("not poisoned");
            let of_kind = kept.entry(envelope.message.kind()).or_default();
            of_kind.push(envelope.message.clone());
            of_kind.sort_by_key(|message| length(message).abs_diff(BYTES_MAX / 4));
            of_kind.dedup_by_key(|message| length(message));
            of_kind.truncate(OF_A_KIND);
            false
        });
        run.finish();
    }
    let mut kept = kept.lock().expect("not poisoned");
    for message in invented() {
        kept.entry(message.kind()).or_insert_with(|| vec![message]);
    }
    let named = kept.iter().flat_map(|(kind, messages)| {
        let name = |number| format!("{}-{number}", kind.replace('_', "-"));
        (0..OF_A_KIND).map(name).zip(messages.iter().cloned())
    });
    named
        .filter(|(_, message)| length(message) <= BYTES_MAX)
        .collect()
}

/// Returns random messages of malicious processes. They provide the kinds that the simulated runs
/// lack.
fn invented() -> impl Iterator<Item = Message> {
    let mut rng = Rng::new(7);
    (0..400).map(move |_| message_from(&[rng.bytes(), rng.bytes()].concat()))
}

/// Returns the name of the target that decodes a message, and the encoded message.
pub fn encode(message: &Message) -> (&'static str, Vec<u8>) {
    match message {
        Message::Request(request) => ("request", codec::encode(request)),
        Message::Reply(reply) => ("reply", codec::encode(reply)),
        Message::Peer(message) => ("peer", codec::encode(message)),
    }
}

fn length(message: &Message) -> usize {
    encode(message).1.len()
}

/// Returns all messages of a short run with the keys that the target `verify` uses. Clients write,
/// read, swap and take tuples. One of them crashes before it knows that it won, so the replicas
/// have to decide its take request.
fn short_run() -> Vec<Message> {
    let mut cluster = Cluster::new(4, 1, &[]);
    let heard = cluster.record(|envelope| Some(envelope.message.clone()));
    let [one, two] = cluster.clients();
    cluster.out(one, tuple("task 1"));
    cluster.swapp(two, template("task *"), tuple("done 1"));
    cluster.rdp(one, template("done *"));
    cluster.out(one, tuple("log 1"));
    cluster.world.crash_replica(ReplicaId(3));
    cluster.inp(one, template("log uint"));
    cluster.start(two, take(template("done uint"), false));
    cluster.run_until("a take request", |world| {
        world.observer.takes().count() == 3
    });
    cluster.run_ms(2);
    cluster.crash_client(two);
    cluster.run_ms(2_000);
    let heard = heard.lock().expect("not poisoned");
    heard.clone()
}

/// Returns signed parts of messages, as payloads and with their signatures: the two longest of each
/// kind.
fn signed() -> Seeds {
    let promises = invented().filter(|message| message.kind() == "promise");
    let mut claims: BTreeMap<(&str, u8), Vec<Vec<u8>>> = BTreeMap::new();
    let mut claim = |target, kind, bytes| claims.entry((target, kind)).or_default().push(bytes);
    for message in &short_run().into_iter().chain(promises).collect::<Vec<_>>() {
        parts::visit(message, &mut |part| match part {
            Part::Entry(signed) => {
                claim("payload", 0, signed.payload.clone());
                claim(
                    "payload",
                    4,
                    codec::encode(&Record::Entry(signed.clone(), None)),
                );
                claim("verify", 0, codec::encode(signed));
            }
            Part::Take(signed) => {
                claim("payload", 1, signed.payload.clone());
                claim("verify", 1, codec::encode(signed));
            }
            Part::Promise(signed) => {
                claim("payload", 3, signed.payload.clone());
                claim("verify", 2, codec::encode(signed));
            }
            Part::Votes(batch) => {
                let votes = batch.votes.iter();
                votes.for_each(|(_, payload)| claim("payload", 2, payload.to_vec()));
                claim("verify", 3, codec::encode(batch));
            }
            Part::Decision(decision) => {
                claim(
                    "payload",
                    4,
                    codec::encode(&Record::Decided(decision.clone())),
                );
                claim("verify", 4, codec::encode(&decision.certificate));
                claim("verify", 5, codec::encode(decision));
            }
        });
        if let Message::Reply(Reply {
            body: ReplyBody::Found { candidates, .. },
            ..
        }) = message
        {
            for candidate in candidates {
                let full = candidate.full.as_ref();
                let content = full.map(|full| codec::encode(&(&candidate.id, full)));
                content
                    .into_iter()
                    .for_each(|content| claim("verify", 6, content));
            }
        }
    }
    claim("payload", 5, codec::encode(&tuple("task 17 x")));
    claim("payload", 6, codec::encode(&template("task uint *")));
    let mut seeds = Seeds::new();
    for ((target, kind), mut found) in claims {
        found.sort_by_key(Vec::len);
        found.dedup();
        for (number, bytes) in (0..OF_A_KIND).zip(found.iter().rev()) {
            let head: &[u8] = if target == "verify" {
                &[kind, 1, 0]
            } else {
                &[kind]
            };
            seeds.push((target, format!("{kind}-{number}"), [head, bytes].concat()));
        }
    }
    seeds
}

fn hellos() -> Seeds {
    let client = HelloRole::Client {
        session: Session(1_700_000_000_000_000),
    };
    let replica = HelloRole::Replica {
        replica: ReplicaId(3),
        stream_next: 300,
        wal: reported_wal(Incarnation(u64::MAX), Lsn(u64::MAX)),
    };
    let hello = |role| Hello {
        cluster: ClusterId([1; 32]),
        configuration: ConfigurationId {
            generation: 0,
            hash: Digest([2; 32]),
        },
        role,
    };
    let welcome = HelloReply::Ack {
        replica: ReplicaId(0),
        stream_next: 70_000,
        wal: reported_wal(Incarnation(5), Lsn(u64::MAX)),
    };
    let refused = HelloReply::Refused("another cluster".into());
    [
        ("client", codec::encode(&hello(client))),
        ("replica", codec::encode(&hello(replica))),
        ("welcome", codec::encode(&welcome)),
        ("refused", codec::encode(&refused)),
    ]
    .map(|(name, bytes)| ("hello", name.to_owned(), bytes))
    .to_vec()
}

/// Returns two frames, an incomplete one, an empty one, and one that is too long.
fn frames() -> Seeds {
    [
        ("two", b"\x0a\x02\x03\0\0\0abc\x01\0\0\0d".as_slice()),
        ("cut", b"\x18\x01\xff\xff\x0f\0abc"),
        ("empty", b"\x0a\x40\x01\0\0\0a\0\0\0\0"),
        ("long", b"\x02\x05\x05\0\0\0abcde"),
    ]
    .map(|(name, bytes)| ("frames", name.to_owned(), bytes.to_vec()))
    .to_vec()
}

/// Returns random bytes for the targets that run replicas and clients.
fn scripts() -> Seeds {
    let mut rng = Rng::new(7);
    let mut script = |number: usize| {
        let bytes: Vec<u8> = (0..4 * number).flat_map(|_| rng.bytes()).collect();
        ["replica", "client", "snapshot", "cluster", "replicator"]
            .map(|target| (target, format!("chance-{number}"), bytes.clone()))
    };
    (1..=8).flat_map(&mut script).collect()
}

fn texts() -> Seeds {
    [
        (
            "plain",
            r#"("task", -17, 18446744073709551615, 0.5, true, x"00ff")"#,
        ),
        (
            "floats",
            "(1e9, inf, -inf, nan, nan:7ff8000000000001, -0.0)",
        ),
        ("escapes", r#"("a\n\u{e9}\"\\", "é\0")"#),
        ("template", r#"("task", int, _, float, bytes)"#),
        ("replacement", r#"("done", $1, $0, $2)"#),
        (
            "json",
            r#"["a", 18446744073709551615, 0.5, {"bytes": "00ff"}, {"float": "inf"}]"#,
        ),
        (
            "json-template",
            r#"[null, {"type": "string"}, {"taken": 2}]"#,
        ),
        ("json-tuples", r#"[["point", 1], ["point", 2.5]]"#),
    ]
    .map(|(name, text)| ("text", name.to_owned(), text.as_bytes().to_vec()))
    .to_vec()
}

/// Returns the files of a deployment, with keys that are used nowhere else.
fn deployment() -> Seeds {
    let directory = files::deployment();
    let read = |name: &str| {
        let read = std::fs::read(directory.path().join(name));
        read.expect("a file of the deployment")
    };
    let settings = |kind: u8, name: &str| [&[kind], read(name).as_slice()].concat();
    let certificate = |name: &str| {
        let parts = [format!("{name}.crt"), format!("{name}.key")];
        parts.map(|part| read(&part)).join(&0)
    };
    let cluster = read("cluster.toml");
    let policy = [cluster.as_slice(), POLICY.as_bytes()].concat();
    let all_settings = [settings(0, "replica-0.toml"), REPLICA_SETTINGS.into()].concat();
    let client_settings = [settings(1, "alice.toml"), CLIENT_SETTINGS.into()].concat();
    let der = |name: &str| {
        CertificateDer::from_pem_slice(&read(name))
            .expect("a certificate")
            .to_vec()
    };
    [
        ("cluster_file", "plain", cluster),
        ("cluster_file", "policy", policy),
        ("settings", "replica", settings(0, "replica-0.toml")),
        ("settings", "replica-all", all_settings),
        ("settings", "client", settings(1, "alice.toml")),
        ("settings", "client-all", client_settings),
        ("certificate", "replica", der("replica-0.crt")),
        ("certificate", "client", der("alice.crt")),
        ("identity", "replica", certificate("replica-0")),
        ("identity", "client", certificate("alice")),
    ]
    .map(|(target, name, bytes)| (target, name.to_owned(), bytes))
    .to_vec()
}

const POLICY: &str = "
[policy.others]
read = []
[policy.spaces.\"jobs\"]
take = \"all\"
insert = []
";

const REPLICA_SETTINGS: &str = "
[limits]
waiting_bytes_per_client = 1024
store_bytes = 8589934592
stored_bytes_per_client = 2147483648
sessions = 4096
sessions_per_client = 256
[timing]
ballot_timeout_ms = 200
reservation_ms = 50
";

const CLIENT_SETTINGS: &str = "
[timeouts]
default_deadline_ms = 30000
connect_deadline_ms = 10000
";
