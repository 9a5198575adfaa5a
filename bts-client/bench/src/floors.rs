//! Estimates the *floors*: the minimum latency and CPU time of each operation on this machine.
//!
//! The minimum latency consists of a round trip to a quorum, signatures, signature checks and a disk sync. Each is measured
//! separately, in the same run and with the same libraries as the operations. The minimum CPU time is that of the messages alone,
//! under the same load as the operations.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use bts_core::quorum::ClusterSize;
use bts_link::LocalIdentity;
use ed25519_dalek::Signer as _;

use crate::echo::{Echo, Echoed, failed, identity};
use crate::error::BenchError;
use crate::histogram::Histogram;
use crate::load::Load;
use crate::options::Durability;
use crate::workload::Workload;

/// Minimum duration and minimum number of repetitions for measuring signatures and disk syncs.
const MEASURED: Duration = Duration::from_millis(300);
const TIMES_MIN: u64 = 200;
/// Bytes of one write, and the number of such blocks in the file.
const BLOCK_BYTES: usize = 4096;
const BLOCKS: u64 = 256;

/// The measured costs. Latencies are medians.
#[derive(Clone, Debug)]
pub(crate) struct Floors {
    /// Time from a request to `n` servers until `q` have replied.
    pub(crate) echo: Duration,
    pub(crate) sign: Duration,
    pub(crate) verify: Duration,
    /// `None` if replicas keep their data only in memory.
    pub(crate) sync: Option<Duration>,
    /// The round trip under each load.
    pub(crate) loaded: Vec<Echoed>,
    size: ClusterSize,
}

/// One request at a time.
const ALONE: Load = Load {
    clients: 1,
    in_flight: 1,
};

impl Floors {
    /// Measures all costs. Loads the certificates from `directory`, and measures the disk sync there.
    pub(crate) async fn measure(
        directory: &Path,
        client: &str,
        size: ClusterSize,
        durability: Durability,
        loads: &[Load],
    ) -> Result<Self, BenchError> {
        let client = identity(directory, client)?;
        let (sign, verify) = signatures(&client);
        let sync = match durability {
            Durability::Sync => Some(sync(directory).map_err(|error| failed(&error))?),
            Durability::Memory => None,
        };
        let echo = Echo::start(directory, client, size)?;
        let mut loaded = Vec::new();
        for load in loads {
            loaded.push(echo.measure(*load).await?);
        }
        Ok(Self {
            echo: echo.measure(ALONE).await?.took,
            sign,
            verify,
            sync,
            loaded,
            size,
        })
    }

    /// Returns the minimum latency of an operation of a workload, without other load.
    pub(crate) fn of(&self, workload: Workload) -> Option<Duration> {
        Some(self.cost(workload)?.0)
    }

    /// Returns the minimum latency of an operation, and an estimate of its number of messages.
    fn cost(&self, workload: Workload) -> Option<(Duration, usize)> {
        let (n, q) = (self.size.replicas(), self.size.quorum());
        let sync = self.sync.unwrap_or_default();
        // The writer signs the entry. A replica checks the signature, and stores the entry.
        let out = self.echo + self.sign + self.verify + sync;
        // A take has the same costs. The client need not wait for signed votes: replicas sign them later, in batches.
        let take = out;
        // The workload swaps in a loop, and a replica needs the decision of one swap before it can vote for the next. So each
        // replica signs its vote at once, and checks those of `F - 1` others, which arrive one message delay later.
        let votes = u32::try_from(self.size.fast_quorum() - 1).unwrap_or(u32::MAX);
        let swap = take + self.echo / 2 + self.sign + self.verify * votes;
        match workload {
            Workload::RdpHit | Workload::RdpMiss => Some((self.echo, 2 * q)),
            Workload::Out => Some((out, 2 * n)),
            Workload::Inp => Some((take, 3 * n)),
            Workload::Swap => Some((swap, 4 * n)),
            // An `out` and a take, one after the other.
            Workload::HandOff | Workload::Hot => Some((out + take, 5 * n)),
            // These workloads wait for other workers, or mix several operations.
            Workload::Queue
            | Workload::Queues
            | Workload::Tasks
            | Workload::Counter
            | Workload::Log
            | Workload::Mutex
            | Workload::Mixed
            | Workload::Connect => None,
        }
    }

    /// Returns the CPU time that all processes together need for the messages of an operation, under this load.
    pub(crate) fn cpu_of(&self, workload: Workload, load: Load) -> Option<Duration> {
        let echoed = self.loaded.iter().find(|echoed| echoed.load == load)?;
        let (_, messages) = self.cost(workload)?;
        Some(echoed.cpu? * u32::try_from(messages).unwrap_or(u32::MAX))
    }

    pub(crate) fn as_text(&self) -> String {
        let us = |floor: Duration| format!("{:.0} us", floor.as_secs_f64() * 1e6);
        let sync = self.sync.map(|sync| format!("; fdatasync {}", us(sync)));
        let loaded = self.loaded.iter().map(|echoed| {
            let Load { clients, in_flight } = echoed.load;
            let cpu = echoed.cpu.map_or(0.0, |cpu| cpu.as_secs_f64() * 1e6);
            format!("; CPU per message with {clients}x{in_flight} clients {cpu:.1} us")
        });
        format!(
            "floors (minimum costs): round trip to {} of {} servers {}; sign {}; verify {}{}{}",
            self.size.quorum(),
            self.size.replicas(),
            us(self.echo),
            us(self.sign),
            us(self.verify),
            sync.unwrap_or_default(),
            loaded.collect::<String>(),
        )
    }
}

/// Repeats `work`, and returns its median duration.
fn median_of(mut work: impl FnMut() -> io::Result<()>) -> io::Result<Duration> {
    let (mut took, end) = (Histogram::default(), Instant::now() + MEASURED);
    while Instant::now() < end || took.total() < TIMES_MIN {
        let began = Instant::now();
        work()?;
        took.add(began.elapsed());
    }
    Ok(took.per_mille(500).unwrap_or_default())
}

fn signatures(local: &LocalIdentity) -> (Duration, Duration) {
    let key = local.signing_key();
    let (public, mut message) = (key.verifying_key(), [0_u8; 48]);
    let signature = key.sign(&message);
    let verify = median_of(|| {
        let checked = public.verify_strict(std::hint::black_box(&message), &signature);
        checked.map_err(io::Error::other)
    });
    let sign = median_of(|| {
        message[0] = message[0].wrapping_add(1);
        std::hint::black_box(key.sign(&message));
        Ok(())
    });
    // Neither measurement can fail.
    (sign.unwrap_or_default(), verify.unwrap_or_default())
}

/// Measures the time to overwrite and sync a block of an existing file. Other writes take longer on most file systems.
fn sync(directory: &Path) -> io::Result<Duration> {
    let path = directory.join("floor");
    let (mut file, mut next) = (File::create(&path)?, 0);
    for _ in 0..BLOCKS {
        file.write_all(&[1; BLOCK_BYTES])?;
    }
    file.sync_all()?;
    let median = median_of(|| {
        file.seek(SeekFrom::Start(next % BLOCKS * BLOCK_BYTES as u64))?;
        file.write_all(&[next as u8; BLOCK_BYTES])?;
        next += 1;
        file.sync_data()
    })?;
    std::fs::remove_file(path)?;
    Ok(median)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floors_only_swaps_wait_for_signed_votes() {
        let us = Duration::from_micros;
        let floors = Floors {
            echo: us(1000),
            sign: us(10),
            verify: us(1),
            sync: None,
            loaded: Vec::new(),
            size: ClusterSize::new(4, 1).expect("a size"),
        };
        assert_eq!(floors.of(Workload::Inp), Some(us(1011)));
        assert_eq!(floors.of(Workload::Swap), Some(us(1011 + 500 + 10 + 3)));
    }
}
