//! `bts-certs`: makes and shows the certificates of a deployment.
//!
//! For each certificate that the authority issues to a replica or client, the command prints a line to stdout: name, role and
//! public key in hexadecimal. `show`, `join`, `combine` and `check` also print their results there. Advice and errors go to
//! stderr. The exit code is 2 for wrong arguments or input, and 1 for other errors, including a cluster file that `check` finds
//! altered.

mod args;
mod join;

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use crate::deployment::{DeploymentPlan, add_settings, create_deployment};
use crate::directory::{self, DirectoryError, Existing};
use crate::join::JoinError;
use crate::{Description, JoinCode, JoinRole, Subject, SubjectError, Validity};
use bts_core::ids::PublicKey;
use bts_link::{CertificateError, Identity};
use clap::{CommandFactory, FromArgMatches};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use time::OffsetDateTime;

use args::{Cli, Command, Options};

/// Why the command failed. This determines the exit code.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Subject(#[from] SubjectError),
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error("{} holds no certificate in PEM", .0.display())]
    NoCertificate(PathBuf),
    #[error("{}: {source}", file.display())]
    Certificate {
        file: PathBuf,
        source: CertificateError,
    },
}

/// Runs the command. Help and errors call it `name`. The first of the `arguments` is ignored.
pub fn main(name: &str, arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let matches = Cli::command().bin_name(name).get_matches_from(arguments);
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    match run(cli.command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("{name}: {failure}{}", hint(&failure));
            ExitCode::from(failure.exit_code())
        }
    }
}

fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Replica {
            directory,
            replica,
            options,
        } => {
            let subject = Subject::replica(replica.index);
            add(
                &directory,
                &subject,
                replica.address.map(JoinRole::Replica),
                &options,
            )
        }
        Command::Client {
            directory,
            name,
            operator,
            options,
        } => {
            let role = if operator {
                JoinRole::Operator
            } else {
                JoinRole::Client
            };
            add(&directory, &Subject::client(&name)?, Some(role), &options)
        }
        Command::Cluster(args) => cluster(&args.directory, args.plan(), args.options.existing()),
        Command::Renew { directory, days } => renew(&directory, days),
        Command::Show { file } => show(&file),
        Command::Join(command) => Ok(join::run(command)?),
    }
}

/// Makes a private key and its certificate. If `role` is given, also writes the settings unless they exist, and says how to add
/// the replica or client to a running cluster.
fn add(
    directory: &Path,
    subject: &Subject,
    role: Option<JoinRole>,
    options: &Options,
) -> Result<(), Failure> {
    let authority = directory::open_authority(directory)?;
    let (validity, existing) = (options.validity(), options.existing());
    let identity = directory::add_identity(directory, &authority, subject, validity, existing)?;
    print(&identity);
    if let Some(role) = role {
        let (name, key) = (identity.name, PublicKey(identity.key));
        let code = JoinCode { role, name, key };
        add_settings(directory, &code)?;
        eprintln!("its certificate is valid for at most {} days", options.days);
        eprintln!(
            "to add it to a running cluster, the operators run\n    bts admin change --add {code}"
        );
    }
    Ok(())
}

fn cluster(directory: &Path, plan: DeploymentPlan, existing: Existing) -> Result<(), Failure> {
    create_deployment(directory, &plan, existing)?
        .iter()
        .for_each(print);
    let directory = directory.display();
    eprintln!(
        "made a cluster of {} replicas in {directory}, of which {} may be faulty; start each with\n\
         \x20   bts replica --config {directory}/replica-<index>.toml\n\
         keep ca.key secret, and do not copy it to the hosts",
        plan.replicas, plan.faults,
    );
    Ok(())
}

fn renew(directory: &Path, days: u16) -> Result<(), Failure> {
    crate::renew(directory, Validity::days(days))?
        .iter()
        .for_each(print);
    eprintln!(
        "copy ca.crt and each certificate to its host: running replicas and clients use the new files by themselves"
    );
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
    let text = fs::read(file).map_err(|source| DirectoryError::Read {
        file: file.into(),
        source,
    })?;
    CertificateDer::from_pem_slice(&text).map_err(|_| Failure::NoCertificate(file.into()))
}

fn print(identity: &Identity) {
    println!("{} {} {}", identity.name, identity.role, identity.key_hex());
}

fn hint(failure: &Failure) -> &'static str {
    match failure {
        Failure::Directory(DirectoryError::Exists(_)) => " (--force replaces it)",
        _ => "",
    }
}

impl Failure {
    fn exit_code(&self) -> u8 {
        match self {
            Self::Subject(_) | Self::NoCertificate(_) | Self::Certificate { .. } => 2,
            Self::Directory(
                DirectoryError::Subject(_)
                | DirectoryError::Twice(_)
                | DirectoryError::Exists(_)
                | DirectoryError::Addresses { .. }
                | DirectoryError::Cluster(_),
            ) => 2,
            Self::Join(JoinError::Directory(DirectoryError::Exists(_))) => 2,
            Self::Join(
                JoinError::Directory(_) | JoinError::Altered(_) | JoinError::Faults { .. },
            ) => 1,
            Self::Join(_) => 2,
            Self::Directory(_) => 1,
        }
    }
}
