//! Writes the seeds for fuzzing: `cargo run -p bts-tests -- fuzz-seeds tests/fuzz/corpus`. Other
//! files in the directory stay.

use std::fs;
use std::path::PathBuf;

use bts_tests::fuzz::seeds;
use clap::Parser;

/// Writes seeds for all fuzz targets.
#[derive(Debug, Parser)]
pub(crate) struct Arguments {
    /// The directory of the corpus, with one directory for each target.
    directory: PathBuf,
}

pub(crate) fn run(arguments: Arguments) -> std::io::Result<()> {
    for (target, name, bytes) in seeds::all() {
        let directory = arguments.directory.join(target);
        fs::create_dir_all(&directory)?;
        fs::write(directory.join(name), bytes)?;
    }
    Ok(())
}
