//! The ways in which a replica misbehaves, by name.

use clap::ValueEnum;

use crate::adversary::FaultKind;
use crate::adversary::misbehavior::Misbehavior;
use crate::kit::rng::Rng;

/// A way in which a replica misbehaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Behavior {
    /// Changes bytes in signed entries and votes.
    Altered,
    /// Begins a frame, and never completes it.
    Endless,
    /// Sends forged decisions, and votes of others as its own.
    Forger,
    /// Sends random bytes.
    Garbage,
    /// Names entries that nobody wrote.
    Inventor,
    /// Combines 20 kinds of misbehavior, each on some occasions.
    Liar,
    /// Ignores every second client key.
    Silent,
    /// Sends all messages late, and in another order.
    Slow,
    /// Ignores many messages. So it names removed entries, and misses new ones.
    Stale,
    /// Runs two replicas with one private key, each of which talks to different nodes.
    Twins,
    /// Votes for all competing take requests, and sends false promises.
    TwoVotes,
    /// Sends certificates of real votes that do not prove what it claims.
    WrongCertificates,
}

/// The probability in 1000 of each misbehavior of [`Behavior::Liar`].
const LIAR_PER_MILLE: u64 = 120;

/// The misbehaviors of [`Behavior::Liar`].
const ALL_MISBEHAVIORS: [Misbehavior; 20] = [
    Misbehavior::Agree,
    Misbehavior::Random,
    Misbehavior::FalseAck,
    Misbehavior::Ignore(1),
    Misbehavior::NeverMatch,
    Misbehavior::Equivocate,
    Misbehavior::HideVotes(1),
    Misbehavior::FalseStatus,
    Misbehavior::Flood,
    Misbehavior::Forge,
    Misbehavior::AlwaysMatch,
    Misbehavior::Garble,
    Misbehavior::LateVotes,
    Misbehavior::Invent,
    Misbehavior::FalseCertificate,
    Misbehavior::FalsePromise,
    Misbehavior::Propose,
    Misbehavior::Replay,
    Misbehavior::Stall,
    Misbehavior::Withhold(1),
];

impl Behavior {
    /// Returns the name on the command line.
    pub fn name(self) -> String {
        let value = self.to_possible_value().expect("no behavior is skipped");
        value.get_name().to_owned()
    }

    /// Returns what the replica does with valid messages.
    pub(super) fn kind(self) -> FaultKind {
        let mut random = Rng::new(0);
        let mut ignore = || Misbehavior::Ignore(random.number());
        let misbehaviors = match self {
            Self::Altered => vec![(Misbehavior::Garble, 1000)],
            Self::Forger => vec![(Misbehavior::Forge, 1000), (Misbehavior::FalseStatus, 300)],
            Self::Inventor => vec![(Misbehavior::Invent, 1000)],
            Self::Liar => ALL_MISBEHAVIORS
                .iter()
                .map(|misbehavior| (misbehavior.clone(), LIAR_PER_MILLE))
                .collect(),
            Self::Stale => vec![
                (Misbehavior::FalseAck, 500),
                (Misbehavior::NeverMatch, 300),
                (Misbehavior::AlwaysMatch, 300),
                (Misbehavior::Replay, 300),
                (ignore(), 1000),
                (ignore(), 1000),
            ],
            Self::TwoVotes => vec![
                (Misbehavior::Agree, 1000),
                (Misbehavior::Equivocate, 500),
                (Misbehavior::FalsePromise, 500),
                (Misbehavior::Propose, 500),
            ],
            Self::WrongCertificates => vec![(Misbehavior::FalseCertificate, 1000)],
            Self::Twins => return FaultKind::Twins(200),
            Self::Endless | Self::Garbage | Self::Silent | Self::Slow => Vec::new(),
        };
        FaultKind::Liar(misbehaviors)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn behavior_is_found_by_its_name() {
        for behavior in Behavior::value_variants() {
            assert_eq!(Behavior::from_str(&behavior.name(), false), Ok(*behavior));
        }
        assert!(Behavior::from_str("good", false).is_err());
    }
}
