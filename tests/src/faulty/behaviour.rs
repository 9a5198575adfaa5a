//! The ways in which a replica misbehaves, by name.

use std::fmt;
use std::str::FromStr;

use crate::adversary::FaultKind;
use crate::adversary::misbehaviour::Misbehaviour;
use crate::kit::rng::Rng;

/// A way in which a replica misbehaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Behaviour {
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
    /// Misbehaves in all [ways](Misbehaviour), in each on some occasions.
    Liar,
    /// Answers every second client only.
    Silent,
    /// Sends all messages late, and in another order.
    Slow,
    /// Ignores many messages. So it names entries that are gone, and misses new ones.
    Stale,
    /// Behaves as two replicas, each towards one half of the cluster.
    TwoFaced,
    /// Votes for all competing Takes, and sends false promises.
    TwoVotes,
    /// Sends certificates of real votes that do not prove what it claims.
    WrongCertificates,
}

/// On how many of 1000 occasions each misbehaviour of [`Behaviour::Liar`] acts.
const LIAR_PER_MILLE: u64 = 120;

/// The misbehaviours of [`Behaviour::Liar`].
const ALL_MISBEHAVIOURS: [Misbehaviour; 20] = [
    Misbehaviour::Agree,
    Misbehaviour::Random,
    Misbehaviour::Boast,
    Misbehaviour::Deaf(1),
    Misbehaviour::Empty,
    Misbehaviour::Equivocate,
    Misbehaviour::Favour(1),
    Misbehaviour::FalseStatus,
    Misbehaviour::Flood,
    Misbehaviour::Forge,
    Misbehaviour::Full,
    Misbehaviour::Garble,
    Misbehaviour::Hoard,
    Misbehaviour::Invent,
    Misbehaviour::Miscertify,
    Misbehaviour::Perjure,
    Misbehaviour::Propose,
    Misbehaviour::Replay,
    Misbehaviour::Stall,
    Misbehaviour::Withhold(1),
];

/// The error that no behaviour has this name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownBehaviour(String);

impl Behaviour {
    pub const ALL: [Self; 12] = [
        Self::Altered,
        Self::Endless,
        Self::Forger,
        Self::Garbage,
        Self::Inventor,
        Self::Liar,
        Self::Silent,
        Self::Slow,
        Self::Stale,
        Self::TwoFaced,
        Self::TwoVotes,
        Self::WrongCertificates,
    ];

    /// Returns the name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Altered => "altered",
            Self::Endless => "endless",
            Self::Forger => "forger",
            Self::Garbage => "garbage",
            Self::Inventor => "inventor",
            Self::Liar => "liar",
            Self::Silent => "silent",
            Self::Slow => "slow",
            Self::Stale => "stale",
            Self::TwoFaced => "two-faced",
            Self::TwoVotes => "two-votes",
            Self::WrongCertificates => "wrong-certificates",
        }
    }

    /// Returns what the replica does with valid messages.
    pub(super) fn kind(self) -> FaultKind {
        let mut random = Rng::new(0);
        let mut deaf = || Misbehaviour::Deaf(random.number());
        let misbehaviours = match self {
            Self::Altered => vec![(Misbehaviour::Garble, 1000)],
            Self::Forger => vec![
                (Misbehaviour::Forge, 1000),
                (Misbehaviour::FalseStatus, 300),
            ],
            Self::Inventor => vec![(Misbehaviour::Invent, 1000)],
            Self::Liar => ALL_MISBEHAVIOURS
                .iter()
                .map(|misbehaviour| (misbehaviour.clone(), LIAR_PER_MILLE))
                .collect(),
            Self::Stale => vec![
                (Misbehaviour::Boast, 500),
                (Misbehaviour::Empty, 300),
                (Misbehaviour::Full, 300),
                (Misbehaviour::Replay, 300),
                (deaf(), 1000),
                (deaf(), 1000),
            ],
            Self::TwoVotes => vec![
                (Misbehaviour::Agree, 1000),
                (Misbehaviour::Equivocate, 500),
                (Misbehaviour::Perjure, 500),
                (Misbehaviour::Propose, 500),
            ],
            Self::WrongCertificates => vec![(Misbehaviour::Miscertify, 1000)],
            Self::TwoFaced => return FaultKind::TwoFaced(200),
            Self::Endless | Self::Garbage | Self::Silent | Self::Slow => Vec::new(),
        };
        FaultKind::Liar(misbehaviours)
    }
}

impl FromStr for Behaviour {
    type Err = UnknownBehaviour;

    fn from_str(name: &str) -> Result<Self, UnknownBehaviour> {
        let found = Self::ALL.into_iter().find(|one| one.name() == name);
        found.ok_or_else(|| UnknownBehaviour(name.to_owned()))
    }
}

impl fmt::Display for Behaviour {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl fmt::Display for UnknownBehaviour {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = Behaviour::ALL.map(Behaviour::name).join(", ");
        write!(f, "no behaviour is called {:?}; there are {names}", self.0)
    }
}

impl std::error::Error for UnknownBehaviour {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn behaviour_is_found_by_its_name() {
        for behaviour in Behaviour::ALL {
            assert_eq!(behaviour.name().parse(), Ok(behaviour));
        }
        let error = "good".parse::<Behaviour>().expect_err("nobody is good");
        assert!(error.to_string().contains("altered, endless"), "{error}");
    }
}
