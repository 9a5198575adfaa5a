//! The simulator's state for files: the replicator and the directory of each process.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;

use bts_core::configuration::Configuration;
use bts_core::file::{FileReply, FileRequest};
use bts_core::hash::Digest;
use bts_core::ids::{PublicKey, ReplicaId, VersionId};
use bts_core::replicator::{Connection, Forwarding, Limits, Replicator};

use crate::adversary::file_liar::{FileLiar, ForwardingLiar};
use crate::kit::rng::Rng;
use crate::sim::environment::file_disk::FileDisk;

/// The environment of the replicators. Times are in microseconds.
#[derive(Clone, Copy, Debug)]
pub struct FileSetup {
    pub limits: Limits,
    /// The longest time for a disk operation.
    pub disk_op_us: u64,
    /// How many of a thousand disk operations fail.
    pub failures_per_mille: u64,
    /// The time in which a replica receives one block from its peers.
    pub block_us: u64,
    /// The time between two audits, each of which also finds all wrong blocks.
    pub audit_us: u64,
}

/// The replicators in a simulated cluster of type `W`.
#[derive(Debug)]
pub(crate) struct Replicators<W> {
    pub(crate) setup: FileSetup,
    pub(crate) hosts: BTreeMap<ReplicaId, FileHost<W>>,
    /// All configurations so far, by their numbers.
    pub(crate) configurations: BTreeMap<u64, Arc<Configuration>>,
    /// The names of all files that a correct replica has begun to fetch.
    pub(crate) fetched: BTreeSet<Digest>,
    pub(crate) rng: Rng,
    pub(crate) connections: u64,
    pub(crate) closed: BTreeSet<Connection>,
}

/// The replicator of one process, and its directory.
#[derive(Debug)]
pub(crate) struct FileHost<W> {
    pub(crate) replicator: Replicator,
    pub(crate) disk: FileDisk,
    pub(crate) liar: Option<FileLiar>,
    /// Takes the place of `liar` in uploads.
    pub(crate) forwarding_liar: Option<ForwardingLiar>,
    /// By the entries of their leases.
    pub(crate) uploads: BTreeMap<VersionId, SeenUpload>,
    /// The requests to each successor that have no reply.
    pub(crate) forwards: BTreeMap<PublicKey, VecDeque<(Forwarding, FileRequest)>>,
    /// The number of the configuration in which this process last began to serve, and when it first
    /// did so.
    pub(crate) started: Option<(u64, u64)>,
    /// The damaged files that the replicator has not reported yet.
    pub(crate) unnoticed: BTreeSet<Digest>,
    /// The link to the peers is busy until this time.
    pub(crate) receives_until_us: u64,
    /// The number of crashes so far. What a process has begun ends with it.
    pub(crate) life: u64,
    pub(crate) waiting: BTreeMap<Connection, Waiting<W>>,
    pub(crate) tick_us: Option<u64>,
}

/// What has reached and left a replica under one lease.
#[derive(Debug, Default)]
pub(crate) struct SeenUpload {
    /// The connection of the writer's last request.
    pub(crate) writer: Option<Connection>,
    /// All predecessors that the writer has named.
    pub(crate) predecessors: BTreeSet<PublicKey>,
    /// The indexes of the blocks that have reached the replica.
    pub(crate) offered: Vec<u64>,
    pub(crate) forwarded: usize,
}

/// Gets a reply, or `None` if the replica cannot be reached.
type OnReply<W> = Box<dyn FnOnce(&mut W, Option<FileReply>) + Send>;

pub(crate) struct Waiting<W>(pub(crate) OnReply<W>);

impl<W> fmt::Debug for Waiting<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("waiting for a reply")
    }
}
