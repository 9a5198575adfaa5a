//! Client library of BTS, a Byzantine fault-tolerant task queue and tuple space.
//!
//! ```no_run
//! use bts_client::{Client, Config, template};
//!
//! # async fn hello() -> Result<(), bts_client::Error> {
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
//! - [`Space`] has the operations on tuples. Operations resume after a reconnect. A [`Worker`]
//!   replaces each matching tuple by its results.
//! - [`keys`] has keys, counters, logs, locks, barriers and elections.
//! - [`seal`] encrypts tuples to hide them from the replicas. [`evidence`] proves that a replica
//!   has equivocated.
//! - [`mod@template`] describes which tuples to find. [`mod@tuple`] converts tuples to Rust values
//!   and back.
//! - [`Error`] names the replicas that did not answer, and says whether the operation may still
//!   take effect.
//! - [`text`] parses and prints tuples in the syntax of `bts`.
//! - [`admin`] changes the replicas, clients and rights of a cluster. [`backup`] saves and restores
//!   its data.
//!
//! The [`guide`] explains all of this with more examples.
//!
//! # Features
//!
//! Without default features, this crate has the tuple space with large values, keys and locks. All
//! of these features except `otel` are enabled by default:
//!
//! | feature | adds |
//! |---|---|
//! | `tasks` | task queues |
//! | `checked` | checked tasks and their receipts. Without this feature, workers decline checked tasks, and the client treats its own checked tasks like those of other clients |
//! | `seal` | sealed spaces |
//! | `admin` | configuration changes, and backups |
//! | `otel` | the export of OpenTelemetry traces |
//!
//! The crate enables the feature `float_roundtrip` of serde_json, which then parses all floats in
//! the program exactly.

// The modules form layers. Each layer uses only the layers before it in this list: `runtime`,
// `config`, `driver`, `client`, `entries`, `large` and `keys`, `seal`, `work`, `space`, `tasks`.

#![warn(missing_docs, unnameable_types)]
#![warn(clippy::missing_errors_doc)]
// The features share many private helpers. Only the build with all features shows what is unused.
#![cfg_attr(
    not(all(feature = "admin", feature = "checked", feature = "seal")),
    allow(dead_code, unreachable_pub, unnameable_types)
)]

mod access;
#[cfg(feature = "admin")]
pub mod admin;
#[cfg(feature = "admin")]
pub mod backup;
mod client;
mod config;
mod custody;
mod driver;
mod entries;
mod error;
pub mod evidence;
#[cfg(test)]
mod golden;
#[cfg(doc)]
pub mod guide;
pub mod keys;
mod large;
mod runtime;
#[cfg(feature = "seal")]
pub mod seal;
mod space;
#[cfg(feature = "tasks")]
pub mod tasks;
pub mod template;
pub mod text;
pub mod tuple;
mod value;
#[cfg(feature = "tasks")]
#[doc(hidden)]
pub mod views;
mod work;

pub use access::Access;
pub use bts_core::ids::{BadPublicKey, PublicKey, ReplicaId};
pub use bts_link::Route;
#[doc(hidden)]
pub use client::weak::WeakClient;
pub use client::{Client, ReplicaStatus};
pub use config::Config;
#[doc(hidden)]
pub use custody::Safekeeper;
pub use entries::lease::Lease;
pub use entries::page::{Cursor, Page};
pub use entries::removal::Removal;
pub use entries::watch::WatchOptions;
pub use error::{
    Effect, Error, ErrorKind, Forked, LinkState, MissingAnswer, Pause, ReplicaAnswers,
    SealingKeyError,
};
/// The trait that [`ResultStream`] implements.
#[doc(no_inline)]
pub use futures_util::Stream;
pub use large::transfer::FileUsage;
pub use runtime::calls::as_one_call;
#[doc(hidden)]
pub use runtime::host;
pub use runtime::stream::ResultStream;
#[cfg(feature = "seal")]
pub use space::Sealed;
pub use space::catalog::SpaceInfo;
#[doc(hidden)]
pub use space::claim::{dead_letters::is_letter, termination::is_wait_none};
pub use space::{
    COMMIT_TUPLES_MAX, Claim, ClaimInfo, ClaimState, Delivery, Event, Mode, NewTuples, Plain,
    SIZE_LIMIT, Space, Streamed, TupleId, TupleInfo, Worker,
};
pub use template::{Authored, Prefix, Query, Template, TypedTemplate};
pub use tuple::{Field, Tuple, from_tuple, to_tuple};
pub use work::{Outcome, Stopper, Worked, default_slots};
