//! Faulty replicas that send noise instead of protocol messages. They have valid certificates, and
//! connect to their peers like correct replicas. After the Hello, they send a frame that never
//! ends, or frames of random bytes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bts_core::codec;
use bts_core::ids::{Incarnation, Lsn};
use bts_core::limits::CLIENT_FRAME_BYTES_MAX;
use bts_core::message::{Hello, HelloReply, HelloRole};
use bts_link::{Versions, client_config, server_config};
use bts_replica::{RunError, Settings};
use bts_test_signing::reported_wal;
use quinn::{Connection, Endpoint, RecvStream, SendStream};
use rand::RngExt;
use tokio::time::{sleep, timeout};

use super::behavior::Behavior;

/// Pause before the replica connects to a peer again.
const PAUSE: Duration = Duration::from_millis(500);
/// Time between two portions of noise.
const NOISE_INTERVAL: Duration = Duration::from_millis(20);
/// Time limit for a Hello.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A kind of noise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Noise {
    /// A frame that never ends. The length that it announces is legal on every second link.
    Endless,
    /// Frames of random bytes.
    Garbage,
}

impl Noise {
    /// Returns the noise of a behavior, or `None` if it sends messages.
    pub(super) fn of(behavior: Behavior) -> Option<Self> {
        match behavior {
            Behavior::Endless => Some(Self::Endless),
            Behavior::Garbage => Some(Self::Garbage),
            _ => None,
        }
    }
}

/// Makes noise until the process ends.
#[tokio::main(flavor = "current_thread")]
pub(super) async fn serve(settings: Settings, noise: Noise) -> Result<(), RunError> {
    let source = Arc::new(Source {
        noise,
        incarnation: Incarnation(rand::random()),
        settings,
        noisy_links: AtomicU64::new(0),
    });
    let endpoint = source.endpoint().map_err(RunError::Process)?;
    let mut tasks = tokio::task::JoinSet::new();
    for (replica, info) in source.settings.cluster.replicas() {
        if Some(replica) != source.settings.id()
            && let Ok(address) = info.address.parse()
        {
            let (source, endpoint) = (source.clone(), endpoint.clone());
            let name = info.name.clone();
            tasks.spawn(async move { source.keep_connecting(&endpoint, address, &name).await });
        }
    }
    let accepting = source.clone();
    tasks.spawn(async move { accepting.accept(&endpoint).await });
    while tasks.join_next().await.is_some() {}
    Ok(())
}

struct Source {
    noise: Noise,
    incarnation: Incarnation,
    settings: Settings,
    /// Number of accepted links on which the replica has made noise.
    noisy_links: AtomicU64,
}

impl Source {
    fn endpoint(&self) -> std::io::Result<Endpoint> {
        let identity = &self.settings.identity;
        let server = server_config(identity).map_err(std::io::Error::other)?;
        let client = client_config(identity).map_err(std::io::Error::other)?;
        let mut endpoint = Endpoint::server(server, self.settings.listen)?;
        endpoint.set_default_client_config(client);
        Ok(endpoint)
    }

    /// Accepts all connections, and makes noise on them.
    async fn accept(self: Arc<Self>, endpoint: &Endpoint) {
        while let Some(incoming) = endpoint.accept().await {
            let source = self.clone();
            tokio::spawn(async move {
                let Ok(connection) = incoming.await else {
                    return;
                };
                let welcomed = timeout(TIMEOUT, source.welcome(&connection)).await;
                if let Ok(Some((send, _receive))) = welcomed {
                    source.send_noise(send, &source.noisy_links).await;
                }
            });
        }
    }

    async fn welcome(&self, connection: &Connection) -> Option<(SendStream, RecvStream)> {
        let (mut send, mut receive) = connection.accept_bi().await.ok()?;
        receive
            .read_exact(&mut Versions::OURS.greeting())
            .await
            .ok()?;
        send.write_all(&Versions::OURS.greeting()).await.ok()?;
        let mut length = [0; 4];
        receive.read_exact(&mut length).await.ok()?;
        let mut hello = vec![0; (u32::from_le_bytes(length) as usize).min(4096)];
        receive.read_exact(&mut hello).await.ok()?;
        let welcome = HelloReply::Ack {
            replica: self.settings.id()?,
            stream_next: 0,
            wal: reported_wal(self.incarnation, Lsn(u64::MAX)),
        };
        send.write_all(&framed(&codec::encode(&welcome)))
            .await
            .ok()?;
        Some((send, receive))
    }

    /// Connects to a peer again and again, and makes noise.
    async fn keep_connecting(&self, endpoint: &Endpoint, address: SocketAddr, name: &str) {
        // Each peer has its own count, so that each gets an illegal length first. A legal one is
        // noticed only after minutes.
        let links = AtomicU64::new(0);
        loop {
            let greeted = timeout(TIMEOUT, self.greet(endpoint, address, name)).await;
            if let Ok(Some((_connection, send, _receive))) = greeted {
                self.send_noise(send, &links).await;
            }
            sleep(PAUSE).await;
        }
    }

    async fn greet(
        &self,
        endpoint: &Endpoint,
        address: SocketAddr,
        name: &str,
    ) -> Option<(Connection, SendStream, RecvStream)> {
        let connection = endpoint.connect(address, name).ok()?.await.ok()?;
        let (mut send, mut receive) = connection.open_bi().await.ok()?;
        send.write_all(&Versions::OURS.greeting()).await.ok()?;
        receive
            .read_exact(&mut Versions::OURS.greeting())
            .await
            .ok()?;
        let configuration = self.settings.cluster.configuration();
        let context = configuration.signing_context();
        let hello = Hello {
            cluster: context.cluster,
            configuration: configuration.id(),
            role: HelloRole::Replica {
                replica: self.settings.id()?,
                stream_next: 0,
                wal: reported_wal(self.incarnation, Lsn(u64::MAX)),
            },
        };
        send.write_all(&framed(&codec::encode(&hello))).await.ok()?;
        Some((connection, send, receive))
    }

    /// Sends noise until the connection ends. `links` counts the calls.
    async fn send_noise(&self, mut send: SendStream, links: &AtomicU64) {
        // Alternates between an illegal length and the longest one that is legal on all links.
        let announced = match links.fetch_add(1, Ordering::Relaxed) % 2 {
            0 => u32::MAX,
            _ => CLIENT_FRAME_BYTES_MAX as u32,
        };
        let mut next = match self.noise {
            Noise::Endless => announced.to_le_bytes().to_vec(),
            Noise::Garbage => Vec::new(),
        };
        loop {
            let mut bytes = vec![0; rand::rng().random_range(1..300)];
            rand::rng().fill(bytes.as_mut_slice());
            match self.noise {
                // One byte at a time, so that the frame does not end during a test.
                Noise::Endless => next.extend(&bytes[..1]),
                Noise::Garbage => next.extend(framed(&bytes)),
            }
            if send.write_all(&next).await.is_err() {
                return;
            }
            next.clear();
            sleep(NOISE_INTERVAL).await;
        }
    }
}

fn framed(bytes: &[u8]) -> Vec<u8> {
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    [&length.to_le_bytes(), bytes].concat()
}
