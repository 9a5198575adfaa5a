//! Passes Ctrl-Z and `fg` on to the programs that have their own process groups. Such a program would
//! otherwise run on while its claim expires.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, Once, PoisonError};

use rustix::process::{Pid, Signal, getpid, kill_process, kill_process_group};
use tokio::signal::unix::{SignalKind, signal};

use crate::process::signals::is_ignored;

/// Keeps a process group among those that stop and continue with this process.
pub(super) struct Member(i32);

impl Member {
    /// Call this within a runtime.
    pub(super) fn new(group: Pid) -> Self {
        static LISTENING: Once = Once::new();
        LISTENING.call_once(listen);
        groups().insert(group.as_raw_pid());
        Self(group.as_raw_pid())
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        groups().remove(&self.0);
    }
}

fn groups() -> MutexGuard<'static, BTreeSet<i32>> {
    static GROUPS: Mutex<BTreeSet<i32>> = Mutex::new(BTreeSet::new());
    GROUPS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn listen() {
    for (heard, sent) in [(Signal::TSTP, Signal::STOP), (Signal::CONT, Signal::CONT)] {
        if !is_ignored(heard)
            && let Ok(mut signals) = signal(SignalKind::from_raw(heard.as_raw()))
        {
            tokio::spawn(async move {
                while signals.recv().await.is_some() {
                    pass_on(sent);
                }
            });
        }
    }
}

fn pass_on(signal: Signal) {
    for group in groups().iter().filter_map(|group| Pid::from_raw(*group)) {
        let _ = kill_process_group(group, signal);
    }
    if signal == Signal::STOP {
        let _ = kill_process(getpid(), signal);
    }
}
