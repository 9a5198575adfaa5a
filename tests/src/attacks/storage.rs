//! Attacks on the disks of the replicas.

use std::time::Duration;

use bts_client::Space;
use bts_core::tuple::Tuple;
use tokio::task::JoinSet;

use super::attacker::{Attacker, SPACE, space_name};
use crate::adversary::forge::write_back;

/// Bytes of each tuple that fills the disks.
const LONG_BYTES: usize = 60_000;
/// Number of concurrent writes.
const AT_ONCE: u64 = 16;
/// Time limit of a write. After it, the attack assumes that the replicas refuse the tuple.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes of each tuple that is written back.
const SHORT_BYTES: usize = 1000;

/// Writes long tuples until the replicas refuse them. The replicas must refuse before their disks are full, or nobody could write
/// any more.
pub(super) async fn fill(attacker: &Attacker) {
    let client = attacker.client().await;
    let space = client.space(SPACE).expect("a valid name");
    let space = space.with_timeout(WRITE_TIMEOUT);
    loop {
        let mut writes = JoinSet::new();
        for number in 0..AT_ONCE {
            writes.spawn(write_until_refused(space.clone(), number));
        }
        writes.join_all().await;
        attacker.ready();
    }
}

async fn write_until_refused(space: Space, number: u64) {
    while space.out((number, vec![7_u8; LONG_BYTES])).await.is_ok() {}
}

/// Writes back new entries. A replica relays them to its peers, which charge the work to that replica instead of the client.
pub(super) async fn relays(attacker: &Attacker) {
    let all = attacker.replicas();
    let mut scripted = attacker.session(&all).await;
    scripted.ignore_answers();
    attacker.ready();
    for replica in all.iter().cycle() {
        let tuple = Tuple(vec![vec![7; SHORT_BYTES].into()]);
        let entry = scripted.new_entry(&space_name(SPACE), tuple);
        scripted.send_waiting(&[*replica], write_back(entry)).await;
    }
}
