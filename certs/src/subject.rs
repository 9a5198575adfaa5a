//! The subject of a certificate: role, name, and the hosts of a replica.
//!
//! Names are also used for files and in logs, so only a few characters are allowed. The name of a client must not be `ca` or
//! `cluster`, or begin with `replica-`, because other files have these names.

use std::net::IpAddr;

use bts_link::{Role, is_usable_name, replica_name};

/// Maximum number of hosts in a replica's certificate, besides the replica's own name.
const HOSTS_MAX: usize = 64;

/// The replica or client for which a certificate is issued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    pub(crate) role: Role,
    pub(crate) name: String,
    pub(crate) hosts: Vec<Host>,
}

/// A host name or IP address of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Host {
    Dns(String),
    Ip(IpAddr),
}

/// Why a subject was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SubjectError {
    #[error(
        "`{0}` is not a usable name: use 1 to 64 of the characters a-z A-Z 0-9 . _ - and start \
         with a letter or digit"
    )]
    Name(String),
    #[error("`{0}` is reserved: choose another name than `ca`, `cluster` or `replica-...`")]
    Reserved(String),
    #[error("`{0}` is neither an IP address nor a DNS name; give hosts without port")]
    Host(String),
    #[error("a certificate can list at most {HOSTS_MAX} hosts, not {0}")]
    TooManyHosts(usize),
}

impl Subject {
    /// Returns the subject of a replica. Its certificate also contains `hosts`, which are IP addresses or DNS names without port.
    pub fn replica<H: AsRef<str>>(index: u32, hosts: &[H]) -> Result<Self, SubjectError> {
        if hosts.len() > HOSTS_MAX {
            return Err(SubjectError::TooManyHosts(hosts.len()));
        }
        let name = replica_name(index);
        let mut all = vec![Host::Dns(name.clone())];
        for host in hosts {
            let host = Host::parse(host.as_ref())?;
            if !all.contains(&host) {
                all.push(host);
            }
        }
        Ok(Self {
            role: Role::Replica,
            name,
            hosts: all,
        })
    }

    /// Returns the subject of a replica that has chosen its name, because its index is not known yet.
    pub(crate) fn named_replica(name: &str) -> Result<Self, SubjectError> {
        Ok(Self {
            role: Role::Replica,
            hosts: vec![Host::parse(name).map_err(|_| SubjectError::Name(name.into()))?],
            ..Self::client(name)?
        })
    }

    pub fn client(name: &str) -> Result<Self, SubjectError> {
        if !is_usable_name(name) {
            return Err(SubjectError::Name(name.into()));
        }
        let lower = name.to_ascii_lowercase();
        if lower == "ca" || lower == "cluster" || lower.starts_with("replica-") {
            return Err(SubjectError::Reserved(name.into()));
        }
        Ok(Self {
            role: Role::Client,
            name: name.into(),
            hosts: Vec::new(),
        })
    }
}

impl Host {
    fn parse(text: &str) -> Result<Self, SubjectError> {
        if let Ok(ip) = text.parse() {
            return Ok(Self::Ip(ip));
        }
        match rustls::pki_types::DnsName::try_from(text) {
            Ok(_) => Ok(Self::Dns(text.to_ascii_lowercase())),
            Err(_) => Err(SubjectError::Host(text.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subject_client_name_that_would_leave_the_directory_is_refused() {
        for name in [
            "",
            "../x",
            "a/b",
            ".hidden",
            "-x",
            "a b",
            "ä",
            "a\nb",
            &"x".repeat(65),
        ] {
            assert_eq!(Subject::client(name), Err(SubjectError::Name(name.into())));
        }
        assert!(Subject::client(&"x".repeat(64)).is_ok());
    }

    #[test]
    fn subject_client_named_like_a_replica_or_the_authority_is_refused() {
        for name in ["ca", "CA", "cluster", "replica-0", "Replica-1"] {
            assert_eq!(
                Subject::client(name),
                Err(SubjectError::Reserved(name.into()))
            );
        }
    }

    #[test]
    fn subject_replica_hosts_are_addresses_or_names() {
        let subject = Subject::replica(2, &["10.0.0.2", "::1", "Node.example", "10.0.0.2"]);
        let hosts = subject.expect("all hosts are well formed").hosts;
        assert_eq!(
            hosts,
            [
                Host::Dns("replica-2".into()),
                Host::Ip("10.0.0.2".parse().expect("an address")),
                Host::Ip("::1".parse().expect("an address")),
                Host::Dns("node.example".into()),
            ]
        );
        for host in ["", "a b", "10.0.0.2:7000", "[::1]:1"] {
            assert_eq!(
                Subject::replica(0, &[host]),
                Err(SubjectError::Host(host.into()))
            );
        }
    }
}
