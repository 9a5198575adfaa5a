//! A program with its descendants. Signals must reach all of them, because the program is often only a shell script.

#[cfg(not(unix))]
pub(crate) use other::ProcessTree;
#[cfg(unix)]
pub(crate) use unix::ProcessTree;

#[cfg(unix)]
mod unix {
    use std::fs::{self, File};
    use std::io::{self, IsTerminal, Write};
    use std::os::unix::process::{CommandExt, ExitStatusExt};
    use std::process::{ChildStdin, Stdio};
    use std::sync::LazyLock;
    use std::time::{Duration, Instant};

    use rustix::process::{
        Pid, Signal, kill_process, kill_process_group, test_kill_process, test_kill_process_group,
    };
    use tokio::process::{Child, Command};
    use tokio::signal::unix::signal;

    /// How long descendants may clean up after a signal has ended the program.
    const GRACE: Duration = Duration::from_secs(10);
    const POLL_INTERVAL: Duration = Duration::from_millis(20);

    pub(crate) struct ProcessTree {
        child: Child,
        root: Pid,
        /// The processes and groups that got a signal. After the program has exited, they cannot be found through their parent.
        signalled: Vec<Pid>,
        kill_on_drop: bool,
    }

    impl Drop for ProcessTree {
        fn drop(&mut self) {
            if self.kill_on_drop {
                for group in self.signalled.iter().chain([&self.root]) {
                    // Fails if all processes have already exited.
                    let _ = kill_process_group(*group, Signal::KILL);
                }
                tell_watchdog('-', self.root);
            }
        }
    }

    impl ProcessTree {
        pub(crate) fn start(command: &mut Command) -> io::Result<Self> {
            // A signal to a process group also reaches orphans. On a terminal, however, the program must stay in the foreground
            // group to read input and receive Ctrl-Z.
            if !io::stdin().is_terminal() && File::open("/dev/tty").is_err() {
                command.process_group(0);
            }
            Self::spawn(command, false)
        }

        /// Starts a program in its own process group. The group is killed when the tree is dropped or this process dies.
        pub(crate) fn start_isolated(command: &mut Command) -> io::Result<Self> {
            LazyLock::force(&WATCHDOG);
            let tree = Self::spawn(command.process_group(0), true)?;
            tell_watchdog('+', tree.root);
            Ok(tree)
        }

        fn spawn(command: &mut Command, kill_on_drop: bool) -> io::Result<Self> {
            let child = command.kill_on_drop(kill_on_drop).spawn()?;
            let root = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
            Ok(Self {
                child,
                root: root.expect("a new process has an id"),
                signalled: Vec::new(),
                kill_on_drop,
            })
        }

        pub(crate) fn child(&mut self) -> &mut Child {
            &mut self.child
        }

        /// Waits for the program, and returns the exit code that a shell would show. Forwards SIGHUP and SIGQUIT, and sends
        /// SIGTERM when `interrupted` completes. After such a signal, also waits up to `GRACE` for the descendants, and then
        /// kills them.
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
            self.kill();
            let code = status.code().or_else(|| Some(128 + status.signal()?));
            Ok(code
                .and_then(|code| code.try_into().ok())
                .unwrap_or(u8::MAX))
        }

        /// Sends SIGTERM to an isolated program and its descendants, and waits up to `within` until all have exited.
        pub(crate) async fn terminate(&mut self, within: Duration) {
            // Programs such as `timeout` start process groups of their own.
            let (mut all, mut unvisited) = (Vec::new(), vec![self.root]);
            while let Some(pid) = unvisited.pop() {
                unvisited.extend(children(pid));
                all.push(pid);
            }
            all.retain(|pid| kill_process_group(*pid, Signal::TERM).is_ok());
            self.signalled = all;
            let exited = async {
                let _ = self.child.wait().await;
                while self.has_survivors() {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            };
            let _ = tokio::time::timeout(within, exited).await;
        }

        /// Kills the program if it still runs, its descendants, and the processes that have survived an earlier signal.
        pub(crate) fn kill(&mut self) {
            let running = self.child.id().map(|_| self.root);
            for pid in running
                .into_iter()
                .chain(std::mem::take(&mut self.signalled))
            {
                self.signal(pid, Signal::KILL);
            }
        }

        fn has_survivors(&mut self) -> bool {
            self.signalled.retain(|pid| {
                test_kill_process_group(*pid)
                    .or_else(|_| test_kill_process(*pid))
                    .is_ok()
            });
            !self.signalled.is_empty()
        }

        /// Sends a signal to the group that a process leads, or else to the process and its descendants.
        fn signal(&mut self, pid: Pid, signal: Signal) {
            self.signalled.push(pid);
            if kill_process_group(pid, signal).is_ok() {
                return;
            }
            // A stopped process starts no further children. Signals fail if the process has ended, or belongs to another user.
            let _ = kill_process(pid, Signal::STOP);
            for child in children(pid) {
                self.signal(child, signal);
            }
            let _ = kill_process(pid, signal);
            let _ = kill_process(pid, Signal::CONT);
        }
    }

    fn children(parent: Pid) -> Vec<Pid> {
        let parent = parent.as_raw_nonzero().to_string();
        let of_threads = || {
            let threads = fs::read_dir(format!("/proc/{parent}/task"))?;
            let read = |thread: io::Result<fs::DirEntry>| {
                fs::read_to_string(thread?.path().join("children"))
            };
            threads.map(read).collect::<io::Result<String>>()
        };
        let pids = of_threads().or_else(|_| {
            let mut pgrep = std::process::Command::new("pgrep");
            let found = pgrep.args(["-P", &parent]).output();
            found.map(|it| String::from_utf8_lossy(&it.stdout).into_owned())
        });
        let pids = pids.unwrap_or_default();
        let pids = pids.split_whitespace().flat_map(str::parse);
        pids.filter_map(Pid::from_raw).collect()
    }

    /// The input of a shell that keeps a list of process groups. The shell kills them when its input closes, which happens even if
    /// `bts` gets SIGKILL. `None` on a system without a shell, which must still be able to run programs.
    ///
    /// `PR_SET_PDEATHSIG` would need `unsafe` code, and would not reach the descendants of a program.
    static WATCHDOG: LazyLock<Option<ChildStdin>> = LazyLock::new(|| {
        let script = r#"trap '' HUP INT QUIT TERM
            all=
            while read -r change group; do
                case $change in
                +) all="$all -$group " ;;
                -) all="${all%%" -$group "*}${all#*" -$group "}" ;;
                esac
            done
            for group in $all; do kill -s KILL -- "$group"; done"#;
        let mut shell = std::process::Command::new("/bin/sh");
        shell.args(["-c", script]).process_group(0);
        shell.stdin(Stdio::piped()).stdout(Stdio::null());
        shell.stderr(Stdio::null()).spawn().ok()?.stdin
    });

    /// Adds a group to the watchdog's list with `+`, or removes it with `-`.
    fn tell_watchdog(change: char, group: Pid) {
        if let Some(mut input) = WATCHDOG.as_ref() {
            // A single write, so that the shell never reads a part of a number.
            let _ = input.write_all(format!("{change} {}\n", group.as_raw_nonzero()).as_bytes());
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
        pub(crate) fn start(command: &mut Command) -> io::Result<Self> {
            command.spawn().map(Self)
        }

        pub(crate) fn start_isolated(command: &mut Command) -> io::Result<Self> {
            Self::start(command.kill_on_drop(true))
        }

        pub(crate) fn child(&mut self) -> &mut Child {
            &mut self.0
        }

        pub(crate) async fn wait(&mut self, _interrupted: impl Future) -> io::Result<u8> {
            let code = self.0.wait().await?.code();
            Ok(code
                .and_then(|code| code.try_into().ok())
                .unwrap_or(u8::MAX))
        }

        pub(crate) async fn terminate(&mut self, _within: std::time::Duration) {
            self.kill();
        }

        pub(crate) fn kill(&mut self) {
            let _ = self.0.start_kill();
        }
    }
}
