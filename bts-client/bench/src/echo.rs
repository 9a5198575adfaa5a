//! Clients and servers that only exchange messages, over the same QUIC and TLS as replicas. They measure the round-trip time, and
//! the CPU time of a message, for a given load.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bts_certs::directory::load_identity;
use bts_core::quorum::ClusterSize;
use bts_link::{
    Authenticated, Dialer, FrameWriter, Link, LinkLimits, Listener, LocalIdentity, replica_name,
};
use tokio::runtime::Builder;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::error::BenchError;
use crate::histogram::Histogram;
use crate::load::Load;
use crate::usage::cpu_of_this;

/// Bytes of a request and of its reply.
const BYTES: usize = 256;
/// Duration of the measurement, and of the warm-up before it.
const MEASURED: Duration = Duration::from_millis(400);
const WARM_UP: Duration = Duration::from_millis(100);
/// Time limit for connecting all clients, the warm-up and the measurement together.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Servers that send back each request, and the identity of their clients.
pub(crate) struct Echo {
    servers: Vec<Server>,
    client: LocalIdentity,
    size: ClusterSize,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Echoed {
    pub(crate) load: Load,
    /// Median time from a request to `n` servers until `q` have replied.
    pub(crate) took: Duration,
    /// CPU time to send and receive one message, of both sides together, if known.
    pub(crate) cpu: Option<Duration>,
}

#[derive(Default)]
struct Counts {
    ready: AtomicU64,
    answers: AtomicU64,
    took: Mutex<Histogram>,
}

impl Echo {
    /// Starts the servers, with the certificates of the replicas in `directory`.
    pub(crate) fn start(
        directory: &Path,
        client: LocalIdentity,
        size: ClusterSize,
    ) -> Result<Self, BenchError> {
        let server = |index: usize| {
            let name = replica_name(u32::try_from(index).unwrap_or(u32::MAX));
            Server::start(identity(directory, &name)?).map_err(|error| failed(&error))
        };
        let servers = (0..size.replicas()).map(server).collect::<Result<_, _>>()?;
        Ok(Self {
            servers,
            client,
            size,
        })
    }

    /// Measures a load. All clients share one thread.
    pub(crate) async fn measure(&self, load: Load) -> Result<Echoed, BenchError> {
        let counts = Arc::new(Counts::default());
        let addresses: Vec<_> = self.servers.iter().map(|server| server.address).collect();
        let clients = (0..load.clients).map(|_| EchoClient {
            local: self.client.clone(),
            addresses: addresses.clone(),
            quorum: self.size.quorum(),
            in_flight: load.in_flight,
            counts: Arc::clone(&counts),
        });
        let clients: Vec<_> = clients.collect();
        let asking = TaskThread::start("bts-ask", async move {
            let mut asking = JoinSet::new();
            clients.into_iter().for_each(|client| {
                asking.spawn(client.ask());
            });
            match asking.join_next().await {
                Some(Ok(Err(failure))) => failure.to_string(),
                _ => "a client ended".into(),
            }
        });
        let mut asking = asking.map_err(|error| failed(&error))?;
        let all = u64::try_from(load.clients).unwrap_or(u64::MAX);
        let ready = async {
            while counts.ready.load(Ordering::Relaxed) < all {
                sleep(Duration::from_millis(5)).await;
            }
            sleep(WARM_UP).await;
            counts.take();
            let cpu = cpu_of_this();
            sleep(MEASURED).await;
            let spent = cpu_of_this()
                .zip(cpu)
                .map(|(after, before)| after.saturating_sub(before));
            (spent, counts.take())
        };
        let (spent, (answers, took)) = tokio::select! {
            measured = timeout(TIMEOUT, ready) => {
                measured.map_err(|_| failed(&"the clients do not connect"))?
            }
            why = asking.ended() => return Err(failed(&why)),
        };
        let messages = u32::try_from(2 * answers).unwrap_or(u32::MAX);
        let took = took.per_mille(500);
        Ok(Echoed {
            load,
            took: took.ok_or_else(|| failed(&"no echo came back"))?,
            cpu: spent.and_then(|spent| spent.checked_div(messages)),
        })
    }
}

impl Counts {
    /// Returns the number of replies since the last call, and the round-trip times.
    fn take(&self) -> (u64, Histogram) {
        let mut took = self.took.lock().unwrap_or_else(PoisonError::into_inner);
        let took = std::mem::take(&mut *took);
        (self.answers.swap(0, Ordering::Relaxed), took)
    }
}

struct EchoClient {
    local: LocalIdentity,
    addresses: Vec<SocketAddr>,
    quorum: usize,
    in_flight: usize,
    counts: Arc<Counts>,
}

impl EchoClient {
    /// Sends requests until it is dropped, `in_flight` at a time.
    async fn ask(self) -> Result<(), BenchError> {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let dialer = Dialer::bind(any, &self.local, LinkLimits::default());
        let dialer = dialer.map_err(|error| failed(&error))?;
        let (replies, mut answers) = mpsc::unbounded_channel();
        let (mut writers, mut readers) = (Vec::new(), JoinSet::new());
        for (index, address) in (0..).zip(&self.addresses) {
            let peer = dialer.connect(*address, &replica_name(index)).await;
            let Authenticated { link, .. } = peer.map_err(|error| failed(&error))?;
            let (mut reader, writer, closer) = link.split();
            writers.push(writer);
            let replies = replies.clone();
            readers.spawn(async move {
                let _open = closer;
                while let Ok(true) = reader.more().await {
                    while let Ok(Some(frame)) = reader.arrived() {
                        // Fails only after the end of the measurement.
                        let _ = replies.send(frame.first_chunk::<8>().copied().unwrap_or_default());
                    }
                }
            });
        }
        self.counts.ready.fetch_add(1, Ordering::Relaxed);
        let (mut open, mut next) = (BTreeMap::new(), 0_u64..);
        let mut ask = |open: &mut BTreeMap<_, _>| {
            let request = next.next().unwrap_or_default().to_le_bytes();
            open.insert(request, (Instant::now(), 0));
            to_all(&writers, request)
        };
        loop {
            while open.len() < self.in_flight {
                ask(&mut open)?;
            }
            let Some(first) = answers.recv().await else {
                return Ok(());
            };
            let mut answer = Some(first);
            while let Some(request) = answer {
                self.counts.answers.fetch_add(1, Ordering::Relaxed);
                answer = answers.try_recv().ok();
                let Some((began, answered)) = open.get_mut(&request) else {
                    continue;
                };
                *answered += 1;
                if *answered == self.quorum {
                    let took = self.counts.took.lock();
                    took.unwrap_or_else(PoisonError::into_inner)
                        .add(began.elapsed());
                    open.remove(&request);
                }
            }
        }
    }
}

pub(crate) fn failed(error: &dyn std::fmt::Display) -> BenchError {
    BenchError::failed(format!("cannot measure the minimum costs: {error}"))
}

pub(crate) fn identity(directory: &Path, name: &str) -> Result<LocalIdentity, BenchError> {
    load_identity(directory, name).map_err(|error| failed(&error))
}

fn to_all(writers: &[FrameWriter], request: [u8; 8]) -> Result<(), BenchError> {
    let mut frame = [0; BYTES];
    frame[..request.len()].copy_from_slice(&request);
    writers
        .iter()
        .try_for_each(|writer| writer.try_send(frame))
        .map_err(|error| failed(&error))
}

/// A task with its own thread. It stops when this handle is dropped.
struct TaskThread {
    stop: Option<oneshot::Sender<()>>,
    ended: oneshot::Receiver<String>,
    thread: Option<JoinHandle<()>>,
}

impl TaskThread {
    /// Starts a task. If `work` ends early, its output is the reason.
    fn start(name: &str, work: impl Future<Output = String> + Send + 'static) -> io::Result<Self> {
        let (stop, stopped) = oneshot::channel::<()>();
        let (end_reason, ended) = oneshot::channel();
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let thread = std::thread::Builder::new().name(name.into());
        let thread = thread.spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    // Fails only if the handle is dropped.
                    why = work => drop(end_reason.send(why)),
                    _ = stopped => {}
                }
            });
        })?;
        Ok(Self {
            stop: Some(stop),
            ended,
            thread: Some(thread),
        })
    }

    async fn ended(&mut self) -> String {
        let why = (&mut self.ended).await;
        why.unwrap_or_else(|_| "a thread of the echo ended".into())
    }
}

impl Drop for TaskThread {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            // A panic has already been printed.
            let _ = thread.join();
        }
    }
}

/// A server that sends back each request.
struct Server {
    address: SocketAddr,
    _serving: TaskThread,
}

impl Server {
    fn start(local: LocalIdentity) -> io::Result<Self> {
        let (sender, address) = std::sync::mpsc::channel();
        let serving = TaskThread::start("bts-echo", async move {
            let any = SocketAddr::from(([127, 0, 0, 1], 0));
            let bound = Listener::bind(any, &local, LinkLimits::default())
                .and_then(|listener| Ok((listener.local_addr()?, listener)));
            // Sending fails only if nobody waits for the address any more.
            match bound {
                Ok((address, listener)) => {
                    let _ = sender.send(Ok(address));
                    serve(listener).await;
                }
                Err(error) => drop(sender.send(Err(io::Error::other(error)))),
            }
            "an echo server ended".into()
        })?;
        let ended = |_| io::Error::other("the thread of an echo server ended");
        Ok(Self {
            address: address.recv().map_err(ended)??,
            _serving: serving,
        })
    }
}

async fn serve(mut listener: Listener) {
    let mut links = JoinSet::new();
    while let Some(peer) = listener.accept().await {
        links.spawn(answer(peer.link));
    }
}

async fn answer(link: Link) {
    let (mut reader, writer, _closer) = link.split();
    while let Ok(true) = reader.more().await {
        while let Ok(Some(frame)) = reader.arrived() {
            if writer.try_send(frame).is_err() {
                return;
            }
        }
    }
}
