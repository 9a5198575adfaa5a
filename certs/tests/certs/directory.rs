//! Tests of the files: names, modes, and that no file is overwritten by accident.
#![cfg(unix)]

use std::assert_matches;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use bts_certs::JoinRole;
use bts_certs::deployment::{DeploymentPlan, add_member, create_deployment};
use bts_certs::directory::{self, DirectoryError, Existing, load_identity};
use tempfile::TempDir;

#[test]
fn directory_of_a_cluster_has_all_files_with_their_modes() {
    let temporary = dir();
    let path = temporary.path().join("a/b");
    let identities = create_deployment(&path, &plan(), Existing::Keep).expect("a cluster");
    let names: Vec<_> = identities.iter().map(|i| i.name.as_str()).collect();
    assert_eq!(names, ["replica-0", "replica-1", "w1"]);
    assert_eq!(mode(&path), 0o700);
    for name in names {
        assert_eq!(mode(&directory::key_path(&path, name)), 0o600, "{name}");
        assert_eq!(
            mode(&directory::certificate_path(&path, name)) & 0o133,
            0,
            "{name}"
        );
    }
    assert_eq!(fs::read_dir(&path).expect("the directory").count(), 15);
    assert_eq!(mode(&path.join("replica-0.data")), 0o700);
    for identity in &identities {
        let local = load_identity(&path, &identity.name).expect("an identity");
        assert_eq!(local.identity().key, identity.key.0);
    }
}

#[test]
fn directory_existing_files_are_replaced_only_on_request() {
    let temporary = dir();
    let path = temporary.path();
    let before = contents(path);
    let again = create_deployment(path, &plan(), Existing::Keep);
    assert_matches!(again, Err(DirectoryError::Exists(_)));
    assert_eq!(contents(path), before);
    create_deployment(path, &plan(), Existing::Replace).expect("a cluster");
    assert_ne!(contents(path), before);
    assert_eq!(mode(&directory::key_path(path, "w1")), 0o600);
    assert_eq!(
        contents(path).len(),
        before.len(),
        "no temporary file is left"
    );
}

#[test]
fn directory_with_an_invalid_or_duplicate_name_is_not_written() {
    let temporary = dir();
    let path = temporary.path().join("new");
    for clients in [
        ["a", "A"],
        ["a", "../b"],
        ["cluster", "b"],
        ["a", "replica-0"],
    ] {
        let clients = clients.map(String::from).to_vec();
        let made = create_deployment(&path, &DeploymentPlan { clients, ..plan() }, Existing::Keep);
        let refused = matches!(
            made,
            Err(DirectoryError::Reserved(_)
                | DirectoryError::Admission(_)
                | DirectoryError::Code(_))
        );
        assert!(refused && !path.exists(), "{made:?}");
    }
}

#[test]
fn directory_symbolic_links_are_not_followed() {
    let temporary = dir();
    let path = temporary.path();
    let elsewhere = path.join("elsewhere");
    symlink(&elsewhere, directory::key_path(path, "alice")).expect("a link");
    let added = add_member(path, "alice", JoinRole::Client);
    assert_matches!(added, Err(DirectoryError::Exists(_)));
    let clients = vec!["alice".into()];
    let plan = DeploymentPlan { clients, ..plan() };
    create_deployment(path, &plan, Existing::Replace).expect("a cluster");
    assert!(!elsewhere.exists());
    assert!(!directory::key_path(path, "alice").is_symlink());
}

#[test]
fn directory_load_errors_name_the_file() {
    let temporary = dir();
    let path = temporary.path();
    let error = |name: &str| {
        load_identity(path, name)
            .expect_err("it must fail")
            .to_string()
    };
    assert!(error("bob").contains("bob.crt"));

    let key = directory::key_path(path, "w1");
    let good = fs::read(&key).expect("a key");
    fs::write(&key, "").expect("written");
    assert!(error("w1").contains("w1.key cannot be used: it contains no PEM block"));
    fs::write(&key, vec![b'x'; 2 << 20]).expect("written");
    assert!(error("w1").contains("w1.key is too large"));
    fs::copy(directory::key_path(path, "replica-0"), &key).expect("copied");
    let text = error("w1");
    assert!(text.contains("w1.key") && text.contains("w1.crt"), "{text}");
    fs::write(&key, good).expect("written");
    load_identity(path, "w1").expect("all is well again");
}

fn plan() -> DeploymentPlan {
    crate::deployment::plan(2, 0, &["a:1", "b:2"])
}

/// Returns a directory with the files of [`plan`].
fn dir() -> TempDir {
    let dir = tempfile::tempdir().expect("a temporary directory");
    create_deployment(dir.path(), &plan(), Existing::Keep).expect("a cluster");
    dir
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("it exists").permissions().mode() & 0o777
}

fn contents(path: &Path) -> Vec<(String, Vec<u8>)> {
    let mut files: Vec<_> = fs::read_dir(path)
        .expect("the directory")
        .map(|entry| entry.expect("an entry"))
        .filter(|entry| !entry.path().is_dir())
        .map(|entry| {
            let name = entry.file_name().into_string().expect("a plain name");
            (name, fs::read(entry.path()).expect("a file"))
        })
        .collect();
    files.sort();
    files
}
