//! `bts completions` and `bts man`. Both generate their output from the definition of the command line.

use std::path::Path;

use clap_complete::Shell;

use crate::exit::{Exit, Failure};
use crate::help;

pub(crate) fn completions(shell: Shell) -> Result<Exit, Failure> {
    // `generate` would panic if stdout is closed.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut help::command(), "bts", &mut script);
    let printed = std::io::Write::write_all(&mut std::io::stdout(), &script);
    printed.map_err(|error| Failure::new(Exit::Failed, format!("cannot print: {error}")))?;
    Ok(Exit::Done)
}

pub(crate) fn pages(directory: &Path) -> Result<Exit, Failure> {
    let written = std::fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(help::command(), directory));
    written.map_err(|error| Failure::cannot("write to", directory, error))?;
    Ok(Exit::Done)
}
