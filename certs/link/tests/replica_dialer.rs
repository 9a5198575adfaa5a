//! Tests of connections to the replicas of a cluster.

mod common;

use std::net::SocketAddr;

use bts_core::ids::PublicKey;
use bts_link::cluster::ReplicaInfo;
use bts_link::{LinkError, ReplicaDialer};
use common::{LIMITS, authority, client, listen, replica};

/// A host name may have several addresses, and the replica may listen at only one of them.
#[tokio::test]
async fn replica_dialer_every_address_of_a_replica_is_tried() {
    let authority = authority();
    let local = replica(&authority);
    let (mut listener, address) = listen(&local);
    let nobody = SocketAddr::from(([127, 0, 0, 1], 0));
    let mut replica = ReplicaInfo {
        name: "replica-0".into(),
        address: address.to_string(),
        key: PublicKey(local.identity().key),
    };
    let dialer = ReplicaDialer::bind(&client(&authority), LIMITS).expect("a socket");
    let dialed = dialer.connect_to_any([nobody, address], &replica);
    let (dialed, _accepted) = tokio::join!(dialed, listener.accept());
    dialed.expect("the second address answers");
    replica.key = PublicKey([1; 32]);
    let (dialed, _accepted) = tokio::join!(dialer.connect(&replica), listener.accept());
    assert!(matches!(dialed, Err(LinkError::OtherKey(_))), "{dialed:?}");
}
