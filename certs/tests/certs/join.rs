//! Tests of the files of hosts that found or join a cluster.

use std::fs;

use bts_certs::join::{JoinError, Member, found};
use bts_certs::{JoinCode, JoinRole, PrivateKey};

fn code(name: &str, role: JoinRole) -> JoinCode {
    JoinCode::new(role, name, PrivateKey::generate().public()).expect("a good name")
}

fn founders() -> Vec<JoinCode> {
    let replica = |name: &str| code(name, JoinRole::Replica(format!("{name}:7400")));
    let replicas = ["paris", "lima", "oslo", "kyoto"].map(replica);
    [replicas.as_slice(), &[code("ann", JoinRole::Operator)]].concat()
}

#[test]
fn founders_get_the_same_id_only_from_the_same_codes() {
    let mut codes = founders();
    let first = found(&codes, [], None).expect("good codes");
    codes.reverse();
    assert_eq!(
        found(&codes, [], None).expect("good codes").to_toml(),
        first.to_toml()
    );
    assert_ne!(
        found(&codes, [], Some(0)).expect("good codes").id(),
        first.id()
    );
    let mut moved = codes.clone();
    moved[1].role = JoinRole::Replica("mallory:7400".into());
    assert_ne!(
        found(&moved, [], None).expect("good codes").id(),
        first.id()
    );
    for index in 0..codes.len() {
        let key = PrivateKey::generate().public();
        let mut altered = codes.clone();
        altered[index].key = key;
        assert_ne!(
            found(&altered, [], None).expect("good codes").id(),
            first.id()
        );
    }
}

#[test]
fn founding_refuses_codes_that_make_no_cluster() {
    let codes = founders();
    let twice = [codes.as_slice(), &[code("Ann", JoinRole::Client)]].concat();
    for (codes, faults, why) in [
        (twice.as_slice(), None, "of another replica or client"),
        (&codes[4..], None, "at least one replica"),
        (&codes[..4], None, "--operator"),
        (&codes[1..], Some(1), "3f+1"),
    ] {
        let error = found(codes, [], faults).expect_err(why);
        assert!(error.to_string().contains(why), "{error}");
    }
}

#[test]
fn member_keeps_its_key_its_name_and_its_cluster() -> Result<(), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    let dir = directory.path();
    let cluster = found(&founders(), [], None)?;
    let twin = Member::create(dir, "ann", JoinRole::Client)?;
    assert!(matches!(
        twin.enter(&cluster, None),
        Err(JoinError::NameTaken(_))
    ));
    let bob = Member::create(dir, "bob", JoinRole::Client)?;
    assert_eq!(bob.code.key, twin.code.key);
    bob.enter(&cluster, None)?;
    let renamed = Member::create(dir, "eve", JoinRole::Client);
    assert!(matches!(renamed, Err(JoinError::Occupied { .. })));
    let moved = bob.enter(&found(&founders(), [], None)?, None);
    assert!(matches!(moved, Err(JoinError::OtherCluster(_))));
    assert_eq!(
        fs::read_to_string(dir.join("cluster.toml"))?,
        cluster.to_toml()
    );
    Ok(())
}
