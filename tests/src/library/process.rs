//! A simulated process, which can sleep and crash between any two polls of its futures.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bts_client::host::{self, LinkEvent, SimulatedHost};
use bts_core::ids::{ClientId, ReplicaId};
use bts_core::message::ClientRequest;
use bts_link::Exchange;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep};

use super::network::Order;
use super::plan::EPOCH;
use crate::kit::rng::Rng;

/// The time for one request about files.
const FILE_DELAY: Duration = Duration::from_millis(2);

#[derive(Debug)]
pub(super) struct Process {
    pub(super) number: usize,
    /// The name of its client.
    pub(super) name: &'static str,
    began: Instant,
    /// How far the wall clock is ahead.
    lead: Mutex<Duration>,
    rng: Mutex<Rng>,
    state: Mutex<State>,
    crashed: Notify,
    orders: mpsc::UnboundedSender<Order>,
    state_dir: PathBuf,
}

#[derive(Debug)]
enum State {
    Awake,
    /// These futures have been woken meanwhile.
    Asleep(Vec<Waker>),
    /// No future runs again, and no destructor before the end of the run.
    Crashed,
}

impl Process {
    pub(super) fn new(
        number: usize,
        name: &'static str,
        began: Instant,
        rng: Rng,
        orders: mpsc::UnboundedSender<Order>,
        state_dir: PathBuf,
    ) -> Self {
        Self {
            number,
            name,
            began,
            lead: Mutex::default(),
            rng: Mutex::new(rng),
            state: Mutex::new(State::Awake),
            crashed: Notify::new(),
            orders,
            state_dir,
        }
    }

    /// Runs a program in this process. Returns `None` if the process crashes first.
    pub(super) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        program: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let running = tokio::spawn(host::within(Arc::clone(self) as _, program));
        tokio::select! {
            biased;
            output = running => output.ok(),
            () = self.crashed.notified() => None,
        }
    }

    pub(super) fn advance_clock(&self, by: Duration) {
        *self.lead.lock().expect("not poisoned") += by;
    }

    pub(super) fn is_awake(&self) -> bool {
        matches!(*self.state(), State::Awake)
    }

    pub(super) fn fall_asleep(&self) {
        *self.state() = State::Asleep(Vec::new());
    }

    pub(super) fn wake(&self) {
        let mut state = self.state();
        if let State::Asleep(woken) = &mut *state {
            woken.drain(..).for_each(Waker::wake);
            *state = State::Awake;
        }
    }

    pub(super) fn crash(&self) {
        *self.state() = State::Crashed;
        self.order(Order::Crash(self.number));
        self.crashed.notify_one();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("not poisoned")
    }

    fn order(&self, order: Order) {
        // The network ends first.
        let _ = self.orders.send(order);
    }
}

impl SimulatedHost for Process {
    fn uptime(&self) -> Duration {
        self.began.elapsed()
    }

    fn since_1970(&self) -> Duration {
        // Real processes do not start in the same microsecond, from which they derive their
        // sessions.
        let lead = *self.lead.lock().expect("not poisoned");
        EPOCH + lead + self.uptime() + Duration::from_micros(self.number as u64)
    }

    fn seed(&self) -> [u8; 32] {
        self.rng.lock().expect("not poisoned").bytes()
    }

    fn state_dir(&self) -> PathBuf {
        self.state_dir.clone()
    }

    fn poll_awake(&self, context: &mut Context<'_>) -> Poll<()> {
        match &mut *self.state() {
            State::Awake => return Poll::Ready(()),
            State::Asleep(woken) => woken.push(context.waker().clone()),
            State::Crashed => {}
        }
        Poll::Pending
    }

    fn connect(&self, client: ClientId) -> mpsc::UnboundedReceiver<LinkEvent> {
        let (sender, events) = mpsc::unbounded_channel();
        self.order(Order::Connect(self.number, client, sender));
        events
    }

    fn send(&self, to: ReplicaId, request: Arc<ClientRequest>) {
        self.order(Order::Send(self.number, to, request));
    }

    fn connect_for_files(&self, to: ReplicaId, mut exchanges: mpsc::UnboundedReceiver<Exchange>) {
        let (number, orders) = (self.number, self.orders.clone());
        tokio::spawn(async move {
            while let Some(exchange) = exchanges.recv().await {
                sleep(FILE_DELAY).await;
                let _ = orders.send(Order::File(number, to, Box::new(exchange)));
            }
        });
    }
}
