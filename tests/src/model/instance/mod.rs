//! Model check of one consensus instance: ballots, prepared certificates, the choice of a take
//! request, and when a reader may return the entry. It uses the acceptors, promises, certificates
//! and client of bts-core.
//!
//! With [`Bounds::successors`], the values are the successors of a configuration. Real
//! replicas then judge each proposal.
//!
//! The network delivers any signed message to any replica at any time. So clients and proposers
//! need no state: any certificate or proposal that can be made of existing signatures may reach any
//! acceptor. All proposers are faulty, and so are `f` acceptors, which sign anything. A take
//! request counts as decided when enough votes exist, even if no replica has received all of them.
//!
//! The model calls bts-core once for each distinct input, and caches the result. States leave out
//! what can no longer matter (see `world.rs`).

mod acceptor;
mod choice;
mod messages;
mod reader;
mod restart;
mod state;
mod steps;
mod successors;
mod world;

use clap::Parser;

use super::search::{Verdict, search};

/// The index of a take request.
type Pick = u8;

/// A set of take requests, by bit.
type Picks = u8;

/// Maximum number of ballots in a model, including ballot 0.
const BALLOTS_MAX: usize = 4;
/// Maximum number of correct replicas in a model.
const CORRECT_MAX: usize = 6;

/// The size of the model, and options of the search.
#[derive(Clone, Debug, Parser)]
pub struct Bounds {
    /// Number of replicas, `n`.
    #[arg(long, default_value_t = 4)]
    pub replicas: usize,
    /// Number of faulty replicas, `f`.
    #[arg(long, default_value_t = 1)]
    pub faults: usize,
    /// Number of take requests of the entry.
    #[arg(long, default_value_t = 2)]
    pub takes: u8,
    /// Whether the values are successors instead of take requests. There are no first votes and no
    /// readers then.
    #[arg(long)]
    pub successors: bool,
    /// The highest ballot.
    #[arg(long, default_value_t = 2)]
    pub ballots: u8,
    /// Number of contents that were signed for the one id. Take request `i` names content
    /// `i % contents` (A2).
    #[arg(long, default_value_t = 1)]
    pub contents: u8,
    /// Whether correct replicas restart, at any time and any number of times (once with --gc).
    #[arg(long)]
    pub restarts: bool,
    /// Whether states keep the votes and promises that can no longer matter.
    #[arg(long)]
    pub unreduced: bool,
    /// The search stops after this many states (ignored with --merge).
    #[arg(long = "states", default_value_t = 200_000_000)]
    pub states_max: usize,
}

impl Default for Bounds {
    fn default() -> Self {
        Self::parse_from(["model"])
    }
}

impl Bounds {
    fn correct(&self) -> usize {
        self.replicas - self.faults
    }

    fn picks(&self) -> impl Iterator<Item = Pick> + use<> {
        0..self.takes
    }

    fn is_legal(&self) -> bool {
        let size = bts_core::quorum::ClusterSize::new(self.replicas, self.faults);
        size.is_ok()
            && self.correct() <= CORRECT_MAX
            && (1..=3).contains(&self.takes)
            && (1..BALLOTS_MAX).contains(&usize::from(self.ballots))
            && (1..=2).contains(&self.contents)
    }
}

/// Visits every state within the bounds, or stops at the first violation.
///
/// # Panics
///
/// If the bounds are illegal, or exceed those of the model.
pub fn run(bounds: &Bounds) -> Verdict {
    assert!(bounds.is_legal(), "no such model: {bounds:?}");
    search(world::World::new(bounds), bounds.states_max)
}
