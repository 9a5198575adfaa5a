//! The threads on which the clients of this process communicate with replicas. Many clients share few threads. A thread
//! that handles several waiting messages at once needs less CPU time than several threads that wake for one message each.
//!
//! A thread starts with its first client, and ends with its last one. Each client is a separate task, so a panic ends only one
//! client.

use std::io;
use std::sync::{Arc, Mutex, mpsc};
use std::thread::{self, available_parallelism};

use tokio::runtime::{Builder, EnterGuard, Handle};
use tokio::sync::oneshot;

use crate::mutex::lock;

/// The assignment of one client to a thread.
#[derive(Debug)]
pub(crate) struct ThreadSlot {
    threads: &'static Threads,
    runtime: Arc<Handle>,
}

/// The threads of one process.
#[derive(Debug)]
pub(crate) struct Threads(Mutex<Vec<Thread>>);

/// A thread with a runtime of its own, and how many clients it has.
#[derive(Debug)]
struct Thread {
    runtime: Arc<Handle>,
    clients: usize,
    /// Dropping it ends the thread.
    _ending: oneshot::Sender<()>,
}

impl ThreadSlot {
    pub(crate) fn enter(&self) -> EnterGuard<'_> {
        self.runtime.enter()
    }

    /// Runs the client on its thread, and frees the slot when the client has ended.
    pub(crate) fn run(self, client: impl Future<Output = ()> + Send + 'static) {
        let runtime = Arc::clone(&self.runtime);
        runtime.spawn(async move {
            client.await;
            drop(self);
        });
    }
}

impl Threads {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    /// Assigns a client to the thread with the fewest clients. First starts a new thread if there are fewer threads than half the
    /// number of processors. The other processors are left to the program.
    pub(crate) fn slot(&'static self) -> io::Result<ThreadSlot> {
        self.slot_among(available_parallelism().map_or(1, usize::from).div_ceil(2))
    }

    fn slot_among(&'static self, enough: usize) -> io::Result<ThreadSlot> {
        let mut threads = lock(&self.0);
        if threads.len() < enough {
            threads.push(Thread::start()?);
        }
        let fewest = threads.iter_mut().min_by_key(|thread| thread.clients);
        let thread = fewest.expect("there is at least one");
        thread.clients += 1;
        Ok(ThreadSlot {
            threads: self,
            runtime: Arc::clone(&thread.runtime),
        })
    }

    fn release(&self, runtime: &Arc<Handle>) {
        lock(&self.0).retain_mut(|thread| {
            if Arc::ptr_eq(&thread.runtime, runtime) {
                thread.clients -= 1;
            }
            thread.clients > 0
        });
    }
}

impl Drop for ThreadSlot {
    fn drop(&mut self) {
        self.threads.release(&self.runtime);
    }
}

impl Thread {
    /// Starts a thread, which creates its own runtime. The caller may be async code, where a runtime must not be dropped.
    fn start() -> io::Result<Self> {
        let (ending, ended) = oneshot::channel();
        let (report, started) = mpsc::sync_channel(1);
        let work = move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                // Sending fails only if the caller no longer waits. The thread then ends as well.
                let _ = report.send(Ok(runtime.handle().clone()));
                // Runs the clients until `Thread::_ending` is dropped.
                let _ = runtime.block_on(ended);
            }
            Err(error) => drop(report.send(Err(error))),
        };
        thread::Builder::new()
            .name("bts-client".into())
            .spawn(work)?;
        let panicked = |_| io::Error::other("the thread of the client has ended");
        Ok(Self {
            runtime: Arc::new(started.recv().map_err(panicked)??),
            clients: 0,
            _ending: ending,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    #[test]
    fn network_many_clients_share_few_threads_evenly() {
        static THREADS: Threads = Threads::new();
        let slots: Vec<ThreadSlot> = (0..7).map(|_| slot(&THREADS, 3)).collect();
        let mut clients: Vec<usize> = lock(&THREADS.0)
            .iter()
            .map(|thread| thread.clients)
            .collect();
        clients.sort_unstable();
        assert_eq!(clients, [2, 2, 3]);
        drop(slots);
        assert!(lock(&THREADS.0).is_empty());
    }

    #[test]
    fn network_thread_ends_with_its_last_client() {
        static THREADS: Threads = Threads::new();
        let slot = slot(&THREADS, 1);
        let kept = Arc::new(());
        let alive = Arc::downgrade(&kept);
        // A task that a client leaves behind ends with the thread.
        slot.runtime.spawn(async move {
            std::future::pending::<()>().await;
            drop(kept);
        });
        let (end, ended) = oneshot::channel::<()>();
        slot.run(async {
            let _ = ended.await;
        });
        assert!(alive.upgrade().is_some());
        drop(end);
        eventually(|| alive.upgrade().is_none());
        assert!(lock(&THREADS.0).is_empty());
    }

    #[test]
    fn network_panic_ends_one_client_and_frees_its_slot() {
        static THREADS: Threads = Threads::new();
        let (one, other) = (slot(&THREADS, 1), slot(&THREADS, 1));
        one.run(async { panic!("this is meant to happen") });
        eventually(|| lock(&THREADS.0).iter().all(|thread| thread.clients == 1));
        let (sender, received) = oneshot::channel();
        other.run(async {
            let _ = sender.send("still here");
        });
        assert_eq!(received.blocking_recv(), Ok("still here"));
        eventually(|| lock(&THREADS.0).is_empty());
    }

    fn slot(threads: &'static Threads, enough: usize) -> ThreadSlot {
        threads.slot_among(enough).expect("a thread")
    }

    fn eventually(mut condition: impl FnMut() -> bool) {
        let began = Instant::now();
        while !condition() {
            assert!(began.elapsed() < TIMEOUT, "the condition never holds");
            thread::sleep(Duration::from_millis(1));
        }
    }
}
