//! The list of mutants, `tests/mutants.toml`.

use serde::Deserialize;

/// The package that a mutant changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Package {
    #[default]
    Core,
    Client,
}

/// A change that breaks one rule of the protocol, or one guarantee of the client library.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mutant {
    pub name: String,
    #[serde(default)]
    pub package: Package,
    pub rule: String,
    /// A description of the change.
    pub breaks: String,
    pub(super) edits: Vec<Edit>,
}

impl Package {
    pub const ALL: [Self; 2] = [Self::Core, Self::Client];

    /// Returns the directory of its source, relative to the workspace.
    pub fn source(self) -> &'static str {
        match self {
            Self::Core => "bts-core/src",
            Self::Client => "bts-client/src",
        }
    }
}

impl Mutant {
    /// Returns the files that the mutant changes, relative to the [source](Package::source) of its
    /// package.
    pub fn files(&self) -> impl Iterator<Item = &str> {
        let places = self.edits.iter();
        places.filter_map(|Edit(place, ..)| place.split(' ').next())
    }
}

/// A change of one function.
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
