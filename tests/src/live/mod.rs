//! Measures how long a replica with many entries takes to start, and how much memory it needs. A replica in this process writes
//! the store: it gets the signed entries directly, without a network. Then another process starts from this store.

mod fill;

use std::fmt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use bts_bench::usage::Memory;
use bts_client::template;
use bts_core::ids::ReplicaId;
use bts_replica::Settings;
use tokio::time::{sleep, timeout};

use crate::process::usage::{cpu_time, disk_kib, memory, mib};
use crate::process::{Deployment, Failure, Node, Role, ScriptedClient};

pub use fill::Share;

/// Encoded bytes of each tuple.
pub const TUPLE_BYTES: usize = 64;
pub const SPACE: &str = "live";
/// Number of clients that write the entries.
const WRITERS: usize = 4;
const REPLICA: ReplicaId = ReplicaId(0);
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Time limit of one attempt to connect. A replica that is starting does not answer, and a connection repeats lost packets less
/// and less often.
const ATTEMPT: Duration = Duration::from_millis(100);

/// The measurements of one start.
#[derive(Clone, Copy, Debug)]
struct Start {
    took: Duration,
    /// CPU time of all threads, if the system reports it.
    busy: Duration,
    memory: Memory,
}

#[derive(Clone, Debug)]
pub struct Figures {
    entries: u64,
    filled: Duration,
    disk_kib: u64,
    empty: Start,
    full: Start,
    first_read: Duration,
    read: Memory,
}

impl Figures {
    /// Returns the overhead per entry in bytes, for a process that uses `kib`. Subtracts the tuples and the memory of an empty
    /// replica.
    fn above(&self, kib: u64) -> f64 {
        let bytes = kib.saturating_sub(self.empty.memory.resident_kib) * 1024;
        bytes as f64 / self.entries.max(1) as f64 - TUPLE_BYTES as f64
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { empty, full, .. } = self;
        writeln!(
            f,
            "{} entries of {TUPLE_BYTES} bytes, written in {:.1} s; on disk {:.0} MiB",
            self.entries,
            self.filled.as_secs_f64(),
            mib(self.disk_kib)
        )?;
        writeln!(
            f,
            "without entries: serves after {:.2} s, memory {:.1} MiB",
            empty.took.as_secs_f64(),
            mib(empty.memory.resident_kib)
        )?;
        writeln!(
            f,
            "with entries: serves after {:.2} s, {:.2} s of CPU time; memory {:.1} MiB, at most {:.1} MiB",
            full.took.as_secs_f64(),
            full.busy.as_secs_f64(),
            mib(full.memory.resident_kib),
            mib(full.memory.peak_kib)
        )?;
        writeln!(
            f,
            "after the first read, which took {:.2} s: memory {:.1} MiB",
            self.first_read.as_secs_f64(),
            mib(self.read.resident_kib)
        )?;
        write!(
            f,
            "bytes per entry above its tuple: {:.0}, at most {:.0} while it starts, {:.0} after the read",
            self.above(full.memory.resident_kib),
            self.above(full.memory.peak_kib),
            self.above(self.read.resident_kib)
        )
    }
}

/// Runs the measurement. `program` must be able to run as a replica, like `bts-node`.
pub async fn run(program: &Path, entries: u64) -> Result<Figures, Failure> {
    let empty = deployment();
    fill::fill(settings(&empty)?, Vec::new()).await?;
    let (node, none) = start(program, &empty).await?;
    drop(node);
    let full = deployment();
    let writers: Vec<_> = (0..WRITERS).map(|writer| full.client(writer)).collect();
    let began = Instant::now();
    fill::fill(
        settings(&full)?,
        fill::shares(full.cluster(), writers, entries),
    )
    .await?;
    let filled = began.elapsed();
    let (mut node, all) = start(program, &full).await?;
    let first_read = read(&full).await?;
    let read = memory(node.pid());
    let was_well = node.stop();
    let figures = Figures {
        entries,
        filled,
        disk_kib: disk_kib(&full.data_of(REPLICA)),
        empty: none,
        full: all,
        first_read,
        read,
    };
    match was_well {
        true => Ok(figures),
        false => Err(format!("the replica did not exit cleanly:\n{}", node.end_of_log()).into()),
    }
}

fn deployment() -> Deployment {
    Deployment::new(1, 0, WRITERS).durable()
}

fn settings(deployment: &Deployment) -> Result<Settings, Failure> {
    Ok(Settings::load(&deployment.settings_of(REPLICA))?)
}

/// Starts the replica, and waits until it accepts a client.
async fn start(program: &Path, deployment: &Deployment) -> Result<(Node, Start), Failure> {
    let settings = deployment.settings_of(REPLICA);
    let began = Instant::now();
    let mut node = Node::start(Command::new(program), Role::Replica, &settings);
    loop {
        let mut scripted = ScriptedClient::new(deployment, 0);
        let attempt = timeout(ATTEMPT, scripted.connect(REPLICA)).await;
        let took = began.elapsed();
        if let Ok(Ok(())) = attempt {
            let pid = node.pid();
            let (busy, memory) = (cpu_time(pid), memory(pid));
            return Ok((node, Start { took, busy, memory }));
        }
        if !node.is_alive() || took > START_TIMEOUT {
            return Err(format!("the replica does not serve:\n{}", node.end_of_log()).into());
        }
        sleep(Duration::from_millis(5)).await;
    }
}

/// Reads a tuple by a template of a new shape, and returns how long this takes.
async fn read(deployment: &Deployment) -> Result<Duration, Failure> {
    let client = deployment.connect(0).await?;
    let space = client.space(SPACE)?;
    let began = Instant::now();
    let read = space.rdp(template![fill::NAME, ?u64, ?Vec<u8>]).await;
    let took = began.elapsed();
    match read? {
        Some(_) => Ok(took),
        None => Err("the read found no tuple".into()),
    }
}
