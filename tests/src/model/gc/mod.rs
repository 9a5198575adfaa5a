//! Model check of garbage collection (R-6.7; A5, A6, C1, E2, E5). At first, one or two of three
//! correct replicas know a decision. The others may learn it in any way, at any time. The winner
//! settles its take request, and replicas collect the decision. A late replica may ask for it.
//! Meanwhile a faulty replica lies, and malicious clients write the entry back and take it again.
//! The search runs real replicas in every order of these events.
//!
//! The network holds every reply that a correct replica could have given. It delivers any of them
//! to any replica, repeatedly or never. To find these replies, the model asks each replica in each
//! of its states.
//!
//! The model leaves out ballots, and votes for the replacement. The search needs no anti-entropy or
//! repeated fetches, because the network already holds the replies that they would cause. They run
//! only in the check that replicas can finish (`check.rs`).

mod check;
mod machine;
mod messages;
mod world;

use clap::ValueEnum;

use super::search::{Verdict, search};

/// The replacement of the winning take request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replacement {
    Nothing,
    /// Another entry, which stays.
    Replacement,
    /// Another entry, which may be taken too.
    Taken,
}

/// Maximum number of states in searches in which the replacement may be taken.
const TAKEN_STATES_MAX: usize = 5_000_000;

/// The size of the model, and options of the search.
#[derive(Clone, Copy, Debug)]
pub struct GcBounds {
    /// The replacement in the winning take request.
    pub in_place: Replacement,
    /// Whether the last correct replica holds the entry at the beginning, like the others.
    pub late_holds: bool,
    /// Whether two replicas have applied the decision at the beginning, instead of one. Each also
    /// knows that the other has applied it, and that the winner has settled its take request. If
    /// the replacement may be taken, both have applied that decision too.
    pub ahead: bool,
    /// Whether the faulty replica claims that a replacement was taken, although there is no
    /// replacement. The others then ask their peers for the decision.
    pub invented: bool,
    /// Whether malicious clients say that entries are removed.
    pub dropped: bool,
    /// How often correct replicas restart, at any time.
    pub restarts: u8,
    /// A rule to break. The search must then find a violation.
    pub broken: Option<BrokenGcRule>,
    /// Whether it is a violation to collect a decision against the rules. Otherwise only the
    /// consequences count.
    pub strict: bool,
    /// The search stops after this many states.
    pub states_max: usize,
}

impl Default for GcBounds {
    fn default() -> Self {
        Self {
            in_place: Replacement::Nothing,
            late_holds: true,
            ahead: false,
            invented: false,
            dropped: true,
            restarts: 0,
            broken: None,
            strict: true,
            states_max: 200_000_000,
        }
    }
}

impl GcBounds {
    /// Returns the default searches: each kind of replacement, combined with a late replica that
    /// holds the entry or lacks it.
    pub fn usual() -> impl Iterator<Item = Self> {
        let replacements = [
            Replacement::Nothing,
            Replacement::Replacement,
            Replacement::Taken,
        ];
        let each = |in_place| {
            [true, false].map(|late_holds| Self {
                in_place,
                late_holds,
                ahead: in_place != Replacement::Nothing,
                invented: in_place == Replacement::Nothing,
                dropped: in_place == Replacement::Nothing,
                states_max: match in_place {
                    Replacement::Nothing | Replacement::Replacement => Self::default().states_max,
                    Replacement::Taken => TAKEN_STATES_MAX,
                },
                ..Self::default()
            })
        };
        replacements.into_iter().flat_map(each)
    }

    /// Returns a search in which breaking this rule must lead to a violation.
    pub fn breaking(broken: BrokenGcRule) -> Self {
        let in_place = match broken {
            BrokenGcRule::Unsettled | BrokenGcRule::Unlogged | BrokenGcRule::RangeNotStored => {
                Replacement::Nothing
            }
            BrokenGcRule::ReplacementLives
            | BrokenGcRule::OneBelieved
            | BrokenGcRule::UnknownCollected => Replacement::Replacement,
        };
        Self {
            in_place,
            broken: Some(broken),
            ..Self::default()
        }
    }

    fn with_replacement(&self) -> bool {
        self.in_place != Replacement::Nothing
    }

    /// Returns how often replicas may restart. Tombstones that are not stored matter only after a
    /// restart.
    fn restarts_max(&self) -> u8 {
        let loses_tombstones = self.broken == Some(BrokenGcRule::RangeNotStored);
        self.restarts.max(u8::from(loses_tombstones))
    }
}

/// A rule that the model breaks on purpose. The model cannot change the code of bts-core. Instead
/// it changes what replicas receive, the logs from which they restart, and the messages in their
/// name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum BrokenGcRule {
    /// A decision is collected before its winner knows that it won (A5).
    Unsettled,
    /// A decision is collected although only one replica has it (A6).
    Unlogged,
    /// A decision is collected although its replacement is present (A6).
    ReplacementLives,
    /// A replica believes a single peer that an entry was collected (C1).
    OneBelieved,
    /// A replica that does not know an entry says that it was collected (C1).
    UnknownCollected,
    /// Replicas do not store tombstones.
    RangeNotStored,
}

impl BrokenGcRule {
    /// Returns whether the model lets replicas collect decisions before the rules allow it.
    pub(super) fn collects(self) -> bool {
        match self {
            Self::Unsettled | Self::Unlogged | Self::ReplacementLives => true,
            Self::OneBelieved | Self::UnknownCollected | Self::RangeNotStored => false,
        }
    }
}

/// Visits every state within the bounds, or stops at the first violation.
pub fn run(bounds: &GcBounds) -> Verdict {
    search(world::World::new(bounds), bounds.states_max)
}
