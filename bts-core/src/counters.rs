//! The names of the counters in a [`Report`](crate::message::Report) that other packages look up.

/// Counts decisions that the replica has applied.
pub const DECIDED: &str = "decided";

/// Counts commit votes that the replica has given.
pub const COMMIT_VOTES: &str = "locked";

/// Counts reads and listings that wait for the end of an instance.
pub const READ_DEFERRED: &str = "read deferred";

/// Counts ended sessions.
pub const SESSION_ENDED: &str = "session ended";

/// Counts items that anti-entropy has fetched.
pub const FETCHED_BY_ANTI_ENTROPY: &str = "fetched by anti-entropy";
