//! Connects to the replicas of a cluster, by the addresses and keys in the cluster file.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use bts_core::ids::PublicKey;
use tokio::net::lookup_host;

use crate::cluster::ReplicaInfo;
use crate::dial::{Authenticated, Dialer};
use crate::link::LinkLimits;
use crate::link_error::LinkError;
use crate::local::LocalIdentity;

/// Connects to replicas over IPv4 and IPv6, as far as this host has both.
#[derive(Debug)]
pub struct ReplicaDialer {
    v4: Option<Dialer>,
    v6: Option<Dialer>,
}

impl ReplicaDialer {
    /// Binds the sockets. Must be called within a tokio runtime.
    pub fn bind(local: &LocalIdentity, limits: LinkLimits) -> Result<Self, LinkError> {
        let bind = |ip: IpAddr| Dialer::bind(SocketAddr::new(ip, 0), local, limits);
        let v4 = bind(Ipv4Addr::UNSPECIFIED.into());
        let v6 = bind(Ipv6Addr::UNSPECIFIED.into());
        match (v4, v6) {
            (Err(error), Err(_)) => Err(error),
            (v4, v6) => Ok(Self {
                v4: v4.ok(),
                v6: v6.ok(),
            }),
        }
    }

    /// Connects to a replica at the address in the cluster file, and checks its key.
    pub async fn connect(&self, replica: &ReplicaInfo) -> Result<Authenticated, LinkError> {
        let found = lookup_host(&replica.address).await;
        let found = found.map_err(|error| LinkError::Lookup(replica.address.clone(), error))?;
        self.connect_to_any(found, replica).await
    }

    /// Connects to a replica at the first of these addresses that answers with the replica's public key. A host name may have
    /// several addresses, and the replica may listen at only one of them.
    pub async fn connect_to_any(
        &self,
        addresses: impl IntoIterator<Item = SocketAddr>,
        replica: &ReplicaInfo,
    ) -> Result<Authenticated, LinkError> {
        let mut failed = LinkError::NoAddress(replica.address.clone());
        for address in addresses {
            let Some(dialer) = self.for_address(address) else {
                continue;
            };
            match dialer.connect(address, &replica.name).await {
                Ok(peer) if PublicKey(peer.identity.key) == replica.key => return Ok(peer),
                Ok(peer) => {
                    let closer = peer.link.closer;
                    closer.close("your public key is not the one in the cluster file");
                    failed = LinkError::OtherKey(peer.identity);
                }
                Err(error) => failed = error,
            }
        }
        Err(failed)
    }

    fn for_address(&self, address: SocketAddr) -> Option<&Dialer> {
        match address {
            SocketAddr::V4(_) => self.v4.as_ref(),
            SocketAddr::V6(_) => self.v6.as_ref(),
        }
    }

    /// Closes all links with this reason, and does not wait for the replicas.
    pub fn close(&self, reason: &str) {
        for dialer in [&self.v4, &self.v6].into_iter().flatten() {
            dialer.close(reason);
        }
    }

    /// Closes all links with this reason, and waits until the replicas know, at most three seconds.
    pub async fn shutdown(&self, reason: &str) {
        let shutdown = async |dialer: &Option<Dialer>| {
            if let Some(dialer) = dialer {
                dialer.shutdown(reason).await;
            }
        };
        tokio::join!(shutdown(&self.v4), shutdown(&self.v6));
    }
}
