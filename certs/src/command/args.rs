//! The command line of `bts-certs`.

use std::path::PathBuf;

use crate::Validity;
use crate::deployment::{DeploymentPlan, OPERATOR};
use crate::directory::Existing;
use bts_core::quorum::ClusterSize;
use bts_link::cluster::check_address;
use clap::{Args, Parser, Subcommand};

use super::join;

/// Makes and shows the certificates of a BTS deployment.
///
/// If one administrator runs all hosts, use `cluster`: an authority then issues all certificates. If the hosts have several
/// owners, use `join`, `combine` and `check`: each owner then makes its own private keys.
#[derive(Parser)]
#[command(name = "bts-certs", version)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Make private key and certificate of a replica: replica-<index>.crt and .key.
    Replica {
        /// Directory of the authority.
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        #[command(flatten)]
        replica: ReplicaArgs,
        #[command(flatten)]
        options: Options,
    },
    /// Make the private key, certificate and settings of a client: <name>.key, .crt and .toml.
    Client {
        /// Directory of the authority.
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        /// Name of the client.
        #[arg(long)]
        name: String,
        /// Mark the join code as an operator's, so that this client may approve changes once it is added.
        #[arg(long)]
        operator: bool,
        #[command(flatten)]
        options: Options,
    },
    /// Make a whole deployment: authority, private keys, certificates, and the settings of every replica and client.
    ///
    /// If the replicas run on different hosts, specify --addresses. Each host needs ca.crt, cluster.toml and the three files of
    /// its replica or client, but not ca.key.
    Cluster(ClusterArgs),
    /// Renew the certificates of the authority and of all replicas and clients in a directory. All private keys stay the same.
    Renew {
        /// Directory of the authority.
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        /// Days until the new certificates expire.
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u16).range(1..))]
        days: u16,
    },
    /// Show role, name, public key, validity and issuer of a certificate.
    Show {
        /// The certificate in PEM.
        file: PathBuf,
    },
    #[command(flatten)]
    Join(join::Command),
}

#[derive(Args)]
pub(crate) struct ReplicaArgs {
    /// Index of the replica in the cluster, from 0.
    #[arg(long)]
    pub(crate) index: u32,
    /// Address of a replica that is to be added to a running cluster. Also makes its settings, and prints its join code.
    #[arg(long, value_name = "HOST:PORT", value_parser = |text: &str| check_address(text).map(|()| text.to_owned()))]
    pub(crate) address: Option<String>,
}

#[derive(Args)]
pub(crate) struct ClusterArgs {
    /// Directory for the files. Created if it does not exist.
    #[arg(value_name = "DIR")]
    pub(crate) directory: PathBuf,
    /// Number of replicas.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    replicas: u32,
    /// Names of the clients.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    clients: Vec<String>,
    /// Names of the clients that approve changes with `bts admin change`. A majority of them must agree.
    #[arg(
        long,
        value_name = "NAME,...",
        value_delimiter = ',',
        default_value = OPERATOR
    )]
    operators: Vec<String>,
    /// Number of replicas that may be faulty [default: the maximum, (n-1)/3].
    #[arg(long, value_name = "F")]
    faults: Option<usize>,
    /// Addresses of the replicas, in order [default: 127.0.0.1, on port 7400 and the following ones].
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',')]
    addresses: Vec<String>,
    #[command(flatten)]
    pub(crate) options: Options,
}

#[derive(Args)]
pub(crate) struct Options {
    /// Days until the certificates expire. They never outlive the authority's certificate.
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) days: u16,
    /// Replace files that exist. `replica` and `client` keep existing settings.
    #[arg(long)]
    force: bool,
}

impl ClusterArgs {
    pub(crate) fn plan(&self) -> DeploymentPlan {
        let mut clients = self.clients.clone();
        clients.retain(|name| !name.is_empty());
        let local = (0..self.replicas).map(|index| format!("127.0.0.1:{}", 7400 + index));
        let faults_max = ClusterSize::faults_max(self.replicas as usize);
        DeploymentPlan {
            replicas: self.replicas,
            clients,
            validity: self.options.validity(),
            faults: self.faults.unwrap_or(faults_max),
            addresses: match self.addresses.is_empty() {
                true => local.collect(),
                false => self.addresses.clone(),
            },
            operators: self.operators.clone(),
            in_memory: false,
        }
    }
}

impl Options {
    pub(crate) fn validity(&self) -> Validity {
        Validity::days(self.days)
    }

    pub(crate) fn existing(&self) -> Existing {
        match self.force {
            true => Existing::Replace,
            false => Existing::Keep,
        }
    }
}
