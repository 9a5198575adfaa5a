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
    let mut paths = paths_in(&root);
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

/// Returns the files below a directory. Skips hidden files, those that git ignores or would ignore,
/// and the directories that cargo fills, which contain a CACHEDIR.TAG.
fn paths_in(root: &Path) -> Vec<PathBuf> {
    let mut walk = ignore::WalkBuilder::new(root);
    walk.require_git(false).parents(false);
    walk.filter_entry(|entry| !entry.path().join("CACHEDIR.TAG").exists());
    let entries = walk
        .build()
        .map(|entry| entry.expect("the tree is readable"));
    let paths = entries.map(ignore::DirEntry::into_path);
    paths.filter(|path| path.is_file()).collect()
}

#[test]
fn tree_skips_ignored_files_without_a_repository() -> std::io::Result<()> {
    let root = tempfile::tempdir()?;
    let python = root.path().join("python");
    fs::create_dir_all(python.join("target"))?;
    fs::write(python.join(".gitignore"), "target/\n")?;
    fs::write(python.join("target/generated.rs"), "")?;
    fs::write(python.join("lib.rs"), "")?;
    assert_eq!(paths_in(root.path()), [python.join("lib.rs")]);
    Ok(())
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
