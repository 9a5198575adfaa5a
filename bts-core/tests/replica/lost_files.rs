//! The replicas that an operator must hear before it drops a lost file.

use bts_core::configuration::ReplicaInfo;
use bts_core::file::{FileReport, Lack, Lacking, removed_replicas};
use bts_core::ids::PublicKey;
use bts_test_signing::Keys;

#[test]
fn lost_r817_file_may_be_at_a_silent_replica() {
    let keys = Keys::of_four();
    let lacking = Lacking((0..3).map(|id| (keys.key(id), Lack::Lost)).collect());
    assert!(lacking.is_lost(&keys.configuration));
    assert!(lacking.may_be_at(&keys.key(3)) && !lacking.may_be_at(&keys.key(2)));
}

#[test]
fn lost_r817_liar_can_neither_invent_nor_hide_a_removed_replica() {
    let keys = Keys::of_four();
    let replica = |byte, name: &str| ReplicaInfo {
        name: name.into(),
        address: format!("{name}:7400"),
        key: PublicKey([byte; 32]),
    };
    let truth = vec![replica(1, "oslo")];
    for lie in [
        vec![],
        vec![replica(2, "bonn"); 2],
        vec![replica(1, "rome"); 3],
    ] {
        let lists = [lie, truth.clone(), truth.clone()];
        let reports = lists.map(|removed| FileReport {
            removed,
            ..FileReport::default()
        });
        let reports = (0..).map(|id| keys.key(id)).zip(reports).collect();
        assert_eq!(removed_replicas(&keys.configuration, &reports), truth);
    }
}
