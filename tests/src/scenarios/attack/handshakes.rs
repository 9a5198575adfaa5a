//! An attack without a certificate of the deployment: handshakes that are never finished.

use std::net::SocketAddr;
use std::time::Duration;

use bts_certs::PrivateKey;
use bts_link::client_config;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::attacker::Attacker;

/// The attacker uses the addresses 127.0.0.2 to 127.0.0.5.
const HOSTS: std::ops::Range<u8> = 2..6;
/// Handshakes in progress from one address at one replica.
const HANDSHAKES: usize = 64;
/// Time after which the attacker starts new handshakes. A replica gives up the old ones after 5 s.
const INTERVAL: Duration = Duration::from_secs(4);

/// Starts handshakes and never finishes them. A replica limits the handshakes in progress, and must
/// still let other clients connect.
pub(super) async fn flood(attacker: &Attacker) {
    let stranger = PrivateKey::generate().identity("stranger");
    let config = client_config(&stranger).expect("a configuration");
    let endpoint = quinn::Endpoint::client(([127, 0, 0, 1], 0).into()).expect("a socket");
    loop {
        let mut relays = JoinSet::new();
        let mut handshakes = Vec::new();
        // If `f+1` replicas accept no connections, no client reaches a quorum.
        let size = attacker.cluster().configuration().size();
        for (_, info) in attacker.cluster().replicas().take(size.weak_quorum()) {
            let replica = info.address.parse().expect("addresses here are numbers");
            for host in HOSTS {
                let relay = Relay::bind(host, replica).await;
                let address = relay.inner.local_addr().expect("a bound socket");
                relays.spawn(relay.run());
                let connect = |_| endpoint.connect_with(config.clone(), address, &info.name);
                handshakes.extend((0..HANDSHAKES).map(connect));
            }
        }
        sleep(INTERVAL / 2).await;
        attacker.ready();
        sleep(INTERVAL / 2).await;
        // The relays end first, so the replicas do not hear that the handshakes are given up.
        relays.shutdown().await;
    }
}

/// Relays packets between the attacker and a replica. The attacker receives nothing but requests to
/// prove its address, so it never finishes a handshake.
struct Relay {
    inner: UdpSocket,
    outer: UdpSocket,
    replica: SocketAddr,
}

impl Relay {
    /// Creates a relay that sends from 127.0.0.`host`.
    async fn bind(host: u8, replica: SocketAddr) -> Self {
        let bind = async |host| {
            let socket = UdpSocket::bind(SocketAddr::from(([127, 0, 0, host], 0)));
            socket.await.expect("a socket")
        };
        Self {
            inner: bind(1).await,
            outer: bind(host).await,
            replica,
        }
    }

    async fn run(self) {
        let (mut sent, mut answer) = ([0; 2000], [0; 2000]);
        let mut attacker = self.replica;
        loop {
            tokio::select! {
                Ok((length, from)) = self.inner.recv_from(&mut sent) => {
                    attacker = from;
                    // A lost packet is sent again.
                    let _ = self.outer.send_to(&sent[..length], self.replica).await;
                }
                Ok(length) = self.outer.recv(&mut answer) => {
                    // RFC 9000, section 17.2.5: the first byte of a Retry packet.
                    if answer[0] & 0b1011_0000 == 0b1011_0000 {
                        let _ = self.inner.send_to(&answer[..length], attacker).await;
                    }
                }
                else => return,
            }
        }
    }
}
