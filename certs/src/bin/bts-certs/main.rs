//! `bts-certs`: makes and shows the certificates of a deployment.
//!
//! For each new member, it prints a line to stdout: name, role and public key in hexadecimal. Everything else goes to stderr. The
//! exit code is 2 for wrong arguments or input, and 1 for other errors.

mod join;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use bts_certs::deployment::{DeploymentPlan, add_client_settings, create_deployment};
use bts_certs::directory::{self, ClusterPlan, DirectoryError, Existing};
use bts_certs::join::JoinError;
use bts_certs::{Authority, Description, IssueError, Subject, SubjectError, Validity};
use bts_link::{CertificateError, Identity};
use clap::{Args, Parser, Subcommand};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use time::OffsetDateTime;

/// Makes and shows the certificates of a BTS deployment.
///
/// If one administrator runs all hosts, use `cluster`: an authority then issues all certificates. If the hosts have several
/// owners, use `join`, `combine` and `check`: each owner then makes its own private keys.
#[derive(Parser)]
#[command(name = "bts-certs", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Make a certificate authority: ca.crt and ca.key.
    Ca {
        /// Directory for the files. Created if it does not exist.
        #[arg(value_name = "DIR")]
        folder: PathBuf,
        /// Days until the certificate expires.
        #[arg(long, default_value_t = 3650, value_parser = clap::value_parser!(u16).range(1..))]
        days: u16,
        /// Replace an existing authority. All certificates that it has issued become useless.
        #[arg(long)]
        force: bool,
    },
    /// Make private key and certificate of a replica: replica-<index>.crt and .key.
    Replica {
        /// Directory of the authority.
        #[arg(value_name = "DIR")]
        folder: PathBuf,
        #[command(flatten)]
        replica: ReplicaArgs,
        #[command(flatten)]
        options: Options,
    },
    /// Make the private key, certificate and settings of a client: <name>.key, .crt and .toml.
    Client {
        /// Directory of the authority.
        #[arg(value_name = "DIR")]
        folder: PathBuf,
        /// Name of the client.
        #[arg(long)]
        name: String,
        #[command(flatten)]
        options: Options,
    },
    /// Make a whole deployment: authority, private keys, certificates, and the settings of every member.
    ///
    /// If the replicas run on different hosts, specify --addresses. Each host needs ca.crt, cluster.toml and the three files of
    /// its member, but not ca.key.
    Cluster {
        /// Directory for the files. Created if it does not exist.
        #[arg(value_name = "DIR")]
        folder: PathBuf,
        /// Number of replicas.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
        replicas: u32,
        /// Names of the clients.
        #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
        clients: Vec<String>,
        /// Name of the client that may use `bts admin` to replace replicas. "" for none.
        #[arg(long, value_name = "NAME", default_value = "operator")]
        operator: String,
        /// Host names and IP addresses to include in the certificate of every replica.
        #[arg(
            long = "host",
            value_name = "HOST,...",
            value_delimiter = ',',
            default_value = "localhost,127.0.0.1,::1"
        )]
        hosts: Vec<String>,
        #[command(flatten)]
        place: PlaceArgs,
        #[command(flatten)]
        options: Options,
    },
    /// Make a request for a certificate: <name>.csr. Uses the private key <name>.key, and makes it if it does not exist. The key
    /// stays here.
    Request {
        /// Directory for the files. Created if it does not exist.
        #[arg(value_name = "DIR")]
        folder: PathBuf,
        /// Name of the member.
        #[arg(long)]
        name: String,
        /// Replace files that exist, also the private key. A replica with a new private key is a new member.
        #[arg(long)]
        force: bool,
    },
    /// Issue the certificate for a request: <name>.crt. Only the public key of the request is used.
    SignRequest {
        /// Directory of the authority.
        #[arg(value_name = "DIR")]
        folder: PathBuf,
        /// The request in PEM.
        request: PathBuf,
        #[command(flatten)]
        member: MemberArgs,
        #[command(flatten)]
        options: Options,
    },
    /// Show role, name, public key, validity, hosts and issuer of a certificate.
    Show {
        /// The certificate in PEM.
        file: PathBuf,
    },
    #[command(flatten)]
    Join(join::Command),
}

#[derive(Args)]
struct ReplicaArgs {
    /// Index of the replica in the cluster, from 0.
    #[arg(long)]
    index: u32,
    /// Host names and IP addresses of the replica, without port.
    #[arg(long = "host", value_name = "HOST,...", value_delimiter = ',')]
    hosts: Vec<String>,
}

#[derive(Args)]
struct PlaceArgs {
    /// Number of replicas that may be faulty [default: the maximum, (n-1)/3].
    #[arg(long, value_name = "F")]
    faults: Option<usize>,
    /// Addresses of the replicas, in order.
    #[arg(
        long,
        value_name = "HOST:PORT,...",
        value_delimiter = ',',
        conflicts_with = "base_port"
    )]
    addresses: Vec<String>,
    /// Without --addresses, the replicas listen on 127.0.0.1, on this port and the following ones.
    #[arg(long, value_name = "PORT", default_value_t = 7400, value_parser = clap::value_parser!(u16).range(1..))]
    base_port: u16,
}

#[derive(Args)]
struct MemberArgs {
    /// Index of the replica that gets the certificate.
    #[arg(long, required_unless_present = "name", conflicts_with = "name")]
    index: Option<u32>,
    /// Host names and IP addresses of the replica, without port.
    #[arg(
        long = "host",
        value_name = "HOST,...",
        value_delimiter = ',',
        conflicts_with = "name"
    )]
    hosts: Vec<String>,
    /// Name of the client that gets the certificate.
    #[arg(long)]
    name: Option<String>,
}

#[derive(Args)]
struct Options {
    /// Days until the certificates expire. They never outlive the authority's certificate.
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u16).range(1..))]
    days: u16,
    /// Replace files that exist.
    #[arg(long)]
    force: bool,
}

/// Why the command failed. This determines the exit code.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Folder(#[from] DirectoryError),
    #[error(transparent)]
    Subject(#[from] SubjectError),
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error("cannot read {}: {source}", file.display())]
    Read {
        file: PathBuf,
        source: std::io::Error,
    },
    #[error("{} holds no certificate in PEM", .0.display())]
    NoCertificate(PathBuf),
    #[error("{}: {source}", file.display())]
    Certificate {
        file: PathBuf,
        source: CertificateError,
    },
}

fn main() -> ExitCode {
    match run(Cli::parse().command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("bts-certs: {failure}{}", hint(&failure));
            ExitCode::from(failure.exit_code())
        }
    }
}

fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Ca {
            folder,
            days,
            force,
        } => authority(&folder, days, existing(force)),
        Command::Replica {
            folder,
            replica,
            options,
        } => add(
            &folder,
            &Subject::replica(replica.index, &replica.hosts)?,
            &options,
        ),
        Command::Client {
            folder,
            name,
            options,
        } => {
            add(&folder, &Subject::client(&name)?, &options)?;
            Ok(add_client_settings(&folder, &name)?)
        }
        Command::Cluster {
            folder,
            replicas,
            clients,
            operator,
            hosts,
            place,
            options,
        } => {
            let mut clients: Vec<_> = clients.into_iter().filter(|n| !n.is_empty()).collect();
            if !operator.is_empty() && !clients.contains(&operator) {
                clients.push(operator.clone());
            }
            let operators = vec![operator];
            let validity = options.validity();
            let members = ClusterPlan {
                replicas,
                hosts,
                clients,
                authority_validity: validity,
                validity,
            };
            let plan = place.plan(members, operators);
            cluster(&folder, plan, existing(options.force))
        }
        Command::Request {
            folder,
            name,
            force,
        } => request(&folder, &name, existing(force)),
        Command::SignRequest {
            folder,
            request,
            member,
            options,
        } => sign_request(&folder, &request, &member.subject()?, &options),
        Command::Show { file } => show(&file),
        Command::Join(command) => Ok(join::run(command)?),
    }
}

fn authority(folder: &Path, days: u16, existing: Existing) -> Result<(), Failure> {
    directory::create_authority(folder, Validity::days(days), existing)?;
    eprintln!(
        "made the authority in {}; keep ca.key secret",
        folder.display()
    );
    Ok(())
}

fn add(folder: &Path, subject: &Subject, options: &Options) -> Result<(), Failure> {
    let authority = directory::open_authority(folder)?;
    let existing = existing(options.force);
    print(&directory::add_member(
        folder,
        &authority,
        subject,
        options.validity(),
        existing,
    )?);
    Ok(())
}

fn cluster(folder: &Path, plan: DeploymentPlan, existing: Existing) -> Result<(), Failure> {
    create_deployment(folder, &plan, existing)?
        .iter()
        .for_each(print);
    let folder = folder.display();
    eprintln!(
        "made a cluster of {} replicas in {folder}, of which {} may be faulty; start each with\n\
         \x20   bts-replica --config {folder}/replica-<index>.toml\n\
         keep ca.key secret, and do not copy it to the hosts",
        plan.members.replicas, plan.faults,
    );
    Ok(())
}

fn request(folder: &Path, name: &str, existing: Existing) -> Result<(), Failure> {
    let path = directory::add_request(folder, name, existing)?;
    eprintln!(
        "made {}; now sign it with `bts-certs sign-request`, where the authority is",
        path.display()
    );
    Ok(())
}

fn sign_request(
    folder: &Path,
    request: &Path,
    subject: &Subject,
    options: &Options,
) -> Result<(), Failure> {
    let authority: Authority = directory::open_authority(folder)?;
    let existing = existing(options.force);
    let path = directory::sign_request(
        folder,
        &authority,
        request,
        subject,
        options.validity(),
        existing,
    )?;
    let der = read_certificate(&path)?;
    let failed = |source| Failure::Certificate {
        file: path.clone(),
        source,
    };
    print(&Identity::from_der(&der).map_err(failed)?);
    Ok(())
}

fn show(file: &Path) -> Result<(), Failure> {
    let failed = |source| Failure::Certificate {
        file: file.into(),
        source,
    };
    let description = Description::from_der(&read_certificate(file)?).map_err(failed)?;
    println!("{description}");
    if let Some(warning) = description.warning(OffsetDateTime::now_utc()) {
        eprintln!("bts-certs: warning: {} {warning}", file.display());
    }
    Ok(())
}

fn read_certificate(file: &Path) -> Result<CertificateDer<'static>, Failure> {
    let text = fs::read(file).map_err(|source| Failure::Read {
        file: file.into(),
        source,
    })?;
    CertificateDer::from_pem_slice(&text).map_err(|_| Failure::NoCertificate(file.into()))
}

fn print(identity: &Identity) {
    println!("{} {} {}", identity.name, identity.role, identity.key_hex());
}

fn existing(force: bool) -> Existing {
    if force {
        Existing::Replace
    } else {
        Existing::Keep
    }
}

fn hint(failure: &Failure) -> &'static str {
    match failure {
        Failure::Folder(DirectoryError::Exists(_)) => " (--force replaces it)",
        _ => "",
    }
}

impl PlaceArgs {
    fn plan(self, members: ClusterPlan, operators: Vec<String>) -> DeploymentPlan {
        let ports = self.base_port..=u16::MAX;
        let local = ports.map(|port| format!("127.0.0.1:{port}"));
        let addresses = match self.addresses.as_slice() {
            [] => local.take(members.replicas as usize).collect(),
            _ => self.addresses,
        };
        let faults_max = members.replicas.saturating_sub(1) / 3;
        DeploymentPlan {
            faults: self.faults.unwrap_or(faults_max as usize),
            addresses,
            members,
            operators,
            in_memory: false,
        }
    }
}

impl MemberArgs {
    fn subject(&self) -> Result<Subject, SubjectError> {
        match (self.index, &self.name) {
            (Some(index), _) => Subject::replica(index, &self.hosts),
            (None, name) => Subject::client(name.as_deref().unwrap_or_default()),
        }
    }
}

impl Options {
    fn validity(&self) -> Validity {
        Validity::days(self.days)
    }
}

impl Failure {
    fn exit_code(&self) -> u8 {
        match self {
            Self::Subject(_) | Self::NoCertificate(_) | Self::Certificate { .. } => 2,
            Self::Folder(
                DirectoryError::Subject(_)
                | DirectoryError::Twice(_)
                | DirectoryError::Exists(_)
                | DirectoryError::Addresses { .. }
                | DirectoryError::Cluster(_),
            ) => 2,
            Self::Folder(DirectoryError::Issue(IssueError::Request(_) | IssueError::Key(_))) => 2,
            Self::Join(JoinError::Directory(DirectoryError::Exists(_))) => 2,
            Self::Join(
                JoinError::Directory(_) | JoinError::Altered(_) | JoinError::Faults { .. },
            ) => 1,
            Self::Join(_) => 2,
            Self::Read { .. } | Self::Folder(_) => 1,
        }
    }
}
