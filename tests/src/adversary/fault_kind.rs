//! The kinds of faulty replicas, drawn from the seed of a run.

use bts_core::replica::Options;

use super::knowledge::Adversaries;
use super::liar::Liar;
use super::misbehavior::Misbehavior;
use super::scripted_replica::ScriptedReplica;
use super::twins::Twins;
use crate::kit::machine::ReplicaMachine;
use crate::kit::rng::Rng;

/// A kind of faulty replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// Sends nothing.
    Mute,
    /// Runs [two replicas with one private key](super::twins). This many of 1000 messages reach
    /// both.
    Twins(u64),
    /// Shows these misbehaviors, each with its probability in 1000.
    Liar(Vec<(Misbehavior, u64)>),
}

impl FaultKind {
    pub fn draw(rng: &mut Rng) -> Self {
        match rng.below(12) {
            0 => Self::Mute,
            1 | 2 => Self::Twins(rng.below(300)),
            _ => {
                let count = 1 + rng.index(4);
                let misbehaviors = (0..count).map(|_| {
                    let per_mille = rng.one_of([50, 300, 1000]);
                    (Misbehavior::draw(rng), per_mille)
                });
                Self::Liar(misbehaviors.collect())
            }
        }
    }

    /// Draws a replica that helps to mislead clients. It votes for everything, and acknowledges
    /// everything. In replies to reads, it names old entries, names none, or falsifies their
    /// status.
    pub fn accomplice(rng: &mut Rng) -> Self {
        let mut misbehaviors = vec![(Misbehavior::Agree, 1000), (Misbehavior::FalseAck, 1000)];
        match rng.below(4) {
            0 => misbehaviors.push((Misbehavior::AlwaysMatch, 300)),
            1 => misbehaviors.push((Misbehavior::FalseStatus, 500)),
            2 => misbehaviors.push((Misbehavior::NeverMatch, 500)),
            _ => misbehaviors.push((Misbehavior::NeverMatch, 1000)),
        }
        Self::Liar(misbehaviors)
    }

    /// Returns a replica that votes for everything, and claims that nothing matches.
    pub fn says_empty() -> Self {
        let misbehaviors = [
            Misbehavior::Agree,
            Misbehavior::FalseAck,
            Misbehavior::NeverMatch,
        ];
        Self::Liar(misbehaviors.map(|misbehavior| (misbehavior, 1000)).into())
    }

    /// Creates a replica of this kind.
    pub fn machine(
        &self,
        options: Options,
        adversaries: Adversaries,
        rng: Rng,
    ) -> Box<dyn ReplicaMachine> {
        match self {
            Self::Mute => Box::new(ScriptedReplica::mute().0),
            Self::Twins(both) => Box::new(Twins::new(options, adversaries, *both, rng)),
            Self::Liar(misbehaviors) => {
                Box::new(Liar::new(options, adversaries, misbehaviors.clone(), rng))
            }
        }
    }
}
