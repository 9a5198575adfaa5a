//! Tests which configurations a stopped replica lets an operator begin.

use std::fs;
use std::path::Path;

use bts_core::codec;
use bts_core::hash::Digest;
use bts_core::ids::{ClientRef, Lsn, PublicKey, Session, TakeNumber};
use bts_core::replica::Record;
use bts_core::replica::reconfiguration::state_hasher;
use bts_link::cluster::{Cluster, Genesis, Member, reconfiguration_id};
use serde_bytes::ByteBuf;

use super::state_transfer::StateTransfer;
use crate::home;
use crate::settings::{Durability, Settings};
use crate::store::{DiskStore, Store};

fn settings(home: &Path) -> Settings {
    Settings {
        durability: Durability::Sync(home.into()),
        ..crate::driver::tests::settings()
    }
}

fn members(settings: &Settings) -> Vec<Member> {
    let members = settings.cluster.members();
    members.map(|(_, member)| member.clone()).collect()
}

fn records() -> Vec<ByteBuf> {
    let client = |seed| ClientRef {
        key: PublicKey([seed; 32]),
        session: Session(7),
    };
    let settled = |seed| Record::Settled(client(seed), TakeNumber(9));
    let encoded = |seed| ByteBuf::from(codec::encode(&settled(seed)));
    (1..=5).map(encoded).collect()
}

fn next(settings: &Settings) -> Cluster {
    let hasher = records()
        .iter()
        .fold(state_hasher(), |hasher, record| hasher.part(record));
    let genesis = Genesis {
        decisions_root: Digest([1; 32]),
        state_hash: hasher.finish(),
        empty: [].into(),
    };
    let next = settings.cluster.next(&members(settings), genesis);
    next.expect("a cluster")
}

fn begin(settings: &Settings, text: String) -> Result<StateTransfer, String> {
    let reconfiguration_id = reconfiguration_id(&settings.cluster, &members(settings));
    StateTransfer::new(settings, reconfiguration_id, text)
}

/// Returns the write-ahead log that the replica would use after its next start.
fn log_at(settings: &Settings, home: &Path) -> Vec<(Lsn, Record)> {
    let cluster = home::newest(home, settings.cluster.clone()).expect("readable");
    let settings = settings
        .clone()
        .in_configuration(cluster)
        .expect("a member");
    let number = settings.cluster.configuration().number();
    let dir = home::store_dir(home, number);
    let (mut store, _) = DiskStore::open(&dir, &settings.store_identity()).expect("a store");
    let mut log = Vec::new();
    store
        .replay(&mut |records| log.extend(records))
        .expect("intact");
    log
}

#[test]
fn state_transfer_replaces_the_store_and_the_configuration() {
    let home = tempfile::tempdir().expect("a directory");
    let settings = settings(home.path());
    // An earlier attempt was interrupted when it had created the directory.
    fs::create_dir(home::store_dir(home.path(), 1)).expect("a directory");
    let mut transfer = begin(&settings, next(&settings).to_toml()).expect("it fits");
    let records = records();
    assert_eq!(transfer.add(0, records[..2].to_vec()), Ok(2));
    assert_eq!(transfer.add(2, records[2..].to_vec()), Ok(5));
    let cluster = transfer.finish().expect("all is there");
    assert_eq!(cluster.configuration(), next(&settings).configuration());
    let log = log_at(&settings, home.path());
    let numbers: Vec<_> = log.iter().map(|(lsn, _)| lsn.0).collect();
    assert_eq!(numbers, [1, 2, 3, 4, 5]);
    let again = log
        .iter()
        .map(|(_, record)| ByteBuf::from(codec::encode(record)));
    assert_eq!(again.collect::<Vec<_>>(), records);
}

/// Two operators, or an operator and its earlier attempt, send the same configuration. A crash while the second one ends must not
/// damage the store that the replica already uses.
#[test]
fn state_transfer_that_is_repeated_keeps_the_store() {
    let home = tempfile::tempdir().expect("a directory");
    let settings = settings(home.path());
    let used = home::store_dir(home.path(), 1).join("used");
    for attempt in 0..2 {
        let mut transfer = begin(&settings, next(&settings).to_toml()).expect("it fits");
        assert_eq!(transfer.add(0, records()), Ok(5));
        transfer.finish().expect("all is there");
        if attempt == 0 {
            fs::write(&used, "").expect("a file");
        }
    }
    assert!(used.exists());
    assert_eq!(log_at(&settings, home.path()).len(), 5);
}

#[test]
fn state_transfer_to_an_invalid_next_configuration_is_refused() {
    let home = tempfile::tempdir().expect("a directory");
    let settings = settings(home.path());
    let text = next(&settings).to_toml();
    let key = settings.identity.identity().key_hex();
    let policy = format!("clients = []\noperators = [\"{key}\"]");
    for (from, to, why) in [
        ("", "?", "wrong in"),
        ("number = 1", "number = 2", "more than the replicas"),
        (
            "clients = \"all\"",
            "clients = []",
            "more than the replicas",
        ),
        ("clients = \"all\"", policy.as_str(), "that of s0"),
        ("localhost:1", "localhost:2", "another reconfiguration"),
        (key.as_str(), &"ab".repeat(32), ""),
    ] {
        let changed = text.replacen(from, to, 1);
        let refused = begin(&settings, changed).map(|_| ()).expect_err(from);
        assert!(
            why == "wrong in" || refused.contains(why),
            "{from}: {refused}"
        );
    }
    let other = StateTransfer::new(&settings, Digest([9; 32]), text).map(|_| ());
    assert!(
        other
            .expect_err("not this one")
            .contains("another reconfiguration")
    );
    assert!(
        begin(&settings, settings.cluster.to_toml()).is_err(),
        "the same again"
    );
}

#[test]
fn state_transfer_with_other_records_is_refused_and_changes_nothing() {
    let home = tempfile::tempdir().expect("a directory");
    let settings = settings(home.path());
    let text = next(&settings).to_toml();
    let mut transfer = begin(&settings, text.clone()).expect("it fits");
    assert!(transfer.add(1, records()).is_err(), "some are missing");
    assert!(transfer.add(0, vec![ByteBuf::from([255; 9])]).is_err());
    let mut long = records().remove(0).into_vec();
    long.push(0);
    assert!(transfer.add(0, vec![ByteBuf::from(long)]).is_err());
    drop(transfer);
    for wrong in [&records()[..4], &[records(), records()].concat()[..], &[]] {
        let mut transfer = begin(&settings, text.clone()).expect("it fits");
        let received = transfer.add(0, wrong.to_vec());
        assert_eq!(received, Ok(wrong.len() as u64));
        let refused = transfer.finish().map(|_| ()).expect_err("not the state");
        assert!(refused.contains("do not match"), "{refused}");
        assert_eq!(log_at(&settings, home.path()), []);
    }
}
