//! `bts cluster`: inspects, changes, backs up and restores the cluster. Most of these commands are
//! for operators.

pub(crate) mod admin;
pub(crate) mod authorities;
pub(crate) mod backup;
pub(crate) mod drops;
pub(crate) mod evidence;
pub(crate) mod join;
pub(crate) mod migrate;
mod overrule;
pub(crate) mod progress;
pub(crate) mod rescue;
pub(crate) mod restore;
pub(crate) mod status;

use clap::Subcommand;

use admin::Admin;
use backup::Backup;
use evidence::Evidence;
use join::{Found, Join};
use rescue::Rescue;
use restore::Restore;

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the health of each replica. Operators see more details than other clients
    ///
    /// STATE is `ok`, `warning` (ready, but something needs attention), a problem such as
    /// `disk stalled`, `faulty` (accused by f+1 replicas), `silent` (connected, but not
    /// responding), `unreachable`, `refuses you`, or `not trusted` (the server is not the replica
    /// in the cluster file, or its certificate was rejected). VIA is the transport from this
    /// client: `UDP`, `TCP`, `proxy` or `forward`. Replicas use UDP between each other, unless a
    /// line names TCP. The lines below the table suggest remedies.
    ///
    /// DATA shows whether a replica has caught up with its peers and holds all files. UP is the
    /// uptime. ENTRIES counts the stored tuples, including the tuples of tasks, keys and logs.
    /// BLOCKED counts the `rd`, `take` and watches that wait for a match. SESSIONS and PEERS count
    /// the connected client sessions and replicas. REFUSED counts the requests that the replica has
    /// rejected since it started.
    Status {
        /// Exit with 0 if all replicas are ready, even with warnings. It is then safe to stop one
        /// replica
        #[arg(long)]
        ready: bool,
    },
    /// List the spaces, with sizes and quota usage. Only operators see the usage of other clients
    Spaces,
    #[command(flatten)]
    Admin(Admin),
    /// Print an invitation, with which other hosts can ask to join. It contains no secrets
    Invite,
    /// Generate a private key and settings on this host, and print a join code for the operators
    ///
    /// If the cluster requires certificates from a certificate authority, the command first writes
    /// a signing request and exits with 4. Then run the command again with --certificate. Repeating
    /// the command is always safe: it keeps the key, and fetches the latest cluster file.
    Join(Join),
    /// Bootstrap a cluster: create the first cluster file from join codes
    ///
    /// Each founder must assign the same roles to the same codes, in any order.
    Found(Found),
    /// Save a point-in-time snapshot of all data in a new file, or verify a backup
    ///
    /// Only operators may create a backup. The cluster keeps serving clients. The file appears
    /// under its name only when it is complete.
    Backup(Backup),
    /// Create a backup offline, from the data directories of stopped replicas
    ///
    /// The command only reads the directories. It verifies all signatures and hashes, and skips
    /// damaged data. For each directory, name the replica whose owner supplied it, because a
    /// directory can claim any name. The command prints the members and rights, and the time up to
    /// which the data is complete. Proving that time requires the directories of n-f replicas, such
    /// as three of four. Continue with `bts cluster restore`.
    Rescue(Rescue),
    /// Convert a backup or data directories of data version 23 into a new backup, offline
    ///
    /// Pass the old backup instead of NAME=DIR, or the directories of the stopped replicas as for
    /// `bts cluster rescue`. The command only reads them, and you can repeat it after a crash.
    /// Continue with `bts cluster restore`. Each client that has submitted tasks must then run
    /// `bts tasks migrate`.
    Migrate(Rescue),
    /// Create a data directory and a cluster file from a backup, offline
    ///
    /// Members and rights come from two sources: the BACKUP and the cluster FILE. The CLIENT of
    /// --config is a third source if it has seen a later change. By default, the restored cluster
    /// grants only the rights that all sources grant. The command prints a table of the
    /// differences, with the result in the column RESTORED.
    Restore(Restore),
    /// Save proofs that replicas signed conflicting statements, or verify saved proofs
    Evidence(Evidence),
}
