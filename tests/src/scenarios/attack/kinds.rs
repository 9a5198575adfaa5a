//! The list of attacks, and the conditions that each one needs.

use clap::ValueEnum;

use super::attacker::Attacker;
use super::correct_client::Conditions;
use super::{
    absence_checks, claims, contents, entries, handshakes, indices, recoveries, reservations,
    sessions, storage, waiters,
};

/// An attack. The names are those that the command takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Attack {
    /// No attack, but a correct client that works as fast as it can, as a baseline.
    Neighbour,
    /// Writes 1500 tuples that match the template of correct readers, and that only the attacker
    /// may read.
    Hide,
    /// Blocks 4096 `rd`s, and writes one tuple of 65 kB that matches all of them.
    FanOut,
    /// Begins absence checks for 4096 templates of different shapes, and writes long tuples.
    Shapes,
    /// Tries to block 8192 `in`s that match the tuples of correct workers, and ignores every offer.
    Takers,
    /// Reads with templates of 81 shapes, so that replicas build as many indices as they allow.
    Indices,
    /// Signs 1000 contents for one entry that correct clients read, and writes them back. Then does
    /// the same with another entry.
    Contents,
    /// Begins absence checks for 4096 templates of 65 kB.
    LargeAbsenceChecks,
    /// Writes tuples of 60 kB until the replicas refuse them.
    Fill,
    /// Reserves the tuples of correct workers in one session after the other, and takes none.
    Queue,
    /// Starts handshakes from 4 addresses and never finishes them, while correct clients connect.
    HandshakeFlood,
    /// Sends a take request for each tuple of correct clients to one replica only, and never
    /// finishes it.
    Claims,
    /// Begins 4096 absence checks for tuples that correct clients write.
    Absences,
    /// Opens 256 sessions with a waiter in each, while correct clients connect.
    Sessions,
    /// Connects with its certificate and leaves again, as often as it can.
    ConnectionChurn,
    /// Writes tuples for which correct workers wait, and takes them back at once.
    Decoys,
    /// Lists 256 tuples of 60 kB that the attacker may not read, as often as it can.
    Listing,
    /// Sends two take requests for each of its own entries, each to half of the replicas, so that
    /// the entry needs a recovery.
    Recoveries,
}

impl Attack {
    /// Returns the name of the attack on the command line.
    pub(super) fn name(self) -> String {
        let value = self.to_possible_value().expect("no attack is skipped");
        value.get_name().to_owned()
    }

    /// Returns the conditions that the attack needs.
    pub(super) fn conditions(self) -> Conditions {
        Conditions {
            stock: if self == Self::Indices { 20_000 } else { 0 },
            // The store on such a disk has the smallest size.
            disk_mib: (self == Self::Fill).then_some(256),
            connects: matches!(self, Self::HandshakeFlood | Self::Sessions),
            competes: self == Self::Claims,
        }
    }

    /// Attacks until the process ends.
    pub(super) async fn run(self, attacker: &Attacker) {
        match self {
            Self::Neighbour => sessions::neighbour(attacker).await,
            Self::Hide => entries::hide(attacker).await,
            Self::FanOut => waiters::fan_out(attacker).await,
            Self::Shapes => absence_checks::shapes(attacker).await,
            Self::Takers => waiters::takers(attacker).await,
            Self::Indices => indices::indices(attacker).await,
            Self::Contents => contents::contents(attacker).await,
            Self::LargeAbsenceChecks => absence_checks::large_absence_checks(attacker).await,
            Self::Fill => storage::fill(attacker).await,
            Self::Queue => reservations::queue(attacker).await,
            Self::HandshakeFlood => handshakes::flood(attacker).await,
            Self::Claims => claims::claims(attacker).await,
            Self::Absences => absence_checks::absences(attacker).await,
            Self::Sessions => sessions::sessions(attacker).await,
            Self::ConnectionChurn => sessions::connection_churn(attacker).await,
            Self::Decoys => waiters::decoys(attacker).await,
            Self::Listing => entries::listing(attacker).await,
            Self::Recoveries => recoveries::recoveries(attacker).await,
        }
    }
}
