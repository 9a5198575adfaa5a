//! Reads the files of the repository for the other checks.

use std::fs;
use std::path::{Path, PathBuf};

/// A text file, with its path from the root. The path has `/` between its parts.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) path: String,
    pub(crate) text: String,
}

impl Source {
    pub(crate) fn new(path: &str, text: &str) -> Self {
        Self {
            path: path.to_owned(),
            text: text.to_owned(),
        }
    }

    /// Returns the lines with their numbers, which begin with 1.
    pub(crate) fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        self.text
            .lines()
            .enumerate()
            .map(|(index, line)| (index + 1, line))
    }
}

/// Returns the directory with the Cargo.toml of the workspace.
pub(crate) fn root() -> PathBuf {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package
        .parent()
        .expect("the package lies in a directory of the workspace")
        .to_owned()
}

/// Returns all files with this extension, sorted by path.
pub(crate) fn files(extension: &str) -> Vec<Source> {
    let root = root();
    let mut paths = Vec::new();
    collect(&root, &mut paths);
    paths.retain(|path| path.extension().is_some_and(|found| found == extension));
    paths.sort();
    paths.iter().map(|path| read_from(&root, path)).collect()
}

/// Returns a file by its path from the root.
pub(crate) fn read(path: &str) -> Source {
    read_from(&root(), &root().join(path))
}

fn read_from(root: &Path, path: &Path) -> Source {
    let text =
        fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let relative = path.strip_prefix(root).expect("found below the root");
    Source {
        path: relative.to_string_lossy().replace('\\', "/"),
        text,
    }
}

/// Adds the files of a directory. Skips hidden directories, and those that cargo fills, which
/// contain a CACHEDIR.TAG. `target` lacks this file if a script has created it before cargo.
fn collect(directory: &Path, paths: &mut Vec<PathBuf>) {
    if directory.join("CACHEDIR.TAG").exists() || directory == root().join("target") {
        return;
    }
    let entries =
        fs::read_dir(directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    for entry in entries {
        let path = entry.expect("the directory is readable").path();
        let is_hidden = path
            .file_name()
            .is_some_and(|name| name.to_string_lossy().starts_with('.'));
        if path.is_dir() && !is_hidden && !path.is_symlink() {
            collect(&path, paths);
        } else if path.is_file() {
            paths.push(path);
        }
    }
}

#[test]
fn tree_files_are_found() {
    let paths: Vec<String> = files("rs").into_iter().map(|file| file.path).collect();
    assert!(
        paths.iter().any(|path| path == "bts-core/src/lib.rs"),
        "{paths:?}"
    );
    assert!(
        paths.iter().all(|path| !path.starts_with("target/")),
        "{paths:?}"
    );
}
