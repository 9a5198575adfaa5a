//! What the programs of a run share: the plan, the ledger, random numbers, and the means to start
//! processes.

use std::future::poll_fn;
use std::path::Path;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;
use std::time::Duration;

use bts_client::tasks::Tasks;
use bts_client::{Client, PublicKey, Space};
use tempfile::TempDir;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::ledger::Ledger;
use super::network::{Action, Configs, Order};
use super::plan::{Plan, WORKERS};
use super::process::Process;
use super::tree::{Checked, Tree};
use crate::kit::rng::Rng;
use crate::sim::world::World;

/// The names of the queue of ordinary tasks, and of that of checked ones.
pub(super) const ORDINARY: &str = "ordinary";
pub(super) const CHECKED: &str = "checked";

/// Inputs and results are texts that begin with the number of the input.
pub(super) type Queue = Tasks<String, String>;

#[derive(Debug)]
pub(super) struct Lab {
    pub(super) plan: Plan,
    /// Becomes true when the collection has ended.
    pub(super) is_over: watch::Sender<bool>,
    began: Instant,
    configs: Mutex<Configs>,
    orders: mpsc::UnboundedSender<Order>,
    rng: Mutex<Rng>,
    ledger: Mutex<Ledger>,
    tree: Mutex<Tree>,
    processes: Mutex<Vec<(Arc<Process>, Faults)>>,
    scratch: TempDir,
}

/// The faults that may hit a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Faults {
    None,
    Sleeps,
    SleepsAndCrashes,
}

/// The view of a program: its process, with its client.
#[derive(Clone, Debug)]
pub(super) struct Program {
    pub(super) lab: Arc<Lab>,
    pub(super) process: Arc<Process>,
    pub(super) client: Client,
    pub(super) space: Space,
}

impl Lab {
    pub(super) fn new(
        plan: Plan,
        configs: Configs,
        orders: mpsc::UnboundedSender<Order>,
        prints: bool,
    ) -> Self {
        let ledger = Ledger::new(&plan, prints);
        ledger.trace(|| format!("{plan:?}"));
        Self {
            rng: Mutex::new(Rng::new(plan.seed ^ 0x1ab)),
            tree: Mutex::new(Tree::draw(Rng::new(plan.seed ^ 0x7ee))),
            plan,
            is_over: watch::Sender::new(false),
            began: Instant::now(),
            configs: Mutex::new(configs),
            orders,
            ledger: Mutex::new(ledger),
            processes: Mutex::default(),
            scratch: TempDir::with_prefix("bts-library-").expect("a temporary directory"),
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Returns the directory for the files of the programs.
    pub(super) fn scratch(&self) -> &Path {
        self.scratch.path()
    }

    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().expect("not poisoned")
    }

    pub(super) fn tree(&self) -> MutexGuard<'_, Tree> {
        self.tree.lock().expect("not poisoned")
    }

    /// Records the violation that a check has found.
    pub(super) fn check(&self, checked: Checked) {
        if let Err(broken) = checked {
            self.ledger().violate(broken);
        }
    }

    /// Returns a new generator of random numbers.
    pub(super) fn rng(&self) -> Rng {
        self.rng.lock().expect("not poisoned").fork()
    }

    pub(super) fn order(&self, order: Order) {
        // The network ends first.
        let _ = self.orders.send(order);
    }

    /// Lets the network run a function on its world.
    pub(super) async fn in_world<T: Send + 'static>(
        &self,
        act: impl FnOnce(&mut World) -> T + Send + 'static,
    ) -> T {
        let (reply, output) = oneshot::channel();
        let action = Box::new(|world: &mut World| drop(reply.send(act(world))));
        self.order(Order::Act(Action(action)));
        output.await.expect("the network ends last")
    }

    /// Replaces the cluster by one that starts from its backup. All processes must have ended.
    pub(super) async fn restore(&self) {
        // Their last requests arrive meanwhile.
        sleep(Duration::from_secs(1)).await;
        let (reply, configs) = oneshot::channel();
        self.order(Order::Restore(reply));
        let configs = configs.await.expect("the network ends last");
        *self.configs() = configs;
        let mut ledger = self.ledger();
        ledger.trace(|| "FAULT restore".into());
        ledger.mark("restore after a step");
    }

    pub(super) fn crash_all(&self) {
        for (process, _) in self.processes.lock().expect("not poisoned").iter() {
            process.crash();
        }
    }

    pub(super) fn key_of(&self, name: &str) -> PublicKey {
        PublicKey(self.configs()[name].identity().key)
    }

    /// Returns the processes that are awake, and that faults may hit.
    pub(super) fn victims(&self) -> Vec<(Arc<Process>, Faults)> {
        let mut all = self.processes.lock().expect("not poisoned").clone();
        all.retain(|(process, faults)| process.is_awake() && *faults != Faults::None);
        all
    }

    /// Returns a random time of at most this many seconds in a run of minutes.
    pub(super) fn up_to(&self, seconds: u64) -> Duration {
        let time = Duration::from_millis(self.rng().below(seconds * 1000));
        self.plan.scaled(time)
    }

    pub(super) fn has_faults(&self) -> bool {
        self.now() < self.plan.fault_time()
    }

    /// Waits until no further fault begins.
    pub(super) async fn after_faults(&self) {
        sleep_until(self.began + self.plan.fault_time()).await;
    }

    pub(super) async fn after_collection(&self) {
        let _ = self.is_over.subscribe().wait_for(|is_over| *is_over).await;
    }

    /// Waits for the first violation.
    pub(super) async fn violation(&self) -> String {
        let violated = Arc::clone(&self.ledger().violated);
        violated.notified().await;
        self.ledger().violation.clone().unwrap_or_default()
    }

    /// Runs a program in a new process, and closes its client afterwards. Returns `None` if the
    /// process crashes.
    pub(super) async fn run<T, F>(
        self: &Arc<Self>,
        name: &'static str,
        faults: Faults,
        program: impl FnOnce(Program) -> F + Send + 'static,
    ) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send,
    {
        let process = self.add_process(name, faults);
        let lab = Arc::clone(self);
        let own = Arc::clone(&process);
        let running = async move {
            let config = lab.configs()[name].clone();
            let client = Client::start(config).expect("a simulated client");
            let space = client.space("lab").expect("a good name");
            let output = program(Program {
                lab,
                process: own,
                client: client.clone(),
                space,
            })
            .await;
            client.close().await;
            output
        };
        let output = process.run(running).await;
        process.crash();
        output
    }

    /// Runs a program, and starts it again a little later whenever its process crashes.
    pub(super) async fn run_to_end<T, F>(
        self: &Arc<Self>,
        name: &'static str,
        faults: Faults,
        program: impl FnOnce(Program) -> F + Clone + Send + 'static,
    ) -> T
    where
        T: Send + 'static,
        F: Future<Output = T> + Send,
    {
        loop {
            if let Some(output) = self.run(name, faults, program.clone()).await {
                return output;
            }
            sleep(Duration::from_millis(self.rng().below(10_000))).await;
        }
    }

    /// Awaits a call. While there are faults, sometimes drops it at one of its first awaits, and
    /// returns `None`.
    pub(super) async fn sometimes_cancelled<T>(&self, call: impl Future<Output = T>) -> Option<T> {
        let mut rng = self.rng();
        let mut polls_left = if self.has_faults() && rng.chance(150) {
            rng.between(1, 6)
        } else {
            u64::MAX
        };
        let mut call = pin!(call);
        let limited = poll_fn(|context| {
            polls_left -= 1;
            match call.as_mut().poll(context) {
                Poll::Pending if polls_left == 0 => Poll::Ready(None),
                polled => polled.map(Some),
            }
        });
        let output = limited.await;
        if output.is_none() {
            self.ledger().mark("call cancelled");
        }
        output
    }

    /// Polls a call at most this often, and drops it a few round trips later at most. So its answer
    /// may have arrived unseen.
    pub(super) async fn cut_after<T>(
        &self,
        mut polls_left: u64,
        call: impl Future<Output = T>,
    ) -> Option<T> {
        let mut call = Box::pin(call);
        let limited = poll_fn(|context| {
            if polls_left == 0 {
                return Poll::Pending;
            }
            polls_left -= 1;
            call.as_mut().poll(context)
        });
        let round_trips = self.rng().one_of([1, 3, 10]);
        let time = self.rng().below(2 * round_trips * self.plan.delay_us.1);
        timeout(Duration::from_micros(time), limited).await.ok()
    }

    fn configs(&self) -> MutexGuard<'_, Configs> {
        self.configs.lock().expect("not poisoned")
    }

    fn add_process(&self, name: &'static str, faults: Faults) -> Arc<Process> {
        let mut all = self.processes.lock().expect("not poisoned");
        let orders = self.orders.clone();
        let process = Arc::new(Process::new(
            all.len(),
            name,
            self.began,
            self.rng(),
            orders,
            self.scratch().join(name),
        ));
        all.push((Arc::clone(&process), faults));
        process
    }
}

impl Program {
    /// Returns the queue of ordinary tasks.
    pub(super) fn queue(&self) -> Queue {
        self.queue_in(&self.space)
    }

    /// Returns the queue of ordinary tasks, with the settings of this handle of the space.
    pub(super) fn queue_in(&self, space: &Space) -> Queue {
        self.queue_of(space)
    }

    /// Works like [`queue_in`](Self::queue_in), with another type of inputs.
    pub(super) fn queue_of<T>(&self, space: &Space) -> Tasks<T, String> {
        let mut queue = space.tasks(ORDINARY);
        let honest = ["alice", "bob"].into_iter().chain(WORKERS);
        let honest = honest.map(|name| self.lab.key_of(name));
        if self.lab.plan.names_workers {
            queue = queue.with_workers(honest.clone());
        }
        if self.lab.plan.is_trusting {
            queue.trust(honest).allow_any_worker()
        } else {
            queue
        }
    }
}
