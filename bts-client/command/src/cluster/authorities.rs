//! Reads the files that `--authority` names.

use std::path::PathBuf;

use bts_link::read_authorities;

use crate::exit::Failure;

/// Returns the root certificates in these PEM files, as DER.
pub(crate) fn read(paths: &[PathBuf]) -> Result<Vec<Vec<u8>>, Failure> {
    let mut authorities = Vec::new();
    for path in paths {
        let pem = crate::input::read(path)?;
        let read = read_authorities(&pem);
        authorities.extend(read.map_err(|why| Failure::cannot("use", path, why))?);
    }
    Ok(authorities)
}
