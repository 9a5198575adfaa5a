//! The list of mutants, `tests/mutants.toml`.

use serde::Deserialize;

/// A change of bts-core that breaks one rule of the protocol.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mutant {
    pub name: String,
    pub rule: String,
    /// A description of the change.
    pub breaks: String,
    pub(super) edits: Vec<Edit>,
}

impl Mutant {
    /// Returns the files that the mutant changes, relative to `bts-core/src`.
    pub fn files(&self) -> impl Iterator<Item = &str> {
        let places = self.edits.iter();
        places.filter_map(|Edit(place, ..)| place.split(' ').next())
    }
}

/// A change of bts-core.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Edit(
    /// File and function, as in `quorum.rs quorum` or `content/mod.rs TakeRequest::well_formed`.
    pub(super) String,
    /// The original code.
    pub(super) String,
    /// The code that breaks the rule.
    pub(super) String,
);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct List {
    mutant: Vec<Mutant>,
}

pub fn all() -> Vec<Mutant> {
    let list: List = toml::from_str(include_str!("../../mutants.toml"))
        .expect("tests/mutants.toml is a list of mutants");
    list.mutant
}
