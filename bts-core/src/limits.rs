//! The limits of the protocol. The assertions at the end check that the limits are
//! consistent.

/// Maximum number of replicas in a cluster.
pub const REPLICAS_MAX: usize = 40;
/// The smallest file system on which a new replica starts, in bytes.
pub const DISK_BYTES_MIN: u64 = 128 << 20;
/// Maximum number of runs in the history of a write-ahead log.
pub const WAL_RUNS_MAX: usize = 64;
/// Maximum length of a space's name, in bytes. The suffixes `#keys` and `#files` do not count.
pub const SPACE_NAME_BYTES_MAX: usize = 64;
/// Maximum number of fields in a tuple or template.
pub const FIELDS_MAX: usize = 64;
/// Maximum length of an encoded tuple or template, in bytes. The tags of a template's patterns do
/// not count.
pub const TUPLE_BYTES_MAX: usize = 64 * 1024;
/// Maximum length of the prefix in a template, in bytes.
pub const PREFIX_BYTES_MAX: usize = 256;
/// Maximum length of the encoded fields of a patch, with their positions, in bytes.
pub const PATCH_BYTES_MAX: usize = 4096;
/// Maximum length of the note in a commit record, in bytes.
pub const NOTE_BYTES_MAX: usize = 4096;
/// Maximum number of client keys in an access list.
pub const ACCESS_KEYS_MAX: usize = 64;
/// Maximum length of a Merkle path. One signature covers at most 2^32 messages.
pub const MERKLE_PATH_MAX: usize = 32;
/// Maximum length of a frame between a client and a replica, in bytes.
pub const CLIENT_FRAME_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Maximum length of a frame between two replicas, in bytes.
pub const PEER_FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum number of votes that a correct replica sends under one signature.
pub const VOTES_PER_BATCH_MAX: usize = 1024;

/// Maximum number of versions in a reply to a read.
pub const CANDIDATES_MAX: usize = 16;
/// Number of candidates that a read requests from each replica for one take.
pub const CANDIDATES_PER_TAKE: usize = 4;
/// Maximum number of versions in the reply to a reservation (R-4.3d).
pub const RESERVED_AT_ONCE_MAX: usize = 64;
/// Maximum number of bytes of contents in a reply. The last content may exceed the limit. The same
/// limit applies to one round of notifications to waiters.
pub const REPLY_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of matching versions that a replica examines for one read. Contested versions do
/// not count.
pub const SCAN_MAX: usize = 128;
/// Largest number of ranked matches among which a read chooses by hash.
pub const SPREAD_MAX: u16 = 1024;
/// Maximum number of indexes for the tuples of a space that have the same number of fields. Each
/// index serves the templates of one shape (see `replica/reads/index/mod.rs`). Each client key gets
/// an equal share of these indexes. Further shapes share one temporary index.
pub const SHAPES_MAX: usize = 16;
/// Time after which a replica evicts an unused index, in milliseconds.
pub const INDEX_UNUSED_MS: u64 = 3_600_000;
/// Number of versions that a replica adds to a new index in one step. A version counts once for
/// each [`CONTENT_OVERHEAD_BYTES`] of its charged size, and for each 16 fields. The replica does
/// nothing else during a step.
pub const INDEX_CHUNK: usize = 512;
/// Number of removed contents that the journal of a replica retains. A watch that falls further
/// behind has a gap. A proof of absence restarts if its space has more writes and removals than
/// this between the two rounds.
pub const JOURNAL_REMOVALS_MAX: usize = 16 * 1024;
/// Maximum number of bytes of the removed contents in the journal, and of the events between the
/// two rounds of a proof of absence.
pub const JOURNAL_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum number of undelivered events that a watch remembers for each replica. Also limits the
/// delivered events that the watch remembers until slower replicas have reported them.
pub const WATCH_EVENTS_MAX: usize = 128 * 1024;
/// A page of a listing whose contents have at most this many bytes is never summarized (R-4.6b).
/// Summaries would save little, and may cost a round trip.
pub const SMALL_PAGE_BYTES: usize = 2 * 1024;
/// Maximum number of versions in a page of a listing, and of events in a page of a journal.
pub const PAGE_ENTRIES_MAX: usize = 256;
/// Ratio of the maximum number of groups in a page of a count to the maximum number of versions in
/// a page of a listing. A group has the same weight as one of its versions has for [`INDEX_CHUNK`],
/// so long values make a page shorter.
pub const GROUPS_PER_PAGE_ENTRY: usize = 4;
/// Maximum number of groups in a page of a count, and of spaces in a page of their listing.
pub const PAGE_GROUPS_MAX: usize = GROUPS_PER_PAGE_ENTRY * PAGE_ENTRIES_MAX;
/// Maximum number of bytes of all groups of a count. Each group and each of its values count 64
/// bytes more than their encoding.
pub const COUNT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// While a replica holds this many undecided take requests of one client key, it casts no first
/// votes for this client key. Also limits the instances that one peer's promises can open with the
/// take requests of one client key.
pub const OPEN_VOTES_PER_CLIENT_MAX: usize = 1024;
/// Admission control for takes: while a replica holds this many undecided take requests of one
/// client key, further requests wait, unless their instances have begun.
pub const WINDOW_OF_TAKES: usize = 512;
/// An undecided take request counts as one more request for each multiple of this many bytes in its
/// size.
pub const OPEN_VOTE_BYTES: usize = 4096;
/// Maximum bytes of the contents *in transit* for one client key's takes: contents that a replica
/// stores beyond its capacity, only to vote on their takes. The limit doubles for an
/// instance with `f+1` votes. Otherwise a content from a client must fit into half of the limit.
pub const TRANSIT_BYTES_PER_CLIENT_MAX: usize = 2 << 20;
/// Maximum number of one creator's entries in a zone that a replica accepts in transit from
/// clients, until the replica has capacity for an entry of this creator again.
pub const SUPPLIED_ENTRIES_MAX: usize = 1024;
/// Maximum number of undecided instances that a replica opens because of the votes of one peer.
pub const VOTED_INSTANCES_PER_REPLICA_MAX: usize = 16 * 1024;
/// Size of a session's window of take request numbers. A replica refuses a request if `number >=
/// watermark + UNSETTLED_TAKES_MAX`.
pub const UNSETTLED_TAKES_MAX: u64 = 4096;
/// Default limit on the bytes of the waiters and absence checks of one client key. Each is charged
/// for its template plus [`WAITER_OVERHEAD_BYTES`], so a session can have about 4,000 waiters
/// with small templates.
pub const WAITING_BYTES_PER_CLIENT: usize = 16 * 1024 * 1024;
/// Memory overhead of a waiter or an absence check, in addition to its template.
pub const WAITER_OVERHEAD_BYTES: usize = 3072;
/// Maximum bytes of the replies to one client key that wait for a disk sync. At this limit, a
/// replica drops further replies.
pub const UNSYNCED_BYTES_PER_CLIENT_MAX: usize = 16 * 1024 * 1024;
/// Maximum number of client keys whose usage a listing of spaces reports for one space.
pub const CLIENTS_PER_SPACE_MAX: usize = 256;
/// A status report names the quotas and zones of which more than this percentage is used.
pub const NEAR_LIMIT_PERCENT: u64 = 80;
/// Maximum number of quotas and zones that a status report names.
pub const REPORTED_LIMITS_MAX: usize = 16;
/// Wall clocks that differ by more than this many milliseconds cause a warning.
pub const CLOCK_TOLERANCE_MS: u64 = 10_000;
/// Maximum number of problems in a status report.
pub const REPORTED_PROBLEMS_MAX: usize = 2 * REPORTED_LIMITS_MAX;
/// Maximum number of waiters that a status report lists.
pub const REPORTED_WAITERS_MAX: usize = 128;
/// Maximum number of template shapes of one client key's waiters in a space. `rd`, `in` and watches
/// count separately.
pub const WAITING_SHAPES_PER_CLIENT_MAX: usize = 32;
/// Maximum number of versions that a replica reports to a waiter before its client repeats the
/// request. A waiter that serves up to four takes gets this number for each.
pub const NOTIFICATIONS_PER_WAITER_MAX: u32 = 16;
/// Maximum number of reservations of a session.
pub const RESERVATIONS_PER_SESSION_MAX: usize = 256;
/// Default size of each of a client key's three quotas at a replica, in bytes. A replica
/// with a disk derives its default from its disk space instead.
pub const STORED_BYTES_PER_CLIENT: u64 = 4 << 30;
/// A replica allocates at most this many bytes for each byte that it charges to a client key
///
pub const MEMORY_PER_CHARGED_BYTE: u64 = 3;
/// Bytes charged for a content in addition to its encoding. They cover its id, its signature, and
/// its overhead in the write-ahead log and the indexes.
pub const CONTENT_OVERHEAD_BYTES: u32 = 1024;
/// Each further content of a version is charged this many bytes more than the previous content.
/// Only faulty creators sign several contents.
pub const FURTHER_CONTENT_BYTES: u32 = 64 * 1024;
/// Bytes charged for each client key in an access list, in addition to its encoding. They cover its
/// overhead in the indexes.
pub const ACCESS_KEY_OVERHEAD_BYTES: u32 = 448;
/// Bytes charged for a patch, and again for each of its fields, in addition to the encoding. They
/// cover its decoded form.
pub const PATCH_OVERHEAD_BYTES: u32 = 48;
/// Bytes charged to the client of a take request while the decision is kept, in addition to its
/// Merkle paths and further votes.
pub const DECISION_BYTES: u64 = CONTENT_OVERHEAD_BYTES as u64;
/// The quota for the decisions of one client key's takes equals an ordinary quota, but is at least
/// this many bytes. Otherwise a small quota would limit the rate of takes.
pub const TAKES_BYTES_MIN: u64 = 16 << 20;
/// Bytes charged to the creator for each tombstone range, until the range merges with
/// another range. A session needs only one range if it writes into one space and all its entries
/// are taken.
pub const TOMBSTONE_RANGE_BYTES: u64 = 512;
/// Maximum number of tombstone ranges in a record of the write-ahead log.
pub const RANGES_PER_RECORD_MAX: usize = 64 * 1024;
/// Maximum number of contents of one version that a replica accepts from their creator. Two
/// contents already prove that the creator is faulty. Readers may write back further contents. If
/// replicas refused these write-backs too, nobody could read the version, or prove that nothing
/// matches.
pub const CONTENTS_PER_ID_MAX: usize = 4;
/// Maximum number of contents that a reply lists for one version. Also limits the contents that a
/// replica examines to offer a version to waiters, or to notify watches of its removal.
pub const CONTENTS_PER_STATUS_MAX: usize = 64;
/// Maximum number of take requests that a replica remembers for an instance: the request that got
/// its first vote, and the requests that a recovery would prefer.
pub const TAKES_PER_INSTANCE_MAX: usize = 3;
/// Maximum total size of the take requests in one peer's promises, over all pending instances. The
/// replica ignores a promise over this limit until other instances are decided.
pub const PROMISED_BYTES_PER_REPLICA_MAX: usize = 4 * PEER_FRAME_BYTES_MAX;
/// Maximum number of take requests in a promise.
pub const TAKES_PER_PROMISE_MAX: usize = 2;
/// Maximum number of deferred messages of one peer or client key. A new message evicts the oldest.
pub const DEFERRED_PER_SENDER_MAX: usize = 512;
/// Maximum number of open fetches that the messages of one peer or client key have caused.
pub const FETCHES_PER_SENDER_MAX: usize = 4096;
/// Largest allowed value of the setting `sessions_per_client`. Also bounds the closed sessions of
/// one client key whose last watermarks wait for late decisions.
pub const SESSIONS_PER_CLIENT_MAX: usize = 1024;
/// Maximum number of decisions that one `Applied` message announces to a peer.
pub const APPLIED_BATCH_MAX: usize = 512;
/// Maximum number of contents in one range of ids that anti-entropy compares.
pub const RANGE_CONTENTS_MAX: usize = 1024;
/// Maximum number of contents of one version that anti-entropy includes. The contents with the
/// lowest hashes are included. Only faulty creators sign more than one content.
pub const RANGE_CONTENTS_PER_VERSION_MAX: usize = 64;
/// Maximum number of operators.
pub const OPERATORS_MAX: usize = 64;
/// Maximum length of an encoded change of the configuration. A public key in the policy takes 33
/// bytes.
pub const CHANGE_BYTES_MAX: usize = 256 * 1024;
/// Maximum length of a reconfiguration request, and of a value that stopped replicas vote on. Both
/// add signatures to a change.
pub const SIGNED_CHANGE_BYTES_MAX: usize = CHANGE_BYTES_MAX + 160 * 1024;
/// Maximum length of a reconfiguration reply: four changes, and the promises of all replicas with
/// their certificates.
pub const CHANGE_REPLY_BYTES_MAX: usize =
    4 * SIGNED_CHANGE_BYTES_MAX + REPLICAS_MAX * REPLICAS_MAX * 1400;
/// Maximum number of verified signatures in one cache.
pub const VERIFIED_ROOTS_MAX: usize = 16 * 1024;

const _: () = assert!(REPLY_BYTES_MAX + 4 * TUPLE_BYTES_MAX + 256 * 1024 < CLIENT_FRAME_BYTES_MAX);
const _: () = assert!(PAGE_GROUPS_MAX * CONTENT_OVERHEAD_BYTES as usize <= REPLY_BYTES_MAX);
/// The longest proposal. With f = 0, it contains the promises of all `n` replicas. Each has a
/// prepared certificate with `n` votes, and two take requests of the largest size, in the longest
/// encoding that the format allows.
const PROPOSE_BYTES_MAX: usize = REPLICAS_MAX
    * (TAKES_PER_PROMISE_MAX * (TUPLE_BYTES_MAX + PATCH_BYTES_MAX + NOTE_BYTES_MAX + 40 * 1024)
        + REPLICAS_MAX * 1200);
const _: () = assert!(PROPOSE_BYTES_MAX < PEER_FRAME_BYTES_MAX);
/// The longest list of contents in a message of anti-entropy. An id has a space, a public key and
/// three numbers.
const RANGE_CONTENTS_BYTES_MAX: usize = RANGE_CONTENTS_MAX * (SPACE_NAME_BYTES_MAX + 64 + 64);
const _: () = assert!(RANGE_CONTENTS_BYTES_MAX < PEER_FRAME_BYTES_MAX);
const _: () = assert!(RANGE_CONTENTS_PER_VERSION_MAX < RANGE_CONTENTS_MAX);
