//! The names of the counters in a [`StatusReport`](crate::message::Report) that other packages look up.

/// Counts decisions that the replica has applied.
pub const DECIDED: &str = "decided";

/// Counts commit votes that the replica has given.
pub const COMMIT_VOTES: &str = "locked";

/// Counts ballots above 0 that the replica has entered.
pub const BALLOT_ENTERED: &str = "ballot entered";

/// Counts ballots that the replica has entered because no Take could get `q` first votes any more.
pub const BALLOT_AFTER_SPLIT: &str = "ballot: votes are split";

/// Counts ballots that the replica has entered because the previous one timed out, or its proposer was unreachable.
pub const BALLOT_AFTER_TIMEOUT: &str = "ballot: timeout";

/// Counts requests that got no first vote, because the replica had voted for another Take or had promised a ballot.
pub const TAKE_CONTENDED: &str = "take contended";

/// Counts reads and listings that wait for the end of an instance.
pub const READ_DEFERRED: &str = "read deferred";

/// Counts ended sessions.
pub const SESSION_ENDED: &str = "session ended";

/// Counts items that anti-entropy has fetched.
pub const FETCHED_BY_ANTI_ENTROPY: &str = "fetched by anti-entropy";

/// Counts the requests of clients, except those for a report. The server adds this counter and the next two.
pub const REQUESTS: &str = "requests";

/// The present length of the write-ahead log, which the setting `store_bytes` limits.
pub const STORE_BYTES: &str = "store_bytes";

/// The resident memory of the process, at most a second ago. Only replicas on Linux report it.
pub const MEMORY_BYTES: &str = "memory_bytes";
