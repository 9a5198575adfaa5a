//! `bts-certs`: creates and shows the certificates of a deployment.
//!
//! For each replica and client, `cluster` prints a line to stdout: name, role and public key in
//! hexadecimal. Advice and errors go to stderr. The exit code is 2 for wrong arguments or input,
//! and 1 for other errors.

mod args;

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use crate::Description;
use crate::deployment::{DeploymentPlan, create_deployment};
use crate::directory::{DirectoryError, Existing};
use bts_link::CertificateError;
use clap::{CommandFactory, FromArgMatches};
use rustls::pki_types::CertificateDer;
use time::OffsetDateTime;

use args::{Cli, Command};

/// Why the command failed. This determines the exit code.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error("{} cannot be used: {}", .0.display(), .1)]
    NoCertificate(PathBuf, String),
    #[error("{}: {source}", file.display())]
    Certificate {
        file: PathBuf,
        source: CertificateError,
    },
}

/// Runs the command line interface. `name` is the program name in help and errors. The first of the
/// `arguments` is ignored.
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
        Command::Cluster(args) => cluster(&args.directory, args.plan(), args.existing()),
        Command::Show { file } => show(&file),
    }
}

fn cluster(directory: &Path, plan: DeploymentPlan, existing: Existing) -> Result<(), Failure> {
    for code in create_deployment(directory, &plan, existing)? {
        println!("{} {} {}", code.name, code.role.kind().name(), code.key);
    }
    let directory = directory.display();
    eprintln!(
        "made a cluster of {} replicas in {directory}, of which {} may be faulty; start each with\n\
         \x20   bts replica --config {directory}/replica-<index>.toml",
        plan.replicas, plan.faults,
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
    let chain = bts_link::pem::certificates(&text, None);
    Ok((chain.map_err(|why| Failure::NoCertificate(file.into(), why))?).swap_remove(0))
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
            Self::NoCertificate(..) | Self::Certificate { .. } => 2,
            Self::Directory(
                DirectoryError::Code(_)
                | DirectoryError::Reserved(_)
                | DirectoryError::Admission(_)
                | DirectoryError::Exists(_)
                | DirectoryError::Addresses { .. }
                | DirectoryError::Cluster(_),
            ) => 2,
            Self::Directory(_) => 1,
        }
    }
}
