//! Checks that all mutants in `tests/mutants.toml` fit the code, and that SECURITY.md sends reviewers to this code.

use std::path::Path;

use bts_tests::mutants;

use crate::{demand_none, tree};

#[test]
fn mutants_fit_the_code() {
    let core = Path::new(env!("CARGO_MANIFEST_DIR")).join("../bts-core/src");
    let misfit = mutants::mutated_core(&core, &mutants::all()).err();
    let misfits: Vec<_> = misfit.into_iter().collect();
    demand_none("tests/mutants.toml names code that exists", &misfits);
}

#[test]
fn mutants_change_only_files_that_the_review_tables_name() {
    let security = tree::read("SECURITY.md").text;
    let quoted = security.split('`');
    let named: Vec<_> = quoted
        .filter_map(|it| it.strip_prefix("bts-core/src/"))
        .collect();
    let all = mutants::all();
    let files = all.iter().flat_map(|mutant| mutant.files());
    let unnamed = files.filter(|file| !named.iter().any(|name| file.starts_with(name)));
    let unnamed: Vec<_> = unnamed.map(str::to_owned).collect();
    demand_none("SECURITY.md names the code of each rule", &unnamed);
}
