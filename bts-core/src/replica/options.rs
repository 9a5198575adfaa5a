//! The identity, limits and timeouts of a replica.

use std::sync::Arc;

use ed25519_dalek::SigningKey;

use crate::configuration::Configuration;
use crate::ids::ReplicaId;
use crate::limits;
use crate::time::Span;
use crate::verified::VerifiedRoots;

#[derive(Clone, Debug)]
pub struct Options {
    /// The replica's number in the configuration.
    pub id: ReplicaId,
    pub configuration: Arc<Configuration>,
    /// The replica's private key. The configuration contains the public key.
    pub key: SigningKey,
    /// A random number for each start, which distinguishes the absence checks of this run from
    /// those of earlier runs.
    pub run: u64,
    /// The wall clock at `Time::ZERO`, as the time since 1970. Only long TTLs depend on it.
    pub started_at: Span,
    /// The timeout of ballot 0 (R-5.1a). The replica lengthens the timeout for higher ballots, and
    /// while decisions are slow. Recovery begins at once if the first votes are so split that no
    /// take request can get `q` votes.
    pub ballot_timeout: Span,
    /// How long a version stays reserved for the client to which the replica offered it. Offers to
    /// blocked `in`s last longer while clients answer slowly.
    pub reservation: Span,
    /// Limits on what clients and peers may use.
    pub limits: Limits,
    /// A cache of verified signatures. Other state machines in the process may share it.
    pub roots: VerifiedRoots,
}

/// The [`Options`] that handlers read. They omit the private key, so handlers can sign only through
/// the kernel.
#[derive(Debug)]
pub(super) struct PublicOptions {
    pub(super) id: ReplicaId,
    pub(super) configuration: Arc<Configuration>,
    pub(super) started_at: Span,
    pub(super) ballot_timeout: Span,
    pub(super) reservation: Span,
    pub(super) limits: Limits,
}

impl From<Options> for PublicOptions {
    fn from(options: Options) -> Self {
        Self {
            id: options.id,
            configuration: options.configuration,
            started_at: options.started_at,
            ballot_timeout: options.ballot_timeout,
            reservation: options.reservation,
            limits: options.limits,
        }
    }
}

/// Limits of one replica, with the defaults from [`crate::limits`]. The settings file of a replica
/// can change the limits on waiting and stored bytes. Tests lower the other limits, so that a few
/// entries reach them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of undecided take requests of one client key. Also limits the instances that
    /// the promises of one peer may open for this client key.
    pub open_votes_per_client: usize,
    /// Maximum memory for the waiters and absence checks of one client key, in bytes.
    pub waiting_bytes_per_client: usize,
    /// Size of each of the three quotas of a client key in a zone, in bytes.
    /// `Input::Capacity` overrides it.
    pub stored_bytes_per_client: u64,
    /// The bytes that all zones share. `Input::Capacity` overrides it.
    pub store_bytes: u64,
    /// With this many undecided take requests of one client key, further ones wait.
    pub window: usize,
    /// Minimum of the limit on the bytes that the decisions of one client key's takes may use. The
    /// limit is otherwise the size of a quota.
    pub takes_bytes_min: u64,
    /// Maximum number of contents that are added to a new index in one step.
    pub index_chunk: usize,
    /// Maximum number of matching versions that the replica examines for one read. Contested
    /// versions do not count.
    pub scanned_entries: usize,
    /// Maximum number of versions in a page of a listing, or of events in a page of the journal.
    pub page_entries: usize,
    /// Maximum number of bytes of contents that a page has although the client asks for summaries.
    pub small_page_bytes: usize,
    /// Maximum number of contents that a reply lists for one version.
    pub contents_per_status: usize,
    /// Maximum number of bytes of contents in a reply. The last content may exceed the limit.
    pub reply_bytes: usize,
    /// Maximum total size of the take requests that first became known through one replica's
    /// promises, over all pending instances.
    pub promised_bytes_per_replica: usize,
    /// Maximum number of decisions in a message of the stream to a peer.
    pub applied_batch: usize,
    /// Maximum number of removed contents that the journal keeps.
    pub journal_removals: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            open_votes_per_client: limits::OPEN_VOTES_PER_CLIENT_MAX,
            waiting_bytes_per_client: limits::WAITING_BYTES_PER_CLIENT,
            stored_bytes_per_client: limits::STORED_BYTES_PER_CLIENT,
            store_bytes: u64::MAX,
            window: limits::WINDOW_OF_TAKES,
            takes_bytes_min: limits::TAKES_BYTES_MIN,
            index_chunk: limits::INDEX_CHUNK,
            scanned_entries: limits::SCAN_MAX,
            page_entries: limits::PAGE_ENTRIES_MAX,
            small_page_bytes: limits::SMALL_PAGE_BYTES,
            contents_per_status: limits::CONTENTS_PER_STATUS_MAX,
            reply_bytes: limits::REPLY_BYTES_MAX,
            promised_bytes_per_replica: limits::PROMISED_BYTES_PER_REPLICA_MAX,
            applied_batch: limits::APPLIED_BATCH_MAX,
            journal_removals: limits::JOURNAL_REMOVALS_MAX,
        }
    }
}
