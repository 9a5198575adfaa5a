//! Tests of the driver with a store that can fail: the order of inputs, writes and syncs. The tests
//! of the supervisor cover the acceptance of the write-ahead log, and crashes.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use bts_certs::deployment::settings_path;
use bts_core::crypto::sign::{BatchSignature, SignedBytes};
use bts_core::ids::{Incarnation, Lsn};
use bts_core::peer_wals::{KnownWal, Peers, ReportedWal};
use bts_core::replica::{DiskState, Record};
use bts_core::supervisor::WriteBatch;

use super::*;
use crate::inbox::Sender;
use crate::settings::Settings;
use crate::store::{Records, Store, io_error};

mod clients;

#[tokio::test]
async fn driver_reports_each_batch_once_after_its_sync() {
    let (mut driver, trace) = driver(StoreFault::Never);
    let lane = driver.shared.inbox.lane(Sender::Replica(PEER));
    for _ in 0..3 {
        lane.send_now(Arrival::Peer(PEER, message(), None));
    }
    let inputs = ["input", "input", "input"];
    let synced = ["write 3", "synced 3"];
    let expected = [&inputs[..], &synced[..]].concat();
    run_until(&mut driver, wait_for_length(&trace, expected.len())).await;
    assert_eq!(*trace.lock().expect("nobody panicked"), expected);
}

/// A sender with expensive inputs does not delay the answers to others.
#[tokio::test]
async fn driver_charges_the_time_of_an_input_to_its_sender() {
    let (mut driver, trace) = driver(StoreFault::Never);
    for peer in [PEER, EXPENSIVE] {
        let lane = driver.shared.inbox.lane(Sender::Replica(peer));
        (0..5).for_each(|_| lane.send_now(Arrival::Peer(peer, message(), None)));
    }
    // So the expensive sender begins.
    driver
        .shared
        .inbox
        .charge(Sender::Replica(PEER), Duration::ZERO);
    let traced = |of: &str| -> Vec<String> {
        let trace = trace.lock().expect("nobody panicked");
        trace
            .iter()
            .filter(|what| what.contains(of))
            .cloned()
            .collect()
    };
    let all = async {
        while traced("input").len() < 10 || traced("write").is_empty() {
            tokio::task::yield_now().await;
        }
    };
    run_until(&mut driver, all).await;
    let mut expected = ["input"; 5].to_vec();
    expected.extend(["expensive input"; 5]);
    expected.swap(0, 5);
    assert_eq!(traced("input"), expected);
    assert_eq!(traced("write")[0], "write 1", "the batch ends after it");
}

#[tokio::test]
async fn driver_ignores_a_peer_for_a_while_after_a_forgery() {
    let (mut driver, trace) = driver(StoreFault::Never);
    driver.on_event(Event::Forged {
        by: Principal::Replica(EXPENSIVE),
        what: bts_core::invalid::InvalidMessage::WrongInstance,
    });
    let send =
        |driver: &mut Driver<_, _>, peer| driver.on_arrival(Arrival::Peer(peer, message(), None));
    assert!(driver.shared.is_muted(EXPENSIVE));
    let far_away = Instant::now() + Duration::from_secs(3600);
    driver.shared.mute(EXPENSIVE, far_away);
    send(&mut driver, EXPENSIVE);
    send(&mut driver, PEER);
    driver.shared.mute(EXPENSIVE, Instant::now());
    send(&mut driver, EXPENSIVE);
    let trace = trace.lock().expect("nobody panicked");
    assert!(trace.ends_with(&["input".into(), "expensive input".into()]));
    assert_eq!(
        trace
            .iter()
            .filter(|step| step.contains("expensive"))
            .count(),
        1
    );
}

/// Background work that is always due must leave time for the inbox.
#[tokio::test]
async fn driver_r73_pauses_after_a_tick_for_as_long_as_it_took() {
    let (mut driver, _) = driver(StoreFault::Never);
    driver.machine.deadline = Some(Time::ZERO);
    let before = Instant::now();
    driver.on_tick();
    assert!(driver.wake_at() >= before + Duration::from_millis(10));
}

#[tokio::test]
async fn driver_stops_without_acknowledging_if_the_store_fails() {
    let (mut driver, trace) = driver(StoreFault::Write);
    let lane = driver.shared.inbox.lane(Sender::Replica(PEER));
    lane.send_now(Arrival::Peer(PEER, message(), None));
    let error = driver.run().await.expect_err("the store is broken");
    assert!(error.to_string().contains("broken"), "{error}");
    assert_eq!(*trace.lock().expect("nobody panicked"), ["input"]);
}

/// when the disk is full, the driver restores the machine from the durable records. It tells
/// the machine that nothing can be stored, and later that disk space was freed.
#[tokio::test]
async fn driver_freezes_while_the_store_is_full_and_then_resumes() {
    let (mut driver, trace) = driver(StoreFault::Full);
    let lane = driver.shared.inbox.lane(Sender::Replica(PEER));
    lane.send_now(Arrival::Peer(PEER, message(), None));
    let work = async {
        wait_for_length(&trace, 5).await;
        lane.send_now(Arrival::Peer(PEER, message(), None));
        wait_for_length(&trace, 8).await;
    };
    run_until(&mut driver, work).await;
    let expected = [
        "input",
        "restored",
        "full",
        "still full",
        "normal",
        "input",
        "write 1",
        "synced 1",
    ];
    assert_eq!(*trace.lock().expect("nobody panicked"), expected);
}

/// the driver tells the machine that only the headroom is left. Then the driver writes empty
/// batches until they have freed enough disk space.
#[tokio::test]
async fn driver_frees_disk_space_when_the_store_uses_its_headroom() {
    let (mut driver, trace) = driver(StoreFault::Low);
    let lane = driver.shared.inbox.lane(Sender::Replica(PEER));
    lane.send_now(Arrival::Peer(PEER, message(), None));
    run_until(&mut driver, wait_for_length(&trace, 6)).await;
    let expected = ["input", "write 1", "synced 1", "low", "write 0", "normal"];
    assert_eq!(*trace.lock().expect("nobody panicked"), expected);
}

/// an idle replica writes nothing, and must still report a low disk.
#[tokio::test]
async fn driver_measures_the_disk_at_the_start() {
    let (mut driver, trace) = driver(StoreFault::LowAtStart);
    run_until(&mut driver, wait_for_length(&trace, 3)).await;
    let expected = ["low", "write 0", "normal"];
    assert_eq!(*trace.lock().expect("nobody panicked"), expected);
}

/// The driver stores how far a peer's write-ahead log is durable, even if the replica itself logs
/// nothing.
#[tokio::test]
async fn driver_a8_stores_how_far_the_log_of_a_peer_is_durable() {
    let known = KnownWal {
        incarnation: Incarnation(2),
        position: Lsn(3),
        run: None,
        witnessed: Lsn(0),
    };
    let peers = [(PEER, known)].into();
    let (mut driver, trace) = driver_knowing(peers, 4, StoreFault::Never);
    let lane = driver.shared.inbox.lane(Sender::Replica(PEER));
    let reported = async {
        while trace.lock().expect("nobody panicked").is_empty() {
            lane.send_now(Arrival::Peer(PEER, message(), None));
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    run_until(&mut driver, reported).await;
    assert_eq!(*trace.lock().expect("nobody panicked"), ["peer up to l9"]);
}

const PEER: ReplicaId = ReplicaId(1);
/// A peer whose inputs take 10 ms each. Inputs of others take no time.
const EXPENSIVE: ReplicaId = ReplicaId(2);
type Trace = Arc<Mutex<Vec<String>>>;

#[derive(Clone, Copy, PartialEq)]
enum StoreFault {
    Never,
    Write,
    /// The first batch finds the disk full.
    Full,
    /// After the first batch, only the headroom is left.
    Low,
    /// Only the headroom is left until the first batch.
    LowAtStart,
}

/// Logs one record per message.
struct Logger {
    trace: Trace,
    last: u64,
    deadline: Option<Time>,
    clock: Arc<AtomicU64>,
}

impl StateMachine for Logger {
    fn handle(&mut self, _now: Time, input: Input, out: &mut Outputs) {
        match input {
            Input::Behind(_) | Input::Serve(_) => return,
            Input::Tick => {
                self.clock.fetch_add(10, Ordering::Relaxed);
                return;
            }
            Input::Synced(lsn) => return push(&self.trace, format!("synced {}", lsn.0)),
            Input::Disk(DiskState::Full(_)) => return push(&self.trace, "full".into()),
            Input::Disk(DiskState::Low(_)) => return push(&self.trace, "low".into()),
            Input::Disk(DiskState::Normal) => return push(&self.trace, "normal".into()),
            Input::Client(_, request) => {
                self.clock.fetch_add(1, Ordering::Relaxed);
                push(&self.trace, request.body.name().into());
            }
            Input::Peer(EXPENSIVE, _) => {
                self.clock.fetch_add(10, Ordering::Relaxed);
                push(&self.trace, "expensive input".into());
            }
            _ => push(&self.trace, "input".into()),
        }
        self.last += 1;
        let record = Record::Entry(empty_entry(), None);
        out.records.push((Lsn(self.last), record));
    }

    fn deadline(&self) -> Option<(Time, &'static str)> {
        self.deadline.map(|at| (at, "a test"))
    }

    fn stream_next(&self, _peer: ReplicaId) -> u64 {
        0
    }
}

struct TracedStore {
    trace: Trace,
    failing: StoreFault,
    last: Option<Lsn>,
    was_probed: bool,
    is_low: bool,
}

impl Store for TracedStore {
    fn replay(&mut self, read: &mut dyn FnMut(Records<'_>)) -> Result<u64, StoreError> {
        read(&mut std::iter::empty());
        Ok(0)
    }

    fn write(&mut self, batch: WriteBatch) -> Result<Option<Lsn>, StoreError> {
        match std::mem::replace(&mut self.failing, StoreFault::Never) {
            StoreFault::Never | StoreFault::LowAtStart => self.is_low = false,
            StoreFault::Low => self.is_low = true,
            StoreFault::Write => return Err(StoreError::Other("broken".into())),
            StoreFault::Full => return Err(full()),
        }
        if let Some(known) = batch.peers.as_ref().and_then(|peers| peers.get(&PEER)) {
            push(&self.trace, format!("peer up to {}", known.position));
            return Ok(self.last);
        }
        push(&self.trace, format!("write {}", batch.records.len()));
        self.last = batch.records.last().map(|(lsn, _)| *lsn).or(self.last);
        Ok(self.last)
    }

    fn disk_state(&mut self) -> Result<DiskState, StoreError> {
        Ok(if self.is_low {
            DiskState::Low("the disk is full".into())
        } else {
            DiskState::Normal
        })
    }

    fn probe_disk(&mut self) -> Result<DiskState, StoreError> {
        if std::mem::replace(&mut self.was_probed, true) {
            return self.disk_state();
        }
        push(&self.trace, "still full".into());
        Err(full())
    }

    fn unreplayable(&self, why: Unreplayable) -> StoreError {
        panic!("{why}")
    }

    fn close(self: Box<Self>) -> Result<(), StoreError> {
        Ok(())
    }
}

fn full() -> StoreError {
    io_error("store".as_ref(), "write")(std::io::ErrorKind::StorageFull.into())
}

type LoggerFactory = Box<dyn FnMut(Start<'_>) -> Result<Logger, Unreplayable>>;

/// Runs the driver until the future completes.
async fn run_until<T>(
    driver: &mut Driver<Logger, LoggerFactory>,
    end: impl Future<Output = T>,
) -> T {
    tokio::select! {
        ended = driver.run() => panic!("{ended:?}"),
        value = tokio::time::timeout(Duration::from_secs(60), end) => value.expect("it ends in time"),
    }
}

fn driver(failing: StoreFault) -> (Driver<Logger, LoggerFactory>, Trace) {
    driver_knowing(Peers::new(), 1, failing)
}

fn driver_knowing(
    peers: Peers,
    replicas: u32,
    failing: StoreFault,
) -> (Driver<Logger, LoggerFactory>, Trace) {
    let trace = Trace::default();
    let store = TracedStore {
        trace: trace.clone(),
        failing,
        last: None,
        was_probed: false,
        is_low: failing == StoreFault::LowAtStart,
    };
    let shared = Arc::new(Shared::new(settings_among(replicas)));
    let options = crate::state_machine::options(&shared.settings);
    let opened = Opened {
        log: None,
        store: Box::new(store),
        wal: ReportedWal::default(),
        peers,
        is_accepted: true,
    };
    let (machine_trace, mut starts) = (trace.clone(), 0);
    let clock = Arc::new(AtomicU64::new(0));
    let milliseconds = clock.clone();
    let make: LoggerFactory = Box::new(move |_| {
        starts += 1;
        if starts > 1 {
            push(&machine_trace, "restored".into());
        }
        Ok(Logger {
            trace: machine_trace.clone(),
            last: 0,
            deadline: None,
            clock: clock.clone(),
        })
    });
    let factory = MachineFactory { options, make };
    let monitor = Monitor::new(&shared.settings);
    let mut driver = Driver::start(shared, opened, factory, monitor).expect("it starts");
    driver.clock = Box::new(move || Duration::from_millis(milliseconds.load(Ordering::Relaxed)));
    (driver, trace)
}

pub(crate) fn settings() -> Settings {
    settings_among(1)
}

/// Returns the settings of the first replica in a cluster of this size.
fn settings_among(replicas: u32) -> Settings {
    let plan = bts_cluster::in_memory(replicas, &[]).expect("free ports");
    let dir = bts_cluster::create_files(&plan).expect("a deployment");
    let settings = Settings::load(&settings_path(dir.path(), "replica-0"));
    Settings {
        listen: "127.0.0.1:0".parse().expect("an address"),
        ..settings.expect("good settings")
    }
}

fn empty_entry() -> SignedBytes {
    SignedBytes {
        payload: Vec::new(),
        signer: PublicKey([0; 32]),
        signature: BatchSignature {
            of_root: [0; 64],
            path: Vec::new(),
        },
    }
}

fn message() -> PeerMessage {
    PeerMessage::Applied {
        after: 0,
        items: Vec::new(),
        durable: KnownWal {
            incarnation: Incarnation(2),
            position: Lsn(9),
            ..KnownWal::default()
        },
    }
}

fn push(trace: &Trace, what: String) {
    trace.lock().expect("nobody panicked").push(what);
}

async fn wait_for_length(trace: &Trace, length: usize) {
    while trace.lock().expect("nobody panicked").len() < length {
        tokio::task::yield_now().await;
    }
}
