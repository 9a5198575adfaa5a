//! Tests of connections to the replicas of a cluster.

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use crate::common::{LIMITS, authority, client, listen, replica};
use bts_core::ids::PublicKey;
use bts_link::cluster::ReplicaInfo;
use bts_link::{LinkError, Listener, ReplicaDialer};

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

/// Each silent address would cost five seconds if the attempts did not overlap.
#[tokio::test]
async fn replica_dialer_reaches_both_families_behind_silent_addresses() {
    let authority = authority();
    let local = replica(&authority);
    let everywhere = "[::]:0".parse().expect("an address");
    let mut listener = Listener::bind(everywhere, &local, LIMITS).expect("a socket");
    let port = listener.local_addr().expect("an address").port();
    let replica = ReplicaInfo {
        name: "replica-0".into(),
        address: String::new(),
        key: PublicKey(local.identity().key),
    };
    let dialer = ReplicaDialer::bind(&client(&authority), LIMITS).expect("a socket");
    // A host may lack IPv6.
    for socket in ["127.0.0.1:0", "[::1]:0"]
        .into_iter()
        .flat_map(UdpSocket::bind)
    {
        let silent = socket.local_addr().expect("an address");
        let addresses = [silent, silent, silent, SocketAddr::new(silent.ip(), port)];
        let both = async {
            tokio::join!(
                dialer.connect_to_any(addresses, &replica),
                listener.accept()
            )
        };
        let (dialed, _accepted) = tokio::time::timeout(Duration::from_secs(14), both)
            .await
            .expect("the attempts overlap");
        dialed.expect("the last address answers");
    }
}
