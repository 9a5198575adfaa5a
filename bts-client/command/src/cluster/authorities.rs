//! Reads the files that `--authority` names.

use std::fs;
use std::path::PathBuf;

use bts_link::read_authorities;

use crate::exit::Failure;

/// Returns the root certificates in these PEM files, as DER.
pub(crate) fn read(paths: &[PathBuf]) -> Result<Vec<Vec<u8>>, Failure> {
    let mut authorities = Vec::new();
    for path in paths {
        let pem = fs::read(path).map_err(|error| Failure::cannot("read", path, error))?;
        let read = read_authorities(&pem);
        authorities.extend(read.map_err(|why| Failure::cannot("use", path, why))?);
    }
    Ok(authorities)
}
