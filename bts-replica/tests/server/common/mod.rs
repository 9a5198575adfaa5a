//! Replicas with a minimal state machine, each on its own thread, and clients that connect to them.

use std::assert_matches;
use std::ffi::OsStr;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use bts_certs::deployment::settings_path;
use bts_certs::directory::load_identity;
use bts_client::{Client, Config};
use bts_cluster::create_files;
use bts_core::codec;
use bts_core::ids::{Incarnation, Lsn, ReplicaId, RequestId, Session, TakeNumber};
use bts_core::invalid::InvalidMessage;
use bts_core::limits::PEER_FRAME_BYTES_MAX;
use bts_core::message::{
    ClientBody, ClientRequest, Hello, HelloReply, HelloRole, Refused, Reply, ReplyBody,
    StatusReport,
};
use bts_core::reconfiguration::Preparation;
use bts_core::replica::{Event, Input, Options, Outgoing, Outputs, Principal, Replica};
use bts_core::time::Time;
use bts_link::cluster::Cluster;
use bts_link::{Link, LinkError, LinkLimits, LocalIdentity, ReplicaDialer};
use bts_replica::{RunError, Settings, Start, StateMachine};
use bts_test_signing::reported_wal;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::time::timeout;

/// Timeout for everything in these tests.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// The files of a cluster. Each test starts the replicas that it needs.
pub(crate) struct Fixture {
    pub(crate) dir: TempDir,
    pub(crate) cluster: Cluster,
}

/// A running replica.
pub(crate) struct Running {
    pub(crate) seen: Arc<RecordedInputs>,
    replica: bts_cluster::Running,
}

/// The inputs of a state machine, as short texts.
#[derive(Default)]
pub(crate) struct RecordedInputs {
    inputs: watch::Sender<Vec<String>>,
}

/// The state machine reports a request with this nonce as forged.
pub(crate) const FORGED: u64 = 666;

/// A state machine that acknowledges everything, and answers `Cancel{n}` with n long refusals, and
/// `Spaces` with 64 long reports. A replica may drop reports, but not refusals.
#[derive(Clone)]
struct Echo {
    seen: Arc<RecordedInputs>,
}

impl StateMachine for Echo {
    fn handle(&mut self, _now: Time, input: Input, out: &mut Outputs) {
        self.seen.add(match &input {
            Input::ClientConnected(client) => format!("+client {}", client.session),
            Input::ClientDisconnected(client) => format!("-client {}", client.session),
            Input::Client(client, request) => format!("{} {}", client.session, request.request),
            Input::PeerConnected(peer, stream_next) => format!("+peer {peer} {stream_next}"),
            Input::PeerDisconnected(peer) => format!("-peer {peer}"),
            Input::Peer(peer, _) => format!("peer {peer}"),
            Input::Synced(_)
            | Input::Prechecked(_)
            | Input::Tick
            | Input::Disk(_)
            | Input::Capacity { .. }
            | Input::Serve(_)
            | Input::Reconfigured(_)
            | Input::Behind(_) => return,
        });
        if let Input::Client(client, ClientRequest { request, body, .. }) = input {
            let (times, body) = match body {
                ClientBody::Cancel { waiter } => (waiter.0, long_refusal()),
                ClientBody::Spaces { .. } => (64, long_report()),
                ClientBody::Inspect => (1, ReplyBody::Report(Box::default())),
                ClientBody::StillEmpty { nonce: FORGED, .. } => {
                    let by = Principal::Client(client);
                    let what = InvalidMessage::PathTooLong;
                    out.events.push(Event::Forged { by, what });
                    (1, ReplyBody::Ack)
                }
                _ => (1, ReplyBody::Ack),
            };
            for _ in 0..times {
                let body = body.clone();
                out.send
                    .push(Outgoing::Client(client, Reply { request, body }));
            }
        }
    }

    fn deadline(&self) -> Option<(Time, &'static str)> {
        None
    }

    fn stream_next(&self, peer: ReplicaId) -> u64 {
        100 + u64::from(peer.0)
    }
}

fn long_report() -> ReplyBody {
    ReplyBody::Report(Box::new(StatusReport {
        version: "x".repeat(1 << 20),
        ..StatusReport::default()
    }))
}

impl Fixture {
    /// Creates a cluster on free ports of this host, with the clients `w1` and `w2`. The replicas
    /// store nothing.
    pub(crate) fn new(replicas: u32) -> Self {
        let dir =
            create_files(&bts_cluster::in_memory(replicas, &["w1", "w2"]).expect("free ports"))
                .expect("a deployment");
        let cluster = Cluster::load(&settings_path(dir.path(), "cluster")).expect("a cluster");
        Self { dir, cluster }
    }

    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn prepare_data_dir(&self) -> PathBuf {
        let dir = self.path().join("data");
        bts_link::data_dir::prepare(&dir, Preparation::FirstStart).expect("a writable directory");
        dir
    }

    /// Returns the path of the settings file with this name.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        settings_path(self.path(), name)
    }

    pub(crate) fn local_identity(&self, name: &str) -> LocalIdentity {
        load_identity(self.path(), name).expect("a key and a certificate")
    }

    pub(crate) fn settings(&self, index: u16) -> Settings {
        Settings::load(&self.file(&format!("replica-{index}"))).expect("good settings")
    }

    pub(crate) fn start(&self, index: u16) -> Running {
        Running::start(self.settings(index))
    }

    pub(crate) fn address(&self, index: u16) -> SocketAddr {
        let info = self.cluster.replica(ReplicaId(index)).expect("a replica");
        info.address.parse().expect("a socket address")
    }

    /// Opens a link to a replica, and sends no Hello.
    pub(crate) fn dial(
        &self,
        name: &str,
        index: u16,
    ) -> impl Future<Output = Result<Link, LinkError>> + use<> {
        let limits = LinkLimits {
            frame_bytes_max: PEER_FRAME_BYTES_MAX,
            queue_bytes_max: 2 * PEER_FRAME_BYTES_MAX,
        };
        let dialer = ReplicaDialer::bind(&self.local_identity(name), limits);
        let info = self
            .cluster
            .replica(ReplicaId(index))
            .expect("a replica")
            .clone();
        let cluster = self.cluster.clone();
        async move { Ok(dialer?.connect(&info, &cluster).await?.link) }
    }

    pub(crate) fn hello(&self, role: HelloRole) -> Hello {
        let context = self.cluster.configuration().signing_context();
        Hello {
            cluster: context.cluster,
            configuration: self.cluster.configuration().id(),
            role,
        }
    }

    pub(crate) fn client_hello(&self, session: u64) -> Hello {
        let session = Session(session);
        self.hello(HelloRole::Client { session })
    }

    pub(crate) fn replica_hello(&self, replica: u16, incarnation: u64) -> Hello {
        self.hello(HelloRole::Replica {
            replica: ReplicaId(replica),
            stream_next: 0,
            wal: reported_wal(Incarnation(incarnation), Lsn(0)),
        })
    }

    /// Connects to a replica, and sends this Hello.
    pub(crate) async fn greet(&self, name: &str, index: u16, hello: &Hello) -> (Link, HelloReply) {
        let mut link = self.dial(name, index).await.expect("a link");
        link.writer
            .try_send(codec::encode(hello))
            .expect("a Hello fits");
        let frame = next(&mut link).await.expect("the link is open");
        let reply = codec::decode_client(&frame.expect("an answer"));
        (link, reply.expect("a HelloReply"))
    }

    /// Connects the real client `w1`.
    pub(crate) async fn real_client(&self) -> Client {
        let config = Config::load(self.file("w1")).expect("good settings");
        Client::connect(config).await.expect("a quorum")
    }

    /// Connects a client session, which must be admitted.
    pub(crate) async fn client(&self, name: &str, index: u16, session: u64) -> Link {
        let (link, reply) = self.greet(name, index, &self.client_hello(session)).await;
        assert_matches!(reply, HelloReply::Ack { .. });
        link
    }
}

impl Running {
    pub(crate) fn start(settings: Settings) -> Self {
        let seen = Arc::new(RecordedInputs::default());
        let echo = Echo { seen: seen.clone() };
        let mut running = Self::start_with(settings, move |_options| echo.clone());
        running.seen = seen;
        running
    }

    /// Starts a replica with the real state machine.
    pub(crate) fn real(settings: Settings) -> Self {
        Self::start_with(settings, Replica::new)
    }

    pub(crate) fn start_with<M: StateMachine>(
        settings: Settings,
        machine: impl Fn(Options) -> M + Send + 'static,
    ) -> Self {
        let make = move |start: Start<'_>| Ok(machine(start.options));
        let replica = bts_cluster::Running::start(settings, make);
        Self {
            seen: Arc::default(),
            replica,
        }
    }

    /// Stops the replica, and returns how it ended.
    pub(crate) fn stop(mut self) -> Result<(), RunError> {
        self.replica.stop()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let ended = self.replica.stop();
        if !std::thread::panicking() {
            ended.expect("the replica stops cleanly");
        }
    }
}

impl RecordedInputs {
    fn add(&self, input: String) {
        self.inputs.send_modify(|inputs| inputs.push(input));
    }

    pub(crate) fn count(&self, input: &str) -> usize {
        let inputs = self.inputs.borrow();
        inputs.iter().filter(|seen| *seen == input).count()
    }

    /// Waits until the state machine has received this input.
    pub(crate) async fn wait(&self, input: &str) {
        let mut inputs = self.inputs.subscribe();
        let arrived = inputs.wait_for(|inputs| inputs.iter().any(|seen| seen == input));
        let arrived = timeout(TIMEOUT, arrived).await.is_ok();
        assert!(arrived, "no {input:?} among {:?}", self.inputs.borrow());
    }
}

pub(crate) fn command() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_bts-replica"));
    command.env("XDG_CONFIG_HOME", env!("CARGO_TARGET_TMPDIR"));
    command
}

/// Runs `bts-replica`, and asserts its exit code. Returns its standard output if it succeeds, and
/// otherwise its errors. Asserts that these contain `text`.
pub(crate) fn run(arguments: &[&dyn AsRef<OsStr>], code: i32, text: &str) -> String {
    let output = command().args(arguments).output().expect("it starts");
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    let printed = if code == 0 {
        output.stdout
    } else {
        output.stderr
    };
    let printed = String::from_utf8(printed).expect("text");
    assert!(printed.contains(text), "no {text:?}: {printed}");
    printed
}

pub(crate) async fn next(link: &mut Link) -> Result<Option<Vec<u8>>, LinkError> {
    let next = timeout(TIMEOUT, link.reader.next()).await;
    next.expect("something happens in time")
}

pub(crate) async fn end_of(link: &Link) -> String {
    let closed = timeout(TIMEOUT, link.closer.closed()).await;
    closed.expect("the link ends in time").to_string()
}

pub(crate) fn request(number: u64, body: ClientBody) -> Vec<u8> {
    codec::encode(&ClientRequest {
        request: RequestId(number),
        settled_below: TakeNumber(0),
        body,
    })
}

/// Sends a request, and returns the answer.
pub(crate) async fn ask(link: &mut Link, number: u64, body: ClientBody) -> Reply {
    let frame = request(number, body);
    link.writer.try_send(frame).expect("a request fits");
    let frame = next(link).await.expect("the link is open");
    codec::decode_client(&frame.expect("an answer")).expect("a Reply")
}

/// Returns a request that the state machine acknowledges.
pub(crate) fn ping() -> ClientBody {
    ping_with(0)
}

/// Returns the same request with this nonce.
pub(crate) fn ping_with(nonce: u64) -> ClientBody {
    ClientBody::StillEmpty {
        check: bts_core::ids::AbsenceCheckId(0),
        nonce,
    }
}

/// Connects session 1 of `w1` to replica 0 with plain QUIC instead of a `Link`, and sends the Hello
/// and the bytes in `then`.
pub(crate) async fn raw_hello(
    fixture: &Fixture,
    then: &[u8],
) -> (quinn::Connection, quinn::SendStream) {
    let config = bts_link::client_config(&fixture.local_identity("w1")).expect("settings of TLS");
    let any = "127.0.0.1:0".parse().expect("an address");
    let endpoint = quinn::Endpoint::client(any).expect("an endpoint");
    let connecting = endpoint.connect_with(config, fixture.address(0), "replica-0");
    let connection = connecting
        .expect("it can be dialed")
        .await
        .expect("a connection");
    let (mut send, mut recv) = connection.open_bi().await.expect("a stream");
    send.write_all(&bts_link::Versions::OURS.greeting())
        .await
        .expect("greeted");
    recv.read_exact(&mut [0; 8]).await.expect("greeted back");
    let hello = codec::encode(&fixture.client_hello(1));
    let length = u32::try_from(hello.len()).expect("a Hello is short");
    let bytes = [&length.to_le_bytes(), hello.as_slice(), then].concat();
    send.write_all(&bytes).await.expect("written");
    recv.read_exact(&mut [0; 8]).await.expect("an answer");
    // If the stream were closed, the replica could not answer.
    tokio::spawn(async move { while let Ok(Some(_)) = recv.read_chunk(1 << 16, true).await {} });
    (connection, send)
}

fn long_refusal() -> ReplyBody {
    let length = codec::encoded_len(&long_report());
    ReplyBody::Refused(Refused::Limit("x".repeat(length)))
}
