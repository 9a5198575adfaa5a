//! Resolves a program name through `PATH`, as a shell does.

use std::path::{Path, PathBuf};

/// Returns the absolute path of a program.
#[cfg(unix)]
pub(crate) fn find(name: &Path) -> Result<PathBuf, String> {
    use rustix::fs::{Access, access};

    let path = std::env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    let mut files: Vec<_> = if name.as_os_str().as_encoded_bytes().contains(&b'/') {
        vec![name.into()]
    } else {
        std::env::split_paths(&path)
            .map(|directory| directory.join(name))
            .collect()
    };
    files.retain(|file| file.is_file());
    if let Some(file) = files
        .iter()
        .find(|file| access(*file, Access::EXEC_OK).is_ok())
    {
        return std::path::absolute(file).map_err(|error| error.to_string());
    }
    Err(match files.first() {
        Some(file) => format!("{file:?} is not executable: `chmod +x` changes that"),
        None if name.to_string_lossy().contains(' ') => {
            format!("there is no program {name:?}: write its arguments as separate words")
        }
        None => format!("there is no program {name:?}"),
    })
}

/// Other systems have their own rules for finding a program.
#[cfg(not(unix))]
pub(crate) fn find(name: &Path) -> Result<PathBuf, String> {
    Ok(name.canonicalize().unwrap_or(name.into()))
}
