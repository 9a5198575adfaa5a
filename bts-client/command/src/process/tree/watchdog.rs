//! A watchdog that kills programs and their descendants, even after `bts` has died.
//!
//! The watchdog is a shell that keeps a list of the running programs. However `bts` exits, the
//! shell's stdin closes, and the shell then runs `bts kill-programs`. A second `bts` process would
//! not survive `killall -9 bts`. `PR_SET_PDEATHSIG` would need `unsafe` code, and would not reach
//! the descendants of a program.
//!
//! Each program has a *mark*: an environment variable with a random name. On Linux, the mark
//! identifies descendants that have lost their parent, and a program whose process id has not
//! reached the watchdog yet.

use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{ChildStdin, Command, ExitCode, Stdio};
use std::sync::LazyLock;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};

/// The hidden subcommand that runs [`main`].
pub(crate) const SUBCOMMAND: &str = "kill-programs";
const MARK_PREFIX: &str = "BTS_PROGRAM_";
/// Each item has a variable, because removing it from one long string takes quadratic time. The last
/// line is the fallback if `bts` can no longer be started.
const SCRIPT: &str = r#"trap '' HUP INT QUIT TERM
    while read -r change item; do
        case $change in
        +) eval "bts_watches_$item=" ;;
        -) unset "bts_watches_$item" ;;
        esac
    done
    all=$(set | while IFS== read -r name _; do
        case $name in (bts_watches_*) echo "${name#bts_watches_}" ;; esac
    done)
    [ -z "$all" ] || eval "$COMMAND \$all" ||
        for item in $all; do (kill -s KILL -- "-$item" || kill -s KILL "$item"); done"#;

/// The input of the watchdog. `None` on a system without a shell, which must still be able to run
/// programs.
static WATCHDOG: LazyLock<Option<ChildStdin>> = LazyLock::new(|| {
    let bts = crate::process::program::command(&[SUBCOMMAND]);
    let words = [bts.get_program()].into_iter().chain(bts.get_args());
    let words = shlex::bytes::try_join(words.map(OsStr::as_bytes)).ok()?;
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", SCRIPT]).process_group(0);
    // An environment variable is used because `pkill -f bts` would match these words in a command
    // line.
    shell.env("COMMAND", OsStr::from_bytes(&words));
    shell.stdin(Stdio::piped()).stdout(Stdio::null());
    shell.stderr(Stdio::null()).spawn().ok()?.stdin
});

/// Keeps a program in the watchdog's list until it is dropped.
pub(super) struct Registration {
    mark: String,
    root: Option<Pid>,
}

/// The processes that a session leader has started. The Python package uses this type to terminate
/// the children of its workers.
#[derive(Debug)]
pub struct Descendants {
    leader: Pid,
    /// Recorded because orphans cannot be found through their parents.
    signalled: Vec<Pid>,
}

/// Kills the programs that have these process ids or marks.
pub(crate) fn main(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let items = arguments.filter_map(|argument| argument.into_string().ok());
    let (marks, ids): (Vec<_>, Vec<_>) =
        items.partition(|argument| argument.starts_with(MARK_PREFIX));
    let roots: Vec<_> = ids.iter().filter_map(|id| parse_pid(id)).collect();
    kill(&roots, &marks);
    ExitCode::SUCCESS
}

impl Descendants {
    /// Sends SIGTERM to the leader, its session and their descendants.
    pub fn terminate(leader: Pid) -> Self {
        let signalled = terminate_groups(in_session(leader));
        Self { leader, signalled }
    }

    /// Kills all remaining processes. The leader is killed last, because it may be this process.
    pub fn kill(self) {
        let mut roots = in_session(self.leader);
        roots.extend(self.signalled);
        roots.extend(children(self.leader));
        roots.retain(|root| *root != self.leader);
        kill(&roots, &[]);
        let _ = kill_process_group(self.leader, Signal::KILL);
        let _ = kill_process(self.leader, Signal::KILL);
    }
}

impl Registration {
    /// Marks a program that is about to start.
    pub(super) fn begin(command: &mut tokio::process::Command) -> Self {
        let mark = format!("{MARK_PREFIX}{:016X}", bts_link::random::<u64>());
        command.env(&mark, "1");
        update_watchdog('+', &mark);
        Self { mark, root: None }
    }

    pub(super) fn started(&mut self, root: Pid) {
        update_watchdog('+', root.as_raw_nonzero());
        self.root = Some(root);
    }

    /// Returns whether a live process has the mark. A daemon counts only while it has a file open
    /// in `directory`.
    pub(super) fn has_marked(&self, directory: &Path) -> bool {
        let session = session_of("self");
        let counts = |process: &str| {
            is_marked(process, std::slice::from_ref(&self.mark))
                && (session_of(process) == session || has_open_file(process, directory))
        };
        processes(counts).next().is_some()
    }

    /// Kills these processes and those that have the mark, as the watchdog would.
    pub(super) fn kill(&self, processes: &[Pid]) {
        kill(processes, std::slice::from_ref(&self.mark));
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        update_watchdog('-', &self.mark);
        if let Some(root) = self.root {
            update_watchdog('-', root.as_raw_nonzero());
        }
    }
}

pub(super) fn children(parent: Pid) -> Vec<Pid> {
    let parent = parent.as_raw_nonzero().to_string();
    let of_threads = || {
        let threads = fs::read_dir(format!("/proc/{parent}/task"))?;
        let read =
            |thread: io::Result<fs::DirEntry>| fs::read_to_string(thread?.path().join("children"));
        threads.map(read).collect::<io::Result<String>>()
    };
    let pids = of_threads().or_else(|_| {
        let mut pgrep = Command::new("pgrep");
        let found = pgrep.args(["-P", &parent]).output();
        found.map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
    });
    let pids = pids.unwrap_or_default();
    pids.split_whitespace().filter_map(parse_pid).collect()
}

/// Sends SIGTERM to the groups that these processes and their descendants lead, and returns the
/// leaders. Programs such as `timeout` start groups of their own.
pub(super) fn terminate_groups(mut unvisited: Vec<Pid>) -> Vec<Pid> {
    let mut found = HashSet::new();
    while let Some(pid) = unvisited.pop() {
        if found.insert(pid) {
            unvisited.extend(children(pid));
        }
    }
    let is_signalled = |pid: &Pid| kill_process_group(*pid, Signal::TERM).is_ok();
    found.into_iter().filter(is_signalled).collect()
}

/// Adds an item to the watchdog's list with `+`, or removes it with `-`.
fn update_watchdog(change: char, item: impl std::fmt::Display) {
    if let Some(mut input) = WATCHDOG.as_ref() {
        // A single write, so that the shell never reads a part of a number.
        let _ = input.write_all(format!("{change} {item}\n").as_bytes());
    }
}

/// Kills the roots and the marked processes, their descendants, and the groups that any of them
/// lead.
fn kill(roots: &[Pid], marks: &[String]) {
    let mut found = HashSet::new();
    let mut unvisited = roots.to_vec();
    // Terminates because a stopped process starts no further children.
    loop {
        unvisited.extend(marked(marks));
        let mut has_stopped_any = false;
        while let Some(pid) = unvisited.pop() {
            if found.insert(pid) {
                has_stopped_any |= kill_process(pid, Signal::STOP).is_ok();
                unvisited.extend(children(pid));
            }
        }
        if !has_stopped_any {
            break;
        }
    }
    // Signals fail if the process has ended, or belongs to another user.
    for pid in found {
        let _ = kill_process_group(pid, Signal::KILL);
        let _ = kill_process(pid, Signal::KILL);
    }
}

/// Returns the processes that have one of these marks, except for daemons, which have left the
/// session.
fn marked(marks: &[String]) -> Vec<Pid> {
    let session = session_of("self");
    processes(|process| session_of(process) == session && is_marked(process, marks)).collect()
}

fn is_marked(process: &str, marks: &[String]) -> bool {
    let is_mark = |variable: &[u8]| {
        marks
            .iter()
            .any(|mark| variable.starts_with(mark.as_bytes()))
    };
    let variables = fs::read(format!("/proc/{process}/environ"));
    variables.is_ok_and(|all| all.split(|byte| *byte == 0).any(is_mark))
}

fn has_open_file(process: &str, directory: &Path) -> bool {
    let Ok(directory) = directory.canonicalize() else {
        return false;
    };
    let descriptors = fs::read_dir(format!("/proc/{process}/fd"));
    let descriptors = descriptors.into_iter().flatten().flatten();
    let mut files = descriptors.filter_map(|descriptor| descriptor.path().read_link().ok());
    files.any(|file| file.starts_with(&directory))
}

/// Returns a process, and the members of the session that it leads.
fn in_session(leader: Pid) -> Vec<Pid> {
    let session = leader.as_raw_nonzero().get().cast_unsigned();
    let members = processes(|process| session_of(process) == Some(session));
    members.chain([leader]).collect()
}

/// Returns the members of a process group that have not exited. Finds nothing on a system without
/// `/proc`.
pub(super) fn living_in(group: Pid) -> HashSet<Pid> {
    let group = group.as_raw_nonzero().to_string();
    let is_living = |name: &str| match status_of(name).as_deref() {
        Some([state, _, own_group, ..]) => *own_group == group && !matches!(&**state, "Z" | "X"),
        _ => false,
    };
    processes(is_living).collect()
}

/// Finds nothing on a system without `/proc`.
fn processes(qualifies: impl Fn(&str) -> bool) -> impl Iterator<Item = Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(move |entry| {
        let name = entry.file_name().into_string().ok()?;
        parse_pid(&name).filter(|_| qualifies(&name))
    })
}

/// rustix's `getsid` cannot return the session 0, which kernel threads and some processes in
/// containers have.
fn session_of(process: &str) -> Option<u32> {
    status_of(process)?.get(3)?.parse().ok()
}

/// Returns the state, the parent, the group and the session of a process.
fn status_of(process: &str) -> Option<Vec<String>> {
    let stat = fs::read(format!("/proc/{process}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    let (_, after_name) = stat.rsplit_once(')')?;
    Some(
        after_name
            .split_whitespace()
            .take(4)
            .map(String::from)
            .collect(),
    )
}

/// Rejects 1, because a signal to that group would reach all processes.
fn parse_pid(text: &str) -> Option<Pid> {
    Pid::from_raw(text.parse().ok().filter(|pid| *pid > 1)?)
}
