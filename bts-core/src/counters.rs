//! The names of the replica's counters in a [`StatusReport`](crate::message::StatusReport). Other packages look up the public ones.

/// Counts decisions that the replica has applied.
pub const DECIDED: &str = "decided";

pub const COMMIT_VOTES: &str = "commit votes";

/// Counts ballots above 0 that the replica has entered.
pub const BALLOT_ENTERED: &str = "ballot entered";

/// Counts ballots that the replica has entered because no take request could get `q` first votes any more.
pub const BALLOT_AFTER_SPLIT: &str = "ballot: votes are split";

/// Counts ballots that the replica has entered because the previous one timed out, or its proposer was unreachable.
pub const BALLOT_AFTER_TIMEOUT: &str = "ballot: timeout";

/// Counts take requests that got no first vote, because the replica had voted for another one or had promised a ballot.
pub const TAKE_CONTENDED: &str = "take contended";

/// Counts reads and listings that waited for a decision.
pub const READ_DEFERRED: &str = "read deferred";

/// Counts contents that anti-entropy has fetched.
pub const FETCHED_BY_ANTI_ENTROPY: &str = "fetched by anti-entropy";

/// Counts the requests of clients, except those for a status report. The driver in `bts-replica` adds this and the next two.
pub const REQUESTS: &str = "requests";

/// The current length of the write-ahead log, which the setting `store_bytes` limits.
pub const STORE_BYTES: &str = "store_bytes";

/// The resident memory of the process, at most a second ago. Only replicas on Linux report it.
pub const MEMORY_BYTES: &str = "memory_bytes";

// Instances.

pub(crate) const BALLOT_FOLLOWED: &str = "ballot: followed f+1";
/// Counts take requests that waited for room in the window of their client key.
pub(crate) const TAKE_HELD_BACK: &str = "take held back";
/// Counts signed batches of votes.
pub(crate) const VOTES_SENT: &str = "votes sent";
/// Counts instances in which the replica stopped waiting for first votes.
pub(crate) const VOTES_LATE: &str = "votes late";
/// Counts proposals of a take request that may have been decided.
pub(crate) const PROPOSED_FORCED: &str = "proposed forced";
/// Counts proposals in which the replica could choose the take request.
pub(crate) const PROPOSED_FREE: &str = "proposed free";
pub(crate) const PROPOSAL_LACKS_TAKE: &str = "proposal lacks its take";
/// Counts justified proposals that the acceptor refused.
pub(crate) const PROPOSAL_REFUSED: &str = "proposal refused";
/// Counts proposals that got no vote, because the proposer knew other take requests than this replica.
pub(crate) const FREE_CHOICE_DIFFERS: &str = "free choice differs";
/// Counts proposals that got no vote, because they would use the headroom of the disk.
pub(crate) const FREE_CHOICE_ON_LOW_DISK: &str = "free choice on a low disk";
pub(crate) const PROMISE_NOT_VALID: &str = "promise not valid";
/// Counts promises that exceeded the limit of their sender.
pub(crate) const PROMISE_OVER_LIMIT: &str = "promise over the limit";
/// Counts votes that exceeded the limit of their sender.
pub(crate) const VOTE_OVER_LIMIT: &str = "vote over the limit";
/// Counts take requests that would have opened too many instances.
pub(crate) const INSTANCE_OVER_LIMIT: &str = "instance over the limit";
/// Counts expiries for which the replica tried to vote.
pub(crate) const EXPIRED: &str = "expired";

// Reads.

/// Counts reads of keys that waited for a decision.
pub(crate) const GET_DEFERRED: &str = "get deferred";
/// Counts write-backs that waited for a decision.
pub(crate) const WRITE_BACK_DEFERRED: &str = "write-back deferred";
/// Counts write-backs of a content that the replica lacked.
pub(crate) const WRITE_BACK_STORED: &str = "write-back stored";
pub(crate) const NEW_MATCHES_SENT: &str = "new matches sent";

// Catching up, and garbage collection.

pub(crate) const FETCH_REPEATED: &str = "fetch repeated";
pub(crate) const STREAM_GAP: &str = "stream gap";
/// Counts streams that were paused at the limit on fetches.
pub(crate) const STREAM_PAUSED: &str = "stream paused";
/// Counts decisions that a peer announced, and that contradict one that the replica keeps.
pub(crate) const OTHER_DECISION_APPLIED: &str = "peer applied another decision";
pub(crate) const RANGES_COMPARED: &str = "ranges compared";
pub(crate) const RANGES_DIFFERED: &str = "ranges that differed";
/// Counts digests that the replica ignored, because their peer sent digests too often.
pub(crate) const DIGEST_TOO_OFTEN: &str = "anti-entropy: asked too often";
/// Counts ranges that a peer sent without a matching request.
pub(crate) const RANGE_NOT_ASKED: &str = "anti-entropy: not what was asked";
/// Counts versions that a peer lacked, and whose decisions the replica requested.
pub(crate) const ASKED_WHETHER_REMOVED: &str = "anti-entropy: asked whether removed";
pub(crate) const REMOVED_WITHOUT_DECISION: &str = "removed without decision";
pub(crate) const COLLECTED: &str = "decisions collected";
/// Counts requests to peers about decisions that the replica has kept for a long time.
pub(crate) const ASKED_ABOUT_OLD_DECISION: &str = "asked about old decisions";

// The disk. The counters `DISK_*` count how often the driver has reported each state.

/// Is 1 if the replica started from its write-ahead log.
pub(crate) const RESTART: &str = "restart";
pub(crate) const DISK_NORMAL: &str = "disk: normal";
pub(crate) const DISK_LOW: &str = "disk: low";
pub(crate) const DISK_FULL: &str = "disk: full";
/// Counts messages of peers that were dropped while the disk was full.
pub(crate) const DROPPED_DISK_FULL: &str = "dropped, disk full";
/// Counts entries from write-backs or peers that were refused because they did not fit on the disk or in a quota.
pub(crate) const COPY_DOES_NOT_FIT: &str = "copy does not fit";
