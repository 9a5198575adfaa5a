//! Tests of the files: names, modes, and that no file is overwritten by accident.
#![cfg(unix)]

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use crate::common::expired;
use bts_certs::deployment::{DeploymentPlan, create_deployment};
use bts_certs::directory::{
    self, DirectoryError, Existing, add_identity, load_identity, open_authority,
};
use bts_certs::{Subject, Validity};
use bts_link::{LoadError, Role};
use tempfile::TempDir;

#[test]
fn directory_of_a_cluster_has_all_files_with_their_modes() {
    let temporary = dir();
    let path = temporary.path().join("a/b");
    let identities = create_deployment(&path, &plan(), Existing::Keep).expect("a cluster");
    let names: Vec<_> = identities
        .iter()
        .map(|i| (i.role, i.name.as_str()))
        .collect();
    assert_eq!(
        names,
        [
            (Role::Replica, "replica-0"),
            (Role::Replica, "replica-1"),
            (Role::Client, "w1")
        ]
    );
    assert_eq!(mode(&path), 0o700);
    for name in ["ca", "replica-0", "replica-1", "w1"] {
        assert_eq!(mode(&directory::key_path(&path, name)), 0o600, "{name}");
        assert_eq!(
            mode(&directory::certificate_path(&path, name)) & 0o133,
            0,
            "{name}"
        );
    }
    assert_eq!(fs::read_dir(&path).expect("the directory").count(), 12);
    for identity in &identities {
        let local = load_identity(&path, &identity.name).expect("an identity");
        assert_eq!(local.identity(), identity);
    }
}

#[test]
fn directory_existing_files_are_replaced_only_on_request() {
    let temporary = dir();
    let path = temporary.path();
    let authority = open_authority(path).expect("it loads");
    let subject = Subject::client("alice").expect("a subject");
    let add = |existing| add_identity(path, &authority, &subject, Validity::days(1), existing);
    let first = add(Existing::Keep).expect("an identity");

    let before = contents(path);
    assert!(matches!(
        add(Existing::Keep),
        Err(DirectoryError::Exists(_))
    ));
    let again = create_deployment(path, &plan(), Existing::Keep);
    assert!(matches!(again, Err(DirectoryError::Exists(_))));
    assert_eq!(contents(path), before);

    let second = add(Existing::Replace).expect("an identity");
    assert_ne!(first.key, second.key);
    assert_eq!(
        load_identity(path, "alice")
            .expect("an identity")
            .identity(),
        &second
    );
    assert_eq!(mode(&directory::key_path(path, "alice")), 0o600);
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
    for clients in [["a", "A"], ["a", "../b"], ["ca", "b"], ["a", "replica-0"]] {
        let clients = clients.map(String::from).to_vec();
        let made = create_deployment(&path, &DeploymentPlan { clients, ..plan() }, Existing::Keep);
        let refused = matches!(
            made,
            Err(DirectoryError::Twice(_) | DirectoryError::Subject(_))
        );
        assert!(refused && !path.exists(), "{made:?}");
    }
}

#[test]
fn directory_symbolic_links_are_not_followed() {
    let temporary = dir();
    let path = temporary.path();
    let authority = open_authority(path).expect("it loads");
    let elsewhere = path.join("elsewhere");
    symlink(&elsewhere, directory::key_path(path, "alice")).expect("a link");
    let subject = Subject::client("alice").expect("a subject");
    let add = |existing| add_identity(path, &authority, &subject, Validity::days(1), existing);
    assert!(matches!(
        add(Existing::Keep),
        Err(DirectoryError::Exists(_))
    ));
    add(Existing::Replace).expect("an identity");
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
    assert!(error("w1").contains("w1.key holds no Ed25519 private key"));
    fs::write(&key, vec![b'x'; 2 << 20]).expect("written");
    assert!(error("w1").contains("w1.key is too large"));
    fs::copy(directory::key_path(path, "replica-0"), &key).expect("copied");
    let text = error("w1");
    assert!(text.contains("w1.key") && text.contains("w1.crt"), "{text}");
    fs::write(&key, good).expect("written");
    load_identity(path, "w1").expect("all is well again");
}

#[test]
fn directory_load_reports_expired_and_foreign_certificates() {
    let temporary = dir();
    let path = temporary.path();
    let authority = open_authority(path).expect("it loads");
    let subject = Subject::client("late").expect("a subject");
    add_identity(path, &authority, &subject, expired(), Existing::Keep).expect("an identity");
    let error = load_identity(path, "late").expect_err("it must fail");
    assert!(matches!(&error, LoadError::Untrusted { .. }), "{error:?}");
    assert!(error.to_string().contains("has expired"), "{error}");

    let subject = Subject::client("alice").expect("a subject");
    add_identity(
        path,
        &authority,
        &subject,
        Validity::days(1),
        Existing::Keep,
    )
    .expect("an identity");
    create_deployment(path, &plan(), Existing::Replace).expect("an authority");
    let error = load_identity(path, "alice")
        .expect_err("it must fail")
        .to_string();
    assert!(error.contains("was issued by another authority"), "{error}");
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
        .map(|entry| {
            let entry = entry.expect("an entry");
            let name = entry.file_name().into_string().expect("a plain name");
            (name, fs::read(entry.path()).expect("a file"))
        })
        .collect();
    files.sort();
    files
}
