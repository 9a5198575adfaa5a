//! Renews the certificates of a deployment. All private keys stay the same, including the authority's. So processes with old and
//! new certificates accept each other, and can get their new files one after the other.

use std::fs;
use std::path::Path;

use bts_link::Identity;
use rcgen::SubjectPublicKeyInfo;
use x509_parser::pem::parse_x509_pem;

use crate::authority::{IssueError, Validity};
use crate::directory::{AUTHORITY, DirectoryError, Existing, Visibility};
use crate::directory::{certificate_path, open_authority, write_files};
use crate::subject::Subject;

/// Renews the authority in a directory, and each certificate there that it has issued. The authority keeps its certificate if
/// that is valid for longer. Needs only the authority's private key. Returns the holders of the renewed certificates.
pub fn renew(dir: &Path, validity: Validity) -> Result<Vec<Identity>, DirectoryError> {
    let authority = open_authority(dir)?.renewed(validity)?;
    let pem = authority.certificate_pem();
    let mut files = vec![(
        certificate_path(dir, AUTHORITY),
        pem.to_owned(),
        Visibility::Public,
    )];
    let paths = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths: Vec<_> = paths.map(|file| file.path()).collect();
    paths.retain(|path| path.extension().is_some_and(|it| it == "crt"));
    paths.sort();
    let mut renewed = Vec::new();
    for path in paths {
        let old = fs::read(&path).unwrap_or_default();
        let Some((identity, key)) = parse_issued(&old, pem.as_bytes()) else {
            continue;
        };
        let (role, name) = (identity.role, identity.name.clone());
        let key = SubjectPublicKeyInfo::from_der(&key).map_err(IssueError::from)?;
        files.push((
            path,
            authority.sign(&key, &Subject { role, name }, validity)?,
            Visibility::Public,
        ));
        renewed.push(identity);
    }
    write_files(dir, &files, Existing::Replace)?;
    Ok(renewed)
}

/// Returns the holder and the public key of a certificate, if this authority has issued it.
fn parse_issued(certificate: &[u8], authority: &[u8]) -> Option<(Identity, Vec<u8>)> {
    let (_, pem) = parse_x509_pem(certificate).ok()?;
    let (_, authority) = parse_x509_pem(authority).ok()?;
    let (certificate, authority) = (pem.parse_x509().ok()?, authority.parse_x509().ok()?);
    certificate
        .verify_signature(Some(authority.public_key()))
        .ok()?;
    let identity = Identity::from_der(&pem.contents).ok()?;
    Some((identity, certificate.public_key().raw.to_vec()))
}
