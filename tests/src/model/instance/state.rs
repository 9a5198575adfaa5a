//! The states of correct replicas and of the whole model, and how they are packed into numbers.

use indexmap::IndexSet;
use rustc_hash::FxBuildHasher;

use super::choice::Code;
use super::{BALLOTS_MAX, Bounds, CORRECT_MAX, Picks};

/// The votes and promises of a replica that may still matter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct SentVotes {
    /// First votes.
    pub(super) firsts: Picks,
    /// Prepare votes per ballot.
    pub(super) prepared: [Picks; BALLOTS_MAX],
    /// Commit votes per ballot.
    pub(super) commits: [Picks; BALLOTS_MAX],
    /// Its promise per ballot.
    pub(super) told: [Code; BALLOTS_MAX],
}

/// The state of a correct replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct ReplicaState {
    /// The number of its acceptor.
    pub(super) acceptor: u16,
    /// Whether it has named the entry to a reader that began after a take request was decided.
    pub(super) has_named: bool,
    pub(super) said: SentVotes,
}

/// The certificates for which enough votes exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct FormedCertificates {
    /// The index of the decided take request plus one, or 0.
    pub(super) decided: u8,
    /// For each ballot, the index of the prepared take request plus one, or 0.
    pub(super) certificates: [u8; BALLOTS_MAX],
    /// Ballots in which no further take request can be prepared, by bit.
    pub(super) closed: u8,
}

/// A state of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    pub(super) correct: usize,
    pub(super) locals: [ReplicaState; CORRECT_MAX],
    pub(super) made: FormedCertificates,
}

impl State {
    pub(super) fn locals(&self) -> &[ReplicaState] {
        &self.locals[..self.correct]
    }

    pub(super) fn locals_mut(&mut self) -> &mut [ReplicaState] {
        &mut self.locals[..self.correct]
    }
}

/// Gives numbers to the states of replicas, and packs states of the model.
pub(super) struct Packing {
    correct: usize,
    ballots: usize,
    pick_bits: u32,
    id_bits: u32,
    locals: IndexSet<ReplicaState, FxBuildHasher>,
}

impl Packing {
    pub(super) fn new(bounds: &Bounds) -> Self {
        let pick_bits = u8::BITS - bounds.takes.leading_zeros();
        let ballots = usize::from(bounds.ballots) + 1;
        let made_bits = pick_bits + (pick_bits + 1) * ballots as u32;
        let id_bits = ((u128::BITS - made_bits) / bounds.correct() as u32).min(u32::BITS);
        Self {
            correct: bounds.correct(),
            ballots,
            pick_bits,
            id_bits,
            locals: IndexSet::default(),
        }
    }

    /// Packs a state into one number. States that differ only in the order of the replicas get the
    /// same number.
    pub(super) fn pack(&mut self, state: &State) -> u128 {
        let mut ids = [0; CORRECT_MAX];
        for (id, local) in ids.iter_mut().zip(state.locals()) {
            *id = self.number(local);
        }
        let ids = &mut ids[..self.correct];
        ids.sort_unstable();
        let mut packed = 0u128;
        for id in ids {
            packed = packed << self.id_bits | u128::from(*id);
        }
        let made = &state.made;
        for pick in made.certificates[..self.ballots]
            .iter()
            .chain([&made.decided])
        {
            packed = packed << self.pick_bits | u128::from(*pick);
        }
        packed << self.ballots | u128::from(made.closed)
    }

    fn number(&mut self, local: &ReplicaState) -> u32 {
        let number = self.locals.insert_full(*local).0 as u32;
        assert!(
            self.id_bits == u32::BITS || number < 1 << self.id_bits,
            "more local states than fit into a packed state"
        );
        number
    }
}
