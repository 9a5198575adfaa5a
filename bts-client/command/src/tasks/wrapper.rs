//! Sandboxing, which hides a worker's private key from the programs of its tasks.
//!
//! A *wrapper* is a prefix of the program's command line, which the worker's owner chooses. BTS
//! implements no sandbox itself: `--sandbox` is a wrapper that uses bubblewrap. A worker trusts a
//! wrapper only after a self-test, the *probe*, has run inside the wrapper and failed to read the
//! key and another task's directory. A wrapper starts unconfined, so its working directory is `/`,
//! where no task can have left code.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use bts_client::PublicKey;
use bts_client::tasks::{TaskDirectories, TaskDirectory};
use clap::Args;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};

use super::seccomp::Filter;
use crate::exit::{Exit, Failure};
use crate::process::executable::find;

/// The directory of the task replaces this text in the words of a wrapper.
const PLACEHOLDER: &str = "{dir}";
/// The path of the task's directory inside the sandbox. The path is the same for all attempts, so
/// that builds can be reproducible.
const TASK_DIRECTORY: &str = "/task";
/// The path of a submitter's persistent directory in the sandbox.
const KEPT_DIRECTORY: &str = "/keep";
/// The host paths that are mounted in the sandbox. The rest of `/etc` may contain keys, including
/// BTS keys.
const SYSTEM: &str = "/usr /bin /sbin /lib /lib32 /lib64 /libx32 /etc/alternatives /etc/ld.so.cache /etc/ld.so.conf \
    /etc/ld.so.conf.d /etc/passwd /etc/group /etc/nsswitch.conf /etc/os-release /etc/fonts";
/// Additional host paths that programs need to use the network.
const NETWORK: &str = "/etc/hosts /etc/resolv.conf /etc/services /etc/protocols /etc/ssl/certs /etc/pki/tls/certs \
    /etc/pki/ca-trust";
/// The isolation options of bubblewrap. `--die-with-parent` would kill a program that cleans up
/// after SIGTERM, and `--new-session` would block signals to the process group. The terminal is
/// masked instead, because a program could otherwise inject commands into it.
const ISOLATION: &str = "--unshare-ipc --unshare-pid --unshare-uts --unshare-cgroup-try --cap-drop ALL --seccomp 9 \
    --hostname sandbox --proc /proc --remount-ro /proc --dev /dev --dev-bind /dev/null /dev/tty --tmpfs /tmp --setenv HOME /tmp";
/// Opens the filter for `--seccomp`.
const WITH_FILTER: &str = r#"exec "$@" 9<"$0""#;
/// Drops root privileges, because root owns the host's devices even without capabilities. The
/// programs of a root worker get a user id that Debian and systemd leave unassigned. The id of the
/// user `nobody` would let that user's daemons modify a task's files.
const WITHOUT_ROOT: &str = r#"chown -hR 65530:65530 . && chown 65530 /tmp /dev/shm || exit
    [ ! -d /keep ] || chown 65530:65530 /keep || exit
    for pipe in /proc/$$/fd/[012]; do [ ! -p $pipe ] || chown 65530 $pipe; done
    exec setpriv --reuid 65530 --regid 65530 --clear-groups -- "$@""#;
const CAPABILITIES_OF_ROOT: &str = "--cap-add CAP_CHOWN --cap-add CAP_SETUID --cap-add CAP_SETGID";

/// The probe script. Its arguments are the program, the paths of another task's file, `--`, and the
/// paths of the key. If the script runs in the task's directory, it copies a line from stdin to a
/// file, and prints what it could access.
const PROBE: &str = r#"[ -e bts-probe ] && read -r line && echo "$line" >probe || exit
    program=$(command -v "$1") && [ -x "$program" ] || [ "$program" = "$1" -a "${1#*/}" = "$1" ] || echo no-program
    shift; secret=task
    [ $# = 0 ] || set -- /proc/[0-9]*/cwd/bts-neighbor "$@"
    for path; do [ "$path" != -- ] || secret=key; { read -r line <"$path"; } 2>/dev/null && echo has-$secret; done
    for device in /dev/tty /dev/tty[0-9]* /dev/pts/[0-9]*; do [ $# != 0 ] && { [ -t 3 ]; } 2>/dev/null 3<$device && echo has-terminal; done
    echo end; exit 42"#;
/// A script that simulates another task, and runs until its stdin closes.
const NEIGHBOR: &str = "echo ready; read -r _";
/// Marker files that identify the probe's own directory and the neighbor's directory.
const PROBE_MARK: &str = "bts-probe";
const NEIGHBOR_MARK: &str = "bts-neighbor";
const PROBE_EXIT_CODE: i32 = 42;
/// Timeout of the probe. It is long because a wrapper may have to start a container.
const PROBE_TIME: Duration = Duration::from_secs(120);

#[derive(Debug, Args)]
#[command(next_help_heading = "Sandboxing")]
pub(super) struct SandboxOptions {
    /// Run the program in a bubblewrap sandbox. The program sees the system directories, itself and
    /// the task's directory, but not the key, the home directory, the environment or the network
    #[arg(long, requires = "program")]
    sandbox: bool,
    /// Also let the sandbox read this file or directory, such as reference data. Can be repeated
    #[arg(long, value_name = "PATH", requires = "sandbox")]
    sandbox_read: Vec<PathBuf>,
    /// Let the sandbox use the network
    #[arg(long, requires = "sandbox")]
    sandbox_network: bool,
    /// Give each submitter a persistent directory in DIR, for example for software. The sandbox
    /// mounts the directory at /keep. Checked tasks get none. Nothing is ever deleted
    #[arg(long, value_name = "DIR", requires = "sandbox")]
    sandbox_keep: Option<PathBuf>,
    /// Prefix the program with this command, to run it in a container. The command starts in /, and
    /// must change to the task's directory, which replaces {dir}. Use absolute paths, and quote as
    /// in the shell. Example: 'apptainer exec --containall --bind {dir}:/task --pwd /task
    /// /srv/build.sif'
    #[arg(
        long,
        value_name = "WORDS",
        requires = "program",
        conflicts_with = "sandbox"
    )]
    wrap: Option<String>,
    /// Run the files of other clients without a wrapper that hides the key. These clients can then
    /// act as this client, sign its receipts, and do whatever this user can
    #[arg(long, requires = "program", conflicts_with = "sandbox")]
    pub(super) expose_key: bool,
}

#[derive(Debug)]
pub(super) struct Wrapper {
    /// The wrapper's command line. The first word is an absolute path, so that a task cannot
    /// replace it.
    words: Vec<OsString>,
    /// The program, which follows the words.
    program: PathBuf,
    /// The value of `PATH`.
    search_path: OsString,
    directories: TaskDirectories,
    kept: Option<KeptDirectories>,
    /// Keeps the seccomp filter open, because the words refer to its file.
    _filter: Option<Filter>,
}

/// The persistent directories of `--sandbox-keep`, one for each submitter.
#[derive(Debug)]
struct KeptDirectories {
    parent: PathBuf,
    /// The number of words of the wrapper that precede the mount.
    position: usize,
}

impl KeptDirectories {
    fn new(parent: &Path, position: usize) -> io::Result<Self> {
        std::fs::create_dir_all(parent)?;
        bts_link::os::private::restrict(parent)?;
        let parent = parent.canonicalize()?;
        if !bts_link::os::private::is_own_dir(&parent) {
            return Err(io::Error::other("it belongs to another user"));
        }
        Ok(Self { parent, position })
    }

    /// Returns the options of bubblewrap that mount the directory of a submitter.
    fn mount(&self, submitter: PublicKey) -> io::Result<[OsString; 3]> {
        let directory = self.parent.join(submitter.to_string());
        // A parent that was deleted meanwhile is not created again, because it would not be private.
        match std::fs::create_dir(&directory) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => Ok(["--bind".into(), directory.into(), KEPT_DIRECTORY.into()]),
        }
    }
}

impl SandboxOptions {
    /// Returns the wrapper for the named program, if the owner has configured one. Fails unless the
    /// wrapper works and hides the key.
    pub(super) async fn wrapper(
        &self,
        name: &Path,
        key: Option<&Path>,
    ) -> Result<Option<Wrapper>, Failure> {
        let unusable = |why| Failure::new(Exit::Usage, why);
        let wrapper = match &self.wrap {
            Some(words) => Wrapper::custom(words, name),
            None if self.sandbox => self.bubblewrap(name),
            None => return Ok(None),
        };
        let wrapper = wrapper.map_err(unusable)?;
        // This process may have inherited file descriptors, which no wrapper would hide.
        #[cfg(unix)]
        close_fds::set_fds_cloexec_threadsafe(3, &[]);
        let probed = wrapper.probe(key, self.expose_key).await;
        probed.map_err(|problem| unusable(self.explain(problem, name, key)))?;
        Ok(Some(wrapper))
    }

    fn bubblewrap(&self, name: &Path) -> Result<Wrapper, String> {
        let program = find(name)?;
        let missing =
            "--sandbox needs bubblewrap: install it, or see `Sandboxes` in docs/deploying.md";
        let bubblewrap = find("bwrap".as_ref()).or(Err(missing))?;
        let filter = Filter::new()
            .map_err(|error| format!("--sandbox does not work on this host: {error}"))?;
        let mut words = Vec::from(["/bin/sh", "-c", WITH_FILTER].map(OsString::from));
        words.extend([filter.path.clone().into(), bubblewrap.into()]);
        words.extend(ISOLATION.split_whitespace().map(OsString::from));
        let mut shown: Vec<_> = SYSTEM.split_whitespace().map(PathBuf::from).collect();
        if self.sandbox_network {
            shown.extend(NETWORK.split_whitespace().map(PathBuf::from));
        } else {
            words.push("--unshare-net".into());
        }
        shown.retain(|path| path.exists());
        for path in &self.sandbox_read {
            let absolute = path.metadata().and_then(|_| std::path::absolute(path));
            shown.push(absolute.map_err(|error| format!("--sandbox-read {path:?}: {error}"))?);
        }
        let is_shown = |path: &Path| shown.iter().any(|outer| path.starts_with(outer));
        let unshown_program = (!is_shown(&program)).then_some(&program);
        for path in shown.iter().chain(unshown_program) {
            // Only their owner could enter the directories that `--ro-bind` creates.
            words.extend(["--dir".into(), path.parent().unwrap_or(path).into()]);
            words.extend(["--ro-bind".into(), path.into(), path.into()]);
        }
        words.extend(
            [
                "--bind",
                PLACEHOLDER,
                TASK_DIRECTORY,
                "--chdir",
                TASK_DIRECTORY,
            ]
            .map(OsString::from),
        );
        let keep = |parent: &PathBuf| {
            let kept = KeptDirectories::new(parent, words.len());
            let kept = kept.map_err(|error| format!("--sandbox-keep {parent:?}: {error}"))?;
            let mut real_paths = shown.iter().filter_map(|path| path.canonicalize().ok());
            match real_paths.find(|outer| kept.parent.starts_with(outer)) {
                None => Ok(kept),
                Some(outer) => Err(format!(
                    "--sandbox-keep {parent:?} is in {outer:?}, which all tasks can read: choose another directory"
                )),
            }
        };
        let kept = self.sandbox_keep.as_ref().map(keep).transpose()?;
        if is_root() {
            words.extend(CAPABILITIES_OF_ROOT.split_whitespace().map(OsString::from));
            words.extend(["--", "/bin/sh", "-c", WITHOUT_ROOT, "sandbox"].map(OsString::from));
        } else {
            words.push("--".into());
        }
        Ok(Wrapper {
            words,
            program,
            search_path: search_path(is_shown),
            directories: TaskDirectories::default(),
            kept,
            _filter: Some(filter),
        })
    }

    fn explain(&self, problem: Problem, name: &Path, key: Option<&Path>) -> String {
        let key = key.unwrap_or("".as_ref());
        let (what, remedy) = match (problem, self.sandbox) {
            (Problem::ShowsKey, true) => (
                format!("the sandbox can read the key {key:?}"),
                "move the key out of the system's directories and those of --sandbox-read",
            ),
            (Problem::ShowsKey, false) => (
                format!("the wrapper can read the key {key:?}"),
                "hide the key and the worker's process from it, or use --sandbox",
            ),
            (Problem::ShowsTasks, _) => (
                "a task could read the directory of another task".into(),
                "hide $TMPDIR and the worker's process from the program, and show it only {dir}",
            ),
            (Problem::ShowsTerminal, _) => (
                "the wrapper can open a terminal, in which a task could type commands".into(),
                "give it a /dev of its own, and start the command as a service or with `setsid -w`",
            ),
            (Problem::NoProgram, true) => (
                format!("the sandbox cannot run {name:?}"),
                "if it is a link, add its target with --sandbox-read; if you are root, let all users run it",
            ),
            (Problem::NoProgram, false) => (
                format!("the wrapper cannot run {name:?}"),
                "name the program by its path within the wrapper",
            ),
            (Problem::Broken(why), true) if is_root() => (
                format!("the sandbox does not work: {why}"),
                "run the command as an ordinary user, or see `Sandboxes` in docs/deploying.md",
            ),
            (Problem::Broken(why), true) => (
                format!("the sandbox does not work: {why}"),
                "if this host forbids user namespaces, see `Sandboxes` in docs/deploying.md",
            ),
            (Problem::Broken(why), false) => (
                format!("the wrapper does not work: {why}"),
                "it starts in /, must run /bin/sh in the directory {dir}, and must pass on the input, the output and the exit code",
            ),
        };
        format!("{what}\nno task was claimed; {remedy}")
    }
}

/// What a probe has found.
enum Problem {
    ShowsKey,
    ShowsTasks,
    ShowsTerminal,
    NoProgram,
    Broken(String),
}

impl Wrapper {
    /// Returns the command that runs the program in this directory. The caller adds the arguments.
    /// The program also gets the persistent directory of `owner`, if this wrapper has any.
    pub(super) fn command(
        &self,
        directory: &Path,
        owner: Option<PublicKey>,
    ) -> io::Result<Command> {
        let mut words = self.words_for(directory);
        if let Some((kept, owner)) = self.kept.as_ref().zip(owner) {
            words.splice(kept.position..kept.position, kept.mount(owner)?);
        }
        Ok(self.command_for(&words, &self.program))
    }

    /// Returns an empty directory for a task without files, because the worker's directory may
    /// contain the key.
    pub(super) fn empty_directory(&self) -> io::Result<TaskDirectory> {
        self.directories.create()
    }

    fn custom(text: &str, name: &Path) -> Result<Self, String> {
        let words = shlex::split(text).filter(|words| !words.is_empty());
        let words = words.ok_or("--wrap needs a command, with closed quotes")?;
        let mut words: Vec<_> = words.into_iter().map(OsString::from).collect();
        let first = find(words[0].as_ref()).map_err(|why| format!("--wrap: {why}"))?;
        words[0] = first.into();
        // A container has its own programs. Only a relative path certainly refers to this host.
        let is_on_host = name.is_relative() && name.components().count() > 1;
        Ok(Self {
            words,
            program: if is_on_host { find(name)? } else { name.into() },
            search_path: search_path(Path::is_absolute),
            directories: TaskDirectories::default(),
            kept: None,
            _filter: None,
        })
    }

    fn words_for(&self, directory: &Path) -> Vec<OsString> {
        let arguments = self.words[1..].iter().map(|word| filled(word, directory));
        [self.words[0].clone()]
            .into_iter()
            .chain(arguments)
            .collect()
    }

    fn shell_in(&self, directory: &Path) -> Command {
        self.command_for(&self.words_for(directory), "/bin/sh".as_ref())
    }

    fn command_for(&self, words: &[OsString], program: &Path) -> Command {
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]);
        command.arg(program).current_dir("/");
        command.env_clear().env("PATH", &self.search_path);
        command
    }

    fn marked_directory(&self, mark: &str) -> io::Result<TaskDirectory> {
        let directory = self.empty_directory()?;
        std::fs::write(directory.path().join(mark), "mark\n")?;
        Ok(directory)
    }

    /// Returns once the neighbor runs, or has failed. The probe explains a broken wrapper.
    async fn start_neighbor(&self, directory: &Path) -> io::Result<Child> {
        let mut command = self.shell_in(directory);
        command.args(["-c", NEIGHBOR]).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.stderr(Stdio::null()).spawn()?;
        let output = child.stdout.as_mut().expect("it is a pipe");
        let _ = tokio::time::timeout(PROBE_TIME, output.read_u8()).await?;
        Ok(child)
    }

    /// Tests the wrapper. With `may_read_key`, skips the isolation checks, because a program with
    /// the key can read all other tasks from the cluster anyway.
    async fn probe(&self, key: Option<&Path>, may_read_key: bool) -> Result<(), Problem> {
        let broken = |error: io::Error| Problem::Broken(error.to_string());
        let directory = self.marked_directory(PROBE_MARK).map_err(broken)?;
        let other = self.marked_directory(NEIGHBOR_MARK).map_err(broken)?;
        let mut command = self.shell_in(directory.path());
        command.args(["-c", PROBE, "probe"]).arg(&self.program);
        let mut _neighbor = None;
        if !may_read_key {
            _neighbor = Some(self.start_neighbor(other.path()).await.map_err(broken)?);
            let sibling = Path::new("..").join(other.path().file_name().unwrap_or_default());
            command.arg(sibling.join(NEIGHBOR_MARK));
            command.args(paths_to(&other.path().join(NEIGHBOR_MARK)));
            command
                .arg("--")
                .args(key.map(paths_to).unwrap_or_default());
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        command.stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().map_err(broken)?;
        // The exit code tells more about a wrapper that has closed its input.
        let _ = child
            .stdin
            .take()
            .expect("it is a pipe")
            .write_all(b"input\n")
            .await;
        let ended = tokio::time::timeout(PROBE_TIME, child.wait_with_output()).await;
        let ended = ended.unwrap_or(Err(io::ErrorKind::TimedOut.into()));
        let ended = ended.map_err(broken)?;
        let found = String::from_utf8_lossy(&ended.stdout);
        let errors = String::from_utf8_lossy(&ended.stderr);
        let has_written =
            std::fs::read(directory.path().join("probe")).is_ok_and(|line| line == b"input\n");
        match &*found {
            _ if found.contains("has-key") => Err(Problem::ShowsKey),
            _ if found.contains("has-task") => Err(Problem::ShowsTasks),
            _ if found.contains("has-terminal") => Err(Problem::ShowsTerminal),
            _ if found.contains("no-program") => Err(Problem::NoProgram),
            "end\n" if has_written && ended.status.code() == Some(PROBE_EXIT_CODE) => Ok(()),
            _ if errors.trim().is_empty() => Err(Problem::Broken(format!(
                "a test run ended with {}",
                ended.status
            ))),
            _ => Err(Problem::Broken(errors.trim().into())),
        }
    }
}

fn is_root() -> bool {
    #[cfg(unix)]
    return rustix::process::geteuid().is_root();
    #[cfg(not(unix))]
    false
}

/// Returns the paths by which a program could reach a file of this process. The path through
/// `/proc` bypasses any mount that hides the file.
fn paths_to(file: &Path) -> Vec<OsString> {
    let real = file.canonicalize().unwrap_or(file.into());
    let mut through_worker = OsString::from(format!("/proc/{}/root", std::process::id()));
    through_worker.push(&real);
    vec![file.into(), real.into(), through_worker]
}

/// Returns the directories of `PATH` that qualify.
fn search_path(qualifies: impl Fn(&Path) -> bool) -> OsString {
    let own = std::env::var_os("PATH").unwrap_or_default();
    let kept = std::env::split_paths(&own).filter(|directory| qualifies(directory));
    let joined = std::env::join_paths(kept).ok();
    // An empty `PATH` would mean the task's directory.
    joined
        .filter(|path| !path.is_empty())
        .unwrap_or("/usr/bin:/bin".into())
}

fn filled(word: &OsStr, directory: &Path) -> OsString {
    match word.to_str() {
        Some(text) => {
            let parts: Vec<_> = text.split(PLACEHOLDER).map(OsStr::new).collect();
            parts.join(directory.as_os_str())
        }
        None => word.into(),
    }
}
