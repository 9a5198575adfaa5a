//! A client that a test drives step by step. It authenticates like any other, and then sends
//! whatever the test wants, valid or not.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bts_core::codec;
use bts_core::configuration::Configuration;
use bts_core::content::NewTuple;
use bts_core::crypto::sign::{SignedBytes, Signer};
use bts_core::ids::{ClientId, ContentHash, ReplicaId, RequestId, Session, SpaceName, VersionId};
use bts_core::limits::CLIENT_FRAME_BYTES_MAX;
use bts_core::message::{ClientBody, Hello, HelloReply, HelloRole, Reply, ReplyBody};
use bts_core::tuple::Tuple;
use bts_link::cluster::Cluster;
use bts_link::{Closer, FrameReader, FrameWriter, LinkLimits, LocalIdentity, ReplicaDialer};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::TIMEOUT;
use super::deployment::Deployment;
use crate::adversary::forge::ClientForge;
use crate::kit::messages::client_request;

/// Time limit for the answer to a Hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(6);
/// Maximum number of answers that wait for the test.
const RECEIVED_MAX: usize = 65_536;

/// An answer, and the replica that sent it.
pub type Received = (ReplicaId, Reply);

/// A scripted client. When it is dropped, its connections end at once.
#[derive(Debug)]
pub struct ScriptedClient {
    local: LocalIdentity,
    cluster: Cluster,
    forge: ClientForge,
    links: BTreeMap<ReplicaId, (ReplicaDialer, FrameWriter, Closer)>,
    sender: mpsc::Sender<Received>,
    received: mpsc::Receiver<Received>,
    requests: u64,
    entries: u64,
    takes: u64,
}

impl ScriptedClient {
    /// Creates the client of this number in a deployment, in a new session and without connections.
    pub fn new(deployment: &Deployment, number: usize) -> Self {
        Self::of(deployment.client(number), deployment.cluster().clone())
    }

    /// Creates a client with this key and certificate.
    pub(crate) fn of(local: LocalIdentity, cluster: Cluster) -> Self {
        let key = local.signing_key().clone();
        let forge = ClientForge::new(cluster.configuration(), key, new_session());
        let (sender, received) = mpsc::channel(RECEIVED_MAX);
        Self {
            local,
            cluster,
            forge,
            links: BTreeMap::new(),
            sender,
            received,
            requests: 0,
            entries: 0,
            takes: 0,
        }
    }

    /// Connects to a replica. The error says why the replica refused, or why there is no
    /// connection.
    pub async fn connect(&mut self, replica: ReplicaId) -> Result<(), String> {
        let info = self
            .cluster
            .replica(replica)
            .ok_or("no such replica")?
            .clone();
        let limits = LinkLimits {
            frame_bytes_max: CLIENT_FRAME_BYTES_MAX,
            ..LinkLimits::default()
        };
        let said = |error: bts_link::LinkError| error.to_string();
        let dialer = ReplicaDialer::bind(&self.local, limits).map_err(said)?;
        let link = dialer
            .connect(&info, &self.cluster)
            .await
            .map_err(said)?
            .link;
        let (mut reader, writer, closer) = link.split();
        let hello = codec::encode(&self.hello());
        writer.try_send(hello).map_err(|error| error.to_string())?;
        let answer = timeout(HELLO_TIMEOUT, reader.next()).await;
        let answer = answer.map_err(|_| "no answer to Hello")?.map_err(said)?;
        match codec::decode_client(&answer.ok_or("it hung up")?) {
            Ok(HelloReply::Ack { .. }) => {}
            Ok(HelloReply::Refused(reason) | HelloReply::WalRejected(reason)) => {
                return Err(reason);
            }
            Ok(HelloReply::Ended(_) | HelloReply::Changing | HelloReply::Paused(..)) => {
                return Err("the configuration has ended".into());
            }
            Err(error) => return Err(error.to_string()),
        }
        tokio::spawn(listen(replica, reader, self.sender.clone()));
        self.links.insert(replica, (dialer, writer, closer));
        Ok(())
    }

    /// Connects to these replicas. Each of them must accept the client.
    pub async fn connect_to(mut self, replicas: &[ReplicaId]) -> Self {
        for replica in replicas {
            let welcomed = self.connect(*replica).await;
            welcomed.unwrap_or_else(|reason| panic!("{replica} refuses: {reason}"));
        }
        self
    }

    /// Returns the key and the session of the client.
    pub fn client(&self) -> ClientId {
        ClientId {
            key: self.forge.public(),
            session: self.forge.session(),
        }
    }

    pub fn configuration(&self) -> &Configuration {
        self.cluster.configuration()
    }

    /// Returns the replicas to which it is connected.
    pub fn replicas(&self) -> Vec<ReplicaId> {
        self.links.keys().copied().collect()
    }

    pub fn send(&mut self, to: &[ReplicaId], body: ClientBody) -> RequestId {
        let frame = self.frame(body);
        for replica in to {
            self.send_bytes(*replica, frame.clone());
        }
        RequestId(self.requests)
    }

    /// Sends a request to these replicas, and waits while the queue of a link is full.
    pub(crate) async fn send_waiting(&mut self, to: &[ReplicaId], body: ClientBody) -> RequestId {
        let frame = self.frame(body);
        for replica in to {
            if let Some((_, writer, _)) = self.links.get(replica) {
                // If the link has ended, the request is lost.
                let _ = writer.send(&frame).await;
            }
        }
        RequestId(self.requests)
    }

    /// Encodes a new request.
    pub(crate) fn frame(&mut self, body: ClientBody) -> Vec<u8> {
        self.requests += 1;
        codec::encode(&client_request(self.requests, body))
    }

    /// Sends a frame of any bytes. If the link has ended, the frame is lost.
    pub fn send_bytes(&self, to: ReplicaId, frame: Vec<u8>) {
        if let Some((_, writer, _)) = self.links.get(&to) {
            let _ = writer.try_send(frame);
        }
    }

    /// Sends a frame again and again, as fast as the replica takes it, until the link ends.
    pub fn flood(&self, to: ReplicaId, frame: Vec<u8>) -> impl Future<Output = ()> + use<> {
        let writer = self.links.get(&to).map(|(_, writer, _)| writer.clone());
        async move {
            let Some(writer) = writer else { return };
            while writer.send(frame.clone()).await.is_ok() {}
        }
    }

    /// Returns why the link to a replica ended, if it did.
    pub fn ended(&self, replica: ReplicaId) -> Option<String> {
        let (_, _, closer) = self.links.get(&replica)?;
        closer.ended().map(|error| error.to_string())
    }

    /// Returns the next answer to any request.
    pub async fn next(&mut self) -> Received {
        let next = timeout(TIMEOUT, self.received.recv()).await;
        next.expect("somebody answers")
            .expect("it holds the other end itself")
    }

    /// Drops all further answers as they arrive.
    pub(crate) fn ignore_answers(&mut self) {
        let (_, none) = mpsc::channel(1);
        let mut received = std::mem::replace(&mut self.received, none);
        tokio::spawn(async move { while received.recv().await.is_some() {} });
    }

    /// Waits for answers to a request, until `count` replicas gave one that `wanted` accepts.
    pub async fn answers<T>(
        &mut self,
        to: RequestId,
        count: usize,
        mut wanted: impl FnMut(ReplyBody) -> Option<T>,
    ) -> BTreeMap<ReplicaId, T> {
        let mut answers = BTreeMap::new();
        while answers.len() < count {
            let (from, reply) = self.next().await;
            if reply.request == to {
                answers.extend(wanted(reply.body).map(|answer| (from, answer)));
            }
        }
        answers
    }

    /// Returns the id for its next entry.
    pub fn new_id(&mut self, space: &SpaceName) -> VersionId {
        self.entries += 1;
        self.forge.id(space, self.entries)
    }

    /// Signs an entry with a new id.
    pub fn new_entry(&mut self, space: &SpaceName, tuple: Tuple) -> SignedBytes {
        let id = self.new_id(space);
        self.entry(id, tuple)
    }

    /// Signs an entry. A test may sign several entries with one id.
    pub fn entry(&self, id: VersionId, tuple: Tuple) -> SignedBytes {
        self.forge.entry(id, tuple)
    }

    /// Signs a take request with a new number.
    pub fn take(
        &mut self,
        id: &VersionId,
        content: ContentHash,
        replacement: Option<NewTuple>,
    ) -> SignedBytes {
        self.takes += 1;
        self.forge
            .take(self.takes, id.clone(), content, replacement)
    }

    /// Returns the signer, with which a test can sign anything.
    pub fn signer(&self) -> &Signer {
        self.forge.signer()
    }

    pub async fn report(&mut self, replica: ReplicaId) -> Box<bts_core::message::StatusReport> {
        let request = self.send(&[replica], ClientBody::Inspect);
        let report = |body| match body {
            ReplyBody::Report(report) => Some(report),
            _ => None,
        };
        let mut answers = self.answers(request, 1, report).await;
        answers.remove(&replica).expect("nobody else was asked")
    }

    fn hello(&self) -> Hello {
        let context = self.configuration().signing_context();
        Hello {
            cluster: context.cluster,
            configuration: self.configuration().id(),
            role: HelloRole::Client {
                session: self.forge.session(),
            },
        }
    }
}

async fn listen(from: ReplicaId, mut reader: FrameReader, sender: mpsc::Sender<Received>) {
    while let Ok(Some(frame)) = reader.next().await {
        let Ok(reply) = codec::decode_client(&frame) else {
            return;
        };
        if sender.send((from, reply)).await.is_err() {
            return;
        }
    }
}

fn new_session() -> Session {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let micros = u64::try_from(now.as_micros()).unwrap_or_default();
    Session((micros << 12) | rand::random_range(0..1 << 12))
}
