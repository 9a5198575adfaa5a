//! Reads the files that the command line names.

use std::io::{Read, stdin};
use std::path::Path;

use crate::exit::Failure;

/// Reads a file, or stdin if the name is `-`.
pub(crate) fn read(file: &Path) -> Result<Vec<u8>, Failure> {
    let bytes = if file == Path::new("-") {
        let mut bytes = Vec::new();
        stdin().read_to_end(&mut bytes).map(|_| bytes)
    } else {
        std::fs::read(file)
    };
    bytes.map_err(|error| Failure::cannot("read", file, error))
}

/// Reads a file like [`read`], and decodes its text.
pub(crate) fn read_text(file: &Path) -> Result<String, Failure> {
    let text = bts_link::text::decode(&read(file)?).map(String::from);
    text.map_err(|error| Failure::cannot("read", file, error))
}
