//! Attackers without a certificate do not keep clients from connecting.
#![cfg(target_os = "linux")] // Elsewhere a host has one loopback address only.

use std::collections::HashSet;
use std::net::SocketAddr;

use crate::common::{connect, listen, loopback, raw_config, within};
use tokio::net::UdpSocket;
use tokio::sync::mpsc;

/// Maximum number of handshakes that a listener has under way.
const HANDSHAKES_MAX: usize = 256;

/// Clients can connect although attackers from four addresses occupy all slots with unfinished
/// handshakes.
#[tokio::test]
async fn flood_of_unfinished_handshakes_does_not_block_clients() {
    let (mut listener, address) = listen();
    let (admitted, mut admissions) = mpsc::unbounded_channel();
    let mut attacks = Vec::new();
    for host in 2..6 {
        let relay = Relay::bind(host, address, admitted.clone()).await;
        let relay_address = relay.inner.local_addr().expect("a bound socket");
        tokio::spawn(relay.run());
        let attacker = quinn::Endpoint::client(loopback()).expect("an endpoint");
        for _ in 0..HANDSHAKES_MAX / 2 {
            let config = raw_config(None, b"bts/1");
            let attack = attacker.connect_with(config, relay_address, "replica-0");
            attacks.push(attack.expect("the handshake begins"));
        }
    }
    let mut connections = HashSet::new();
    let all_taken = async {
        while connections.len() < HANDSHAKES_MAX {
            connections.extend(admissions.recv().await);
        }
    };
    within(all_taken).await;

    connect(&mut listener).await;
}

/// Relays packets between an attacker and the listener. The attacker receives nothing but the
/// request to prove its address, so its handshakes are never finished.
struct Relay {
    inner: UdpSocket,
    outer: UdpSocket,
    listener: SocketAddr,
    /// Receives the connection id of each handshake that the listener answers.
    admitted: mpsc::UnboundedSender<Vec<u8>>,
}

impl Relay {
    async fn bind(
        host: u8,
        listener: SocketAddr,
        admitted: mpsc::UnboundedSender<Vec<u8>>,
    ) -> Self {
        let bind = async |address: SocketAddr| UdpSocket::bind(address).await.expect("a socket");
        Self {
            inner: bind(loopback()).await,
            outer: bind(SocketAddr::from(([127, 0, 0, host], 0))).await,
            listener,
            admitted,
        }
    }

    async fn run(self) {
        let (mut sent, mut answer) = ([0; 2000], [0; 2000]);
        let mut attacker = self.listener;
        loop {
            tokio::select! {
                received = self.inner.recv_from(&mut sent) => {
                    let (length, from) = received.expect("a datagram");
                    attacker = from;
                    let _ = self.outer.send_to(&sent[..length], self.listener).await;
                }
                received = self.outer.recv(&mut answer) => {
                    let length = received.expect("a datagram");
                    // RFC 9000, section 17.2: a long header has its type in two bits and then a
                    // length and an id.
                    match answer[0] & 0b1011_0000 {
                        0b1011_0000 => drop(self.inner.send_to(&answer[..length], attacker).await),
                        0b1000_0000 => {
                            let id = answer[6..].iter().take(answer[5].into());
                            let _ = self.admitted.send(id.copied().collect());
                        }
                        _ => {}
                    }
                }
            }
        }
    }
}
