//! Attacks on the disks of the replicas.

use std::time::Duration;

use bts_client::Space;
use tokio::task::JoinSet;

use super::attacker::{Attacker, SPACE};

/// Bytes of each tuple that fills the disks.
const LONG_BYTES: usize = 60_000;
/// Number of concurrent writes.
const AT_ONCE: u64 = 16;
/// Time limit of a write. After it, the attack assumes that the replicas refuse the tuple.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Writes long tuples until the replicas refuse them. The replicas must refuse before their disks
/// are full, or nobody could write any more.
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
