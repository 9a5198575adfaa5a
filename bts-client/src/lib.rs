//! Client library of BTS, a Byzantine fault-tolerant task queue and tuple space.
//!
//! ```no_run
//! use bts_client::{Client, Config, template};
//!
//! # async fn hello() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::connect(Config::load("client.toml")?).await?;
//! let jobs = client.space("jobs")?;
//!
//! jobs.out(("task", 17u64, "count the words")).await?;
//!
//! let (_, number, what) = jobs.take(template!["task", ?u64, ?String]).await?;
//! println!("task {number}: {what}");
//!
//! client.close().await;
//! # Ok(()) }
//! ```
//!
//! - [`Client`] connects to a cluster, with the settings in a [`Config`].
//! - [`tasks`] has task queues that lose no task when workers crash.
//! - [`Space`] has the operations on tuples. Operations resume after a reconnect.
//! - [`keys`] has keys, counters, logs, locks, barriers and elections.
//! - [`seal`] hides tuples from the replicas. [`evidence`] proves that a replica has lied.
//! - [`mod@template`] describes which tuples to find. [`mod@tuple`] converts tuples to Rust values and back.
//! - [`Error`] names the replicas that did not answer, and says whether the operation may still take effect.
//! - [`text`] parses and prints tuples, as the command `bts` does.
//! - [`admin`] changes the replicas, clients and rights of a cluster. [`backup`] saves and restores its data.
//!
//! `docs/guide/` in the repository is a programming guide with more examples.

// The modules form layers. Each layer uses only those before it in this list:
// `calls`, `driver`, `client`, `entries`, `watch` and `lease`, `large` and `keys`, `seal`, `space`, `tasks`.

#![warn(missing_docs)]

mod access;
pub mod admin;
pub mod backup;
mod calls;
mod client;
mod clock;
mod combining;
mod config;
mod driver;
mod entries;
mod error;
pub mod evidence;
#[doc(hidden)]
pub mod host;
pub mod keys;
mod large;
mod lease;
mod memo;
mod mutex;
pub mod seal;
mod space;
mod spaces;
mod stream;
pub mod tasks;
pub mod template;
pub mod text;
mod transitions;
pub mod tuple;
mod value;
mod watch;

pub use access::Access;
pub use bts_core::ids::{BadSpaceName, PublicKey, ReplicaId, SpaceName, VersionId};
pub use bts_core::message::{
    AntiEntropyProgress, NearLimit, Pause, PauseCause, Problem, ReportedWaiter, StatusReport,
};
pub use calls::as_one_call;
pub use client::{Client, ReplicaStatus};
pub use config::{Config, ConfigError};
pub use error::{ConnectError, Effect, Error, Forked, LinkState, MissingAnswer, ReplicaAnswers};
pub use lease::Lease;
pub use space::{Event, Mode, Plain, SIZE_LIMIT, Sealed, Space};
pub use spaces::SpaceInfo;
pub use stream::ResultStream;
pub use template::{Authored, Query, Template, TypedTemplate};
pub use tuple::{Field, Tuple, from_tuple, to_tuple};
pub use watch::WatchOptions;
