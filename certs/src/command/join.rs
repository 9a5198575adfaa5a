//! The commands that create a cluster without an authority.

use std::path::{Path, PathBuf};

use crate::join::{self, JoinError};
use crate::{JoinCode, JoinRole};
use bts_link::hex;
use clap::Subcommand;

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Without an authority, step 1: make the private key and the settings of one replica or client, and print its join code.
    Join {
        /// Directory for the files. Created if it does not exist.
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        /// Name of the replica or client. It must be unique in the cluster.
        #[arg(long)]
        name: String,
        /// Join as a replica that others reach at this address [default: as a client].
        #[arg(long, value_name = "HOST:PORT")]
        replica: Option<String>,
        /// Join as a client that also approves changes of the cluster. A cluster needs at least one operator, and a majority of them must agree.
        #[arg(long, conflicts_with = "replica")]
        operator: bool,
    },
    /// Without an authority, step 2: make cluster.toml from the join codes of all replicas and clients. Anybody can do this.
    Combine {
        /// Directory for the file. Created if it does not exist.
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        /// The codes that `join` has printed.
        #[arg(value_name = "CODE", required = true)]
        codes: Vec<JoinCode>,
        /// Number of replicas that may be faulty [default: the maximum, (n-1)/3].
        #[arg(long, value_name = "F")]
        faults: Option<usize>,
    },
    /// Without an authority, step 3: check that cluster.toml contains your replicas and clients, and print its content and hash.
    Check {
        /// The directory of `join`, with a copy of cluster.toml.
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        /// Number of faulty replicas that the cluster must tolerate [default: the maximum, (n-1)/3].
        #[arg(long, value_name = "F")]
        faults: Option<usize>,
    },
}

pub(crate) fn run(command: Command) -> Result<(), JoinError> {
    match command {
        Command::Join {
            directory,
            name,
            replica,
            operator,
        } => {
            let role = match (replica, operator) {
                (Some(address), _) => JoinRole::Replica(address),
                (None, true) => JoinRole::Operator,
                (None, false) => JoinRole::Client,
            };
            println!("{}", join::join(&directory, &name, role)?);
            eprintln!(
                "send this join code to the owner who runs `bts-certs combine`; keep {name}.key secret"
            );
        }
        Command::Combine {
            directory,
            codes,
            faults,
        } => {
            let path = join::combine(&directory, &codes, faults)?;
            print_codes(&codes);
            eprintln!(
                "made {}; send it to all owners, who then run `bts-certs check`",
                path.display()
            );
        }
        Command::Check { directory, faults } => check(&directory, faults)?,
    }
    Ok(())
}

fn check(directory: &Path, faults: Option<usize>) -> Result<(), JoinError> {
    let checked = join::check(directory, faults)?;
    print_codes(&checked.codes);
    println!("faults   {}", checked.faults);
    match checked.has_restrictions {
        true => println!("rights   restricted: read [policy] in cluster.toml"),
        false => println!("rights   every client may do everything"),
    }
    println!("hash     {}", checked.hash);
    eprintln!(
        "start only if you expect exactly these replicas, clients and rights, and the owner of each confirms this hash"
    );
    Ok(())
}

fn print_codes(codes: &[JoinCode]) {
    for JoinCode { role, name, key } in codes {
        let key = hex(&key.0);
        match role {
            JoinRole::Replica(address) => println!("replica  {key} {name} at {address}"),
            JoinRole::Client => println!("client   {key} {name}"),
            JoinRole::Operator => println!("operator {key} {name}"),
        }
    }
}
