//! Checks that all mutants in `tests/mutants.toml` fit the code, and that SECURITY.md sends
//! reviewers to this code.

use std::path::Path;

use bts_tests::mutants::{self, Package};

use crate::{demand_none, tree};

#[test]
fn mutants_fit_the_code() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let misfit = |package| mutants::mutated(&root, package, &mutants::all()).err();
    let misfits: Vec<_> = Package::ALL.into_iter().filter_map(misfit).collect();
    demand_none("tests/mutants.toml names code that exists", &misfits);
}

#[test]
fn mutants_and_safety_code_are_in_the_review_tables() {
    const CORE: &str = "bts-core/src/";
    let security = tree::read("SECURITY.md");
    let sources = tree::files("rs");
    let mut mutants = mutants::all();
    mutants.retain(|mutant| mutant.package == Package::Core);
    let rows = security.text.lines().filter(|line| line.starts_with('|'));
    let quoted = rows.flat_map(|row| row.split('`'));
    let named: Vec<_> = quoted.filter_map(|text| text.strip_prefix(CORE)).collect();
    let guards_safety = |file: &&str| {
        let has_rules = ![
            "consensus/mod.rs",
            "crypto/mod.rs",
            "value.rs",
            "observer.rs",
        ]
        .iter()
        .any(|suffix| file.ends_with(suffix));
        has_rules
            && ["consensus/", "crypto/", "replica/kernel/"]
                .iter()
                .any(|prefix| file.starts_with(prefix))
    };
    let core = sources
        .iter()
        .filter_map(|file| file.path.strip_prefix(CORE));
    let files = core
        .filter(guards_safety)
        .chain(mutants.iter().flat_map(|mutant| mutant.files()));
    let unnamed = files.filter(|file| !named.iter().any(|name| file.starts_with(name)));
    let unnamed: Vec<_> = unnamed.map(str::to_owned).collect();
    demand_none("SECURITY.md names the code of each rule", &unnamed);
}
