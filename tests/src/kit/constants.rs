//! The spaces, key numbers and times that several parts of a random run share. A *key number*
//! selects one of the private keys that the simulator derives from the seed.

use bts_core::ids::SpaceName;

/// The first key number of the final clients, which write and take tuples at the end of a run.
pub const FINAL_CLIENTS: usize = 2_000_000;
/// The first key number of malicious clients.
pub const MALICIOUS: usize = 1_000_000;
/// The last key number of malicious clients. It belongs to those that know the logs of earlier
/// configurations.
pub const STALE: usize = MALICIOUS + 4;

/// Minimum time for which a random run keeps a crashed replica down, in microseconds. It suffices
/// for all nodes to learn that the old connections have ended.
pub const RESTART_US: u64 = 25_000;

/// Returns the space in which malicious clients have all rights.
pub fn shared() -> SpaceName {
    // All ids contain the name of their space. Another name would therefore change the run of each
    // seed.
    SpaceName::new("wild").expect("a valid name")
}

/// Returns the space in which malicious clients may only read.
pub fn trusted() -> SpaceName {
    SpaceName::new("tame").expect("a valid name")
}

/// Returns the space whose policy names the clients that may use it.
pub fn restricted() -> SpaceName {
    SpaceName::new("guarded").expect("a valid name")
}
