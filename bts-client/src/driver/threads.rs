//! The thread pool on which the clients of this process communicate with replicas. Many clients
//! share few threads, because one thread that handles a batch of messages needs less CPU time than
//! several threads that wake for one message each.
//!
//! A thread starts with its first client, and exits with its last client. Each client is a separate
//! task, so that a panic ends only one client.

use std::io;
use std::sync::{Arc, Mutex, Weak, mpsc};
use std::thread::{self, available_parallelism};

use bts_link::os::threads::with_spare_thread;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use crate::runtime::mutex::lock;

/// The threads of one process, possibly including threads that have exited.
#[derive(Debug, Default)]
pub(crate) struct Threads(Mutex<Vec<Weak<Thread>>>);

/// A thread with its own runtime. Each client on the thread holds one reference.
#[derive(Debug)]
pub(crate) struct Thread {
    pub(crate) runtime: Handle,
    /// Dropping this sender stops the thread.
    _ending: oneshot::Sender<()>,
}

impl Threads {
    /// Assigns a client to the thread with the fewest clients. First starts a new thread if there
    /// are fewer threads than half the number of processors. The other processors are left to the
    /// program.
    pub(crate) fn assign(&self) -> io::Result<Arc<Thread>> {
        self.assign_among(available_parallelism().map_or(1, usize::from).div_ceil(2))
    }

    fn assign_among(&self, enough: usize) -> io::Result<Arc<Thread>> {
        let mut threads = lock(&self.0);
        threads.retain(|thread| thread.strong_count() > 0);
        let fewest = threads.iter().min_by_key(|thread| thread.strong_count());
        if threads.len() >= enough
            && let Some(thread) = fewest.and_then(Weak::upgrade)
        {
            return Ok(thread);
        }
        let thread = Arc::new(Thread::start()?);
        threads.push(Arc::downgrade(&thread));
        Ok(thread)
    }
}

impl Thread {
    /// Runs a client, and keeps the thread alive until the client has ended.
    pub(crate) fn run(self: Arc<Self>, client: impl Future<Output = ()> + Send + 'static) {
        self.runtime.clone().spawn(async move {
            client.await;
            drop(self);
        });
    }

    /// Starts a thread, which creates its own runtime. The caller may be async code, where a
    /// runtime must not be dropped.
    fn start() -> io::Result<Self> {
        let (ending, ended) = oneshot::channel();
        let (report, started) = mpsc::sync_channel(1);
        let work = move || match with_spare_thread(Builder::new_current_thread().enable_all()) {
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
        let panicked = |_| io::Error::other("the client thread exited");
        Ok(Self {
            runtime: started.recv().map_err(panicked)??,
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
    fn many_clients_share_few_threads_evenly() {
        let threads = Threads::default();
        let slots: Vec<_> = (0..7).map(|_| slot(&threads, 3)).collect();
        assert_eq!(clients(&threads), [2, 2, 3]);
        drop(slots);
        assert!(clients(&threads).is_empty());
    }

    #[test]
    fn thread_ends_with_its_last_client() {
        let threads = Threads::default();
        let slot = slot(&threads, 1);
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
        assert!(clients(&threads).is_empty());
    }

    #[test]
    fn panic_ends_one_client_and_frees_its_slot() {
        let threads = Threads::default();
        let (one, other) = (slot(&threads, 1), slot(&threads, 1));
        one.run(async { panic!("this is meant to happen") });
        eventually(|| clients(&threads) == [1]);
        let (sender, received) = oneshot::channel();
        other.run(async {
            let _ = sender.send("still here");
        });
        assert_eq!(received.blocking_recv(), Ok("still here"));
        eventually(|| clients(&threads).is_empty());
    }

    fn slot(threads: &Threads, enough: usize) -> Arc<Thread> {
        threads.assign_among(enough).expect("a thread")
    }

    /// Returns the sorted numbers of clients of the threads that run.
    fn clients(threads: &Threads) -> Vec<usize> {
        let mut clients: Vec<_> = lock(&threads.0).iter().map(Weak::strong_count).collect();
        clients.retain(|clients| *clients > 0);
        clients.sort_unstable();
        clients
    }

    fn eventually(mut condition: impl FnMut() -> bool) {
        let began = Instant::now();
        while !condition() {
            assert!(began.elapsed() < TIMEOUT, "the condition never holds");
            thread::sleep(Duration::from_millis(1));
        }
    }
}
