//! Tests with real processes: temporary deployments on loopback or in network namespaces, replicas
//! that are killed, paused or malicious, unreliable networks, and malicious clients.
//!
//! * [`Deployment`] creates an authority, certificates and settings in a temporary directory.
//! * [`Cluster`] runs one process per replica, and kills all of them when the test ends.
//! * [`Proxies`] drop and delay datagrams between a client and the replicas.
//! * [`Lab`] gives each process its own network namespace, with links that can be cut.
//! * [`Workers`] are correct clients. A [`HistoryRecorder`] records and checks their history.
//! * [`ScriptedClient`] is a client that sends exactly what a test wants, valid or not.

mod cluster;
mod deployment;
mod disk;
pub(crate) mod farm_worker;
mod lab;
mod loop_disk;
mod program;
mod proxy;
pub(crate) mod recorded_space;
mod recorder;
mod rights;
mod scripted;
mod take_steps;
pub(crate) mod tree_worker;
pub(crate) mod usage;
mod workers;

pub use cluster::Cluster;
pub use deployment::Deployment;
pub(crate) use deployment::load;
pub use lab::{Lab, NamespaceThread};
pub(crate) use loop_disk::{FileSystem, LoopDisk};
pub(crate) use program::positive;
pub use program::{ProcessRole, block_on, exit_code};
pub use proxy::{NetworkConditions, Proxies};
pub use recorded_space::{KEYS, of_key};
pub(crate) use recorder::number_of;
pub use recorder::{CheckedBy, ClientResult, HistoryRecorder};
pub use rights::has_passed_in_user_namespace;
pub use scripted::{Received, ScriptedClient};
pub use take_steps::{Target, Votes};
pub use workers::{SPACE, Workers, space_name};

/// Why a run with real processes failed.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

use std::time::{Duration, Instant};

/// Time limit for steps that usually take a moment. It is long because the machine may be busy.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Calls `ask` until it returns something. Panics after [`TIMEOUT`].
pub async fn until<T>(what: &str, mut ask: impl AsyncFnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(answer) = ask().await {
            return answer;
        }
        assert!(began.elapsed() < TIMEOUT, "timed out waiting for: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
