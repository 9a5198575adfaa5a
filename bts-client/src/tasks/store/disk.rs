//! What tasks need to know of a local file. These functions block.

use std::fs::{self, File, Metadata};
use std::io;
use std::path::Path;

use sha2::{Digest, Sha256};

use crate::error::Error;

/// Fails unless this is a regular file.
pub(super) fn metadata_of(path: &Path) -> Result<Metadata, Error> {
    match fs::metadata(path).map_err(Error::file("read", path))? {
        metadata if metadata.is_file() => Ok(metadata),
        _ => Err(Error::file("send", path)(
            "it is no regular file: name each file, or send an archive",
        )),
    }
}

pub(super) fn hash_of_file(path: &Path) -> io::Result<[u8; 32]> {
    let mut reader = io::BufReader::with_capacity(64 << 10, File::open(path)?);
    let mut hash = Sha256::new();
    loop {
        let bytes = io::BufRead::fill_buf(&mut reader)?;
        if bytes.is_empty() {
            return Ok(hash.finalize().into());
        }
        hash.update(bytes);
        let length = bytes.len();
        io::BufRead::consume(&mut reader, length);
    }
}

pub(crate) fn is_executable(metadata: &Metadata) -> bool {
    #[cfg(unix)]
    return std::os::unix::fs::MetadataExt::mode(metadata) & 0o100 != 0;
    #[cfg(not(unix))]
    return {
        let _ = metadata;
        false
    };
}

/// Lets those execute a new file who may read it, if that is `wanted`.
pub(crate) fn make_executable(file: &File, wanted: bool) -> io::Result<()> {
    #[cfg(unix)]
    if wanted {
        use std::os::unix::fs::PermissionsExt;
        let mode = file.metadata()?.permissions().mode();
        file.set_permissions(fs::Permissions::from_mode(mode | (mode & 0o444) >> 2))?;
    }
    let _ = (file, wanted);
    Ok(())
}
