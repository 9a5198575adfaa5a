//! Virtual networks: each process runs in a network namespace with its own address, and a namespace
//! in the middle forwards the packets. Tests can take links down and block directions. The network
//! of the machine does not change.
//!
//! This needs the right to create namespaces. Without it, [`Lab::new`] returns an error.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::{self, Command};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;

/// The directory in which `ip` keeps named namespaces.
const NAMES: &str = "/run/netns";
/// The first part of the names of all namespaces. The process id and a number follow.
const PREFIX: &str = "bts";
/// The address of the namespace in the middle. The last byte of a host's address is 10 plus its
/// number.
const MIDDLE: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);

/// The namespaces. They are removed when the handle is dropped.
#[derive(Debug)]
pub struct Lab {
    name: String,
    hosts: usize,
}

impl Lab {
    /// Creates a network with this many hosts. The error says why this is not possible here.
    pub fn new(hosts: usize) -> Result<Arc<Self>, String> {
        static MADE: AtomicUsize = AtomicUsize::new(0);
        let number = MADE.fetch_add(1, Ordering::Relaxed);
        if number == 0 {
            remove_left_over();
        }
        let name = format!("{PREFIX}-{}-{number}", process::id());
        let lab = Self { name, hosts };
        lab.build()?;
        Ok(Arc::new(lab))
    }

    pub fn address(&self, host: usize) -> IpAddr {
        let [a, b, c, _] = MIDDLE.octets();
        let last = u8::try_from(10 + host).expect("few hosts");
        Ipv4Addr::new(a, b, c, last).into()
    }

    /// Returns a command that runs a program in the namespace of a host.
    pub fn command(&self, host: usize, program: &Path) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.of(host)]).arg(program);
        command
    }

    /// Runs `work` in the namespace of a host, in a thread with its own runtime.
    pub fn within<T, F>(self: &Arc<Self>, host: usize, work: F) -> NamespaceThread<T>
    where
        T: Send + 'static,
        F: AsyncFnOnce() -> T + Send + 'static,
    {
        let namespace = Path::new(NAMES).join(self.of(host));
        let (done, result) = mpsc::channel();
        let thread = thread::spawn(move || {
            enter(&namespace).expect("the namespace was just made");
            let result = super::block_on(work());
            // Nobody waits any more if the test has failed.
            let _ = done.send(result);
        });
        NamespaceThread { thread, result }
    }

    /// Takes the link of a host down.
    pub fn cut(&self, host: usize) {
        self.must_run(&format!("-n {} link set m{host} down", self.middle()));
    }

    /// Brings the link of a host up again.
    pub fn mend(&self, host: usize) {
        self.must_run(&format!("-n {} link set m{host} up", self.middle()));
        self.must_run(&self.route_to(host));
    }

    /// Drops all packets from one host to another. The sender gets no error.
    pub fn lose(&self, from: usize, to: usize) {
        self.must_run(&self.rule("add", from, to));
    }

    /// Forwards these packets again.
    pub fn pass(&self, from: usize, to: usize) {
        self.must_run(&self.rule("del", from, to));
    }

    /// Blocks the route from one host to another, so that the sender gets errors.
    pub fn refuse(&self, from: usize, to: usize) {
        let (own, to) = (self.of(from), self.address(to));
        self.must_run(&format!("-n {own} route add blackhole {to}/32"));
    }

    /// Restores this route.
    pub fn allow(&self, from: usize, to: usize) {
        let (own, to) = (self.of(from), self.address(to));
        self.must_run(&format!("-n {own} route del blackhole {to}/32"));
    }

    fn build(&self) -> Result<(), String> {
        let middle = self.middle();
        ip(&format!("netns add {middle}"))?;
        ip(&format!("-n {middle} link set lo up"))?;
        ip(&format!("-n {middle} addr add {MIDDLE}/32 dev lo"))?;
        let forward = "echo 1 > /proc/sys/net/ipv4/ip_forward";
        run(Command::new("ip").args(["netns", "exec", &middle, "sh", "-c", forward]))?;
        for host in 0..self.hosts {
            let (own, address) = (self.of(host), self.address(host));
            ip(&format!("netns add {own}"))?;
            ip(&format!("-n {own} link set lo up"))?;
            ip(&format!(
                "-n {middle} link add m{host} type veth peer name eth0 netns {own}"
            ))?;
            ip(&format!("-n {middle} link set m{host} up"))?;
            ip(&self.route_to(host))?;
            ip(&format!("-n {own} addr add {address}/32 dev eth0"))?;
            ip(&format!("-n {own} link set eth0 up"))?;
            ip(&format!("-n {own} route add {MIDDLE} dev eth0"))?;
            ip(&format!("-n {own} route add default via {MIDDLE}"))?;
        }
        // Check that links can be blocked, which the tests also need.
        if self.hosts > 0 {
            ip(&self.rule("add", 0, 0))?;
            ip(&self.rule("del", 0, 0))?;
        }
        Ok(())
    }

    fn middle(&self) -> String {
        format!("{}-middle", self.name)
    }

    fn of(&self, host: usize) -> String {
        format!("{}-{host}", self.name)
    }

    fn route_to(&self, host: usize) -> String {
        let (middle, address) = (self.middle(), self.address(host));
        format!("-n {middle} route add {address} dev m{host}")
    }

    fn rule(&self, verb: &str, from: usize, to: usize) -> String {
        let (middle, from, to) = (self.middle(), self.address(from), self.address(to));
        format!("-n {middle} rule {verb} from {from} to {to} blackhole")
    }

    fn must_run(&self, arguments: &str) {
        if let Err(error) = ip(arguments) {
            panic!("{error}");
        }
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        let hosts = (0..self.hosts).map(|host| self.of(host));
        for name in hosts.chain([self.middle()]) {
            // This fails if the namespace could not be created.
            let _ = ip(&format!("netns del {name}"));
        }
    }
}

/// Work that runs in a namespace.
#[derive(Debug)]
pub struct NamespaceThread<T> {
    thread: thread::JoinHandle<()>,
    result: mpsc::Receiver<T>,
}

impl<T> NamespaceThread<T> {
    /// Returns whether the work has ended or failed.
    pub fn is_over(&self) -> bool {
        self.thread.is_finished()
    }

    /// Waits for the result. Panics if the work has panicked.
    pub fn join(self) -> T {
        if let Err(failed) = self.thread.join() {
            std::panic::resume_unwind(failed);
        }
        self.result.recv().expect("it ended well")
    }
}

/// Removes the namespaces of processes that were killed.
fn remove_left_over() {
    let Ok(names) = fs::read_dir(NAMES) else {
        return;
    };
    for name in names.flatten() {
        let name = name.file_name().to_string_lossy().into_owned();
        let mut parts = name.split('-');
        let is_ours = parts.next() == Some(PREFIX);
        let process = parts.next().and_then(|process| process.parse::<u32>().ok());
        let is_left =
            process.is_some_and(|process| !PathBuf::from(format!("/proc/{process}")).exists());
        if is_ours && is_left {
            let _ = ip(&format!("netns del {name}"));
        }
    }
}

fn ip(arguments: &str) -> Result<(), String> {
    run(Command::new("ip").args(arguments.split(' ')))
}

fn run(command: &mut Command) -> Result<(), String> {
    let output = command.output();
    let output = output.map_err(|error| format!("{command:?}: {error}"))?;
    if output.status.success() {
        Ok(())
    } else {
        let result = String::from_utf8_lossy(&output.stderr);
        Err(format!("{command:?}: {}", result.trim()))
    }
}

/// Moves this thread into a namespace. Its new sockets belong to this namespace.
#[cfg(target_os = "linux")]
fn enter(namespace: &Path) -> std::io::Result<()> {
    use std::os::fd::AsFd;

    use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

    let file = fs::File::open(namespace)?;
    move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))?;
    Ok(())
}

/// Fails, because this system has no namespaces.
#[cfg(not(target_os = "linux"))]
fn enter(_namespace: &Path) -> std::io::Result<()> {
    Err(std::io::ErrorKind::Unsupported.into())
}
