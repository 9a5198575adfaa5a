//! Process supervision for the programs of workers, locks, elections and `hold`, so that no program
//! outlives `bts`. Signals must also reach a program's descendants, because the program is often a
//! shell script.

#[cfg(unix)]
mod job_control;
#[cfg(unix)]
pub(crate) mod watchdog;

#[cfg(not(unix))]
pub(crate) use other::ProcessTree;
#[cfg(unix)]
pub(crate) use unix::ProcessTree;

/// How a program runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Placement {
    /// The program may use the terminal. If it exits by itself, its background jobs continue.
    Foreground,
    /// The program gets no signals from the terminal, and its process group ends with it.
    Isolated,
}

/// Returns the exit code that a shell would show.
pub(crate) fn shell_code(status: std::process::ExitStatus) -> u8 {
    let code = status.code();
    #[cfg(unix)]
    let code = code.or_else(|| Some(128 + std::os::unix::process::ExitStatusExt::signal(&status)?));
    code.and_then(|code| code.try_into().ok())
        .unwrap_or(u8::MAX)
}

#[cfg(unix)]
mod unix {
    use std::collections::HashSet;
    use std::fs::File;
    use std::io::{self, IsTerminal};
    use std::path::Path;
    use std::time::{Duration, Instant};

    use rustix::process::{
        Pid, Signal, getpgrp, kill_process, kill_process_group, test_kill_process,
        test_kill_process_group,
    };
    use tokio::process::{Child, Command};
    use tokio::signal::unix::signal;

    use super::Placement;
    use super::job_control::Member;
    use super::watchdog::{Registration, children, living_in, terminate_groups};

    /// How long descendants may clean up after a signal has ended the program.
    const GRACE: Duration = Duration::from_secs(10);
    const POLL_INTERVAL: Duration = Duration::from_millis(20);

    pub(crate) struct ProcessTree {
        child: Child,
        root: Pid,
        /// If the program shares this process's group: the group's members before the program
        /// started.
        neighbours: Option<HashSet<Pid>>,
        /// The processes and groups that were signalled. They are recorded because they cannot be
        /// found through their parent after the program has exited.
        signalled: Vec<Pid>,
        was_signalled: bool,
        /// Whether descendants outside the program's process group must be killed with the program.
        has_strays: bool,
        placement: Placement,
        watch: Registration,
        _job: Option<Member>,
    }

    impl Drop for ProcessTree {
        fn drop(&mut self) {
            let is_running = self.child.id().is_some();
            if is_running {
                self.signalled.push(self.root);
            }
            if is_running || self.was_signalled || self.has_strays {
                self.watch.kill(&self.signalled);
            }
            if self.placement == Placement::Isolated {
                // Fails if all processes have already exited.
                let _ = kill_process_group(self.root, Signal::KILL);
            }
        }
    }

    impl ProcessTree {
        /// Starts a program. It is killed with its descendants when the tree is dropped or this
        /// process dies.
        pub(crate) fn start(command: &mut Command, placement: Placement) -> io::Result<Self> {
            // A signal to a process group also reaches orphans. On a terminal, however, the program
            // must stay in the foreground group to read input and receive Ctrl-Z.
            let has_terminal = || io::stdin().is_terminal() || File::open("/dev/tty").is_ok();
            let mut watch = Registration::begin(command);
            let mut neighbours = None;
            if placement == Placement::Isolated || !has_terminal() {
                command.process_group(0);
            } else {
                neighbours = Some(living_in(getpgrp()));
            }
            let child = bts_link::os::huge_pages::as_inherited(|| command.spawn())?;
            let root = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
            let root = root.expect("a new process has an id");
            watch.started(root);
            Ok(Self {
                child,
                root,
                neighbours,
                signalled: Vec::new(),
                was_signalled: false,
                has_strays: false,
                placement,
                watch,
                _job: (placement == Placement::Isolated).then(|| Member::new(root)),
            })
        }

        pub(crate) fn child(&mut self) -> &mut Child {
            &mut self.child
        }

        /// Waits until the children that a program has left in its process group have exited too.
        pub(crate) async fn until_childless(&self) {
            let has_children = || match &self.neighbours {
                Some(neighbours) => !living_in(getpgrp()).is_subset(neighbours),
                None if test_kill_process_group(self.root).is_err() => false,
                // Without an init process, orphans stay in their group as zombies.
                None => !cfg!(target_os = "linux") || !living_in(self.root).is_empty(),
            };
            while has_children() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }

        /// Waits for descendants in other process groups, such as the children of `timeout`, and
        /// for daemons that use files in `directory`. Scans the list of all processes.
        pub(crate) async fn until_strays_end(&mut self, directory: &Path) {
            while self.watch.has_marked(directory) {
                self.has_strays = self.placement == Placement::Isolated;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }

        /// Waits for the program, and returns the exit code that a shell would show. Forwards
        /// SIGHUP and SIGQUIT, and sends SIGTERM when `interrupted` completes. After such a signal,
        /// also waits up to `GRACE` for the descendants.
        pub(crate) async fn wait(
            &mut self,
            mut interrupted: impl Future + Unpin,
        ) -> io::Result<u8> {
            let listen = |kind: Signal| signal(kind.as_raw().into());
            let (mut hangups, mut quits) = (listen(Signal::HUP)?, listen(Signal::QUIT)?);
            let mut is_interrupted = false;
            let status = loop {
                let received = tokio::select! {
                    status = self.child.wait() => break status?,
                    _ = &mut interrupted, if !is_interrupted => Signal::TERM,
                    _ = hangups.recv() => Signal::HUP,
                    _ = quits.recv() => Signal::QUIT,
                };
                is_interrupted |= received == Signal::TERM;
                self.signal(self.root, received);
            };
            let ended = Instant::now();
            while self.has_survivors() && ended.elapsed() < GRACE {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok(super::shell_code(status))
        }

        /// Sends SIGTERM to an isolated program and its descendants, and waits up to `within` until
        /// all have exited.
        pub(crate) async fn terminate(&mut self, within: Duration) {
            self.signalled = terminate_groups(vec![self.root]);
            self.was_signalled = true;
            let exited = async {
                let _ = self.child.wait().await;
                while self.has_survivors() {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            };
            let _ = tokio::time::timeout(within, exited).await;
        }

        fn has_survivors(&mut self) -> bool {
            self.signalled.retain(|pid| {
                test_kill_process_group(*pid)
                    .or_else(|_| test_kill_process(*pid))
                    .is_ok()
            });
            !self.signalled.is_empty()
        }

        /// Sends a signal to the group that a process leads, or else to the process and its
        /// descendants.
        fn signal(&mut self, pid: Pid, signal: Signal) {
            self.signalled.push(pid);
            self.was_signalled = true;
            if kill_process_group(pid, signal).is_ok() {
                return;
            }
            // A stopped process starts no further children. Signals fail if the process has ended,
            // or belongs to another user.
            let _ = kill_process(pid, Signal::STOP);
            for child in children(pid) {
                self.signal(child, signal);
            }
            let _ = kill_process(pid, signal);
            let _ = kill_process(pid, Signal::CONT);
        }
    }
}

/// Other systems have no signals, so `bts` can only kill the program itself.
#[cfg(not(unix))]
mod other {
    use std::io;

    use tokio::process::{Child, Command};

    pub(crate) struct ProcessTree(Child);

    impl ProcessTree {
        pub(crate) fn start(command: &mut Command, _: super::Placement) -> io::Result<Self> {
            command.kill_on_drop(true).spawn().map(Self)
        }

        pub(crate) fn child(&mut self) -> &mut Child {
            &mut self.0
        }

        pub(crate) async fn until_childless(&self) {}

        pub(crate) async fn until_strays_end(&mut self, _directory: &std::path::Path) {}

        pub(crate) async fn wait(&mut self, _interrupted: impl Future) -> io::Result<u8> {
            let code = self.0.wait().await?.code();
            Ok(code
                .and_then(|code| code.try_into().ok())
                .unwrap_or(u8::MAX))
        }

        pub(crate) async fn terminate(&mut self, _within: std::time::Duration) {
            let _ = self.0.start_kill();
        }
    }
}
