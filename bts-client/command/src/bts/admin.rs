//! `bts admin`: changes of a cluster by its operators.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bts_client::admin::{Reconfiguration, ReplaceError, replace};
use bts_client::{Config, PublicKey, ReplicaId};
use bts_link::{Identity, Role};

use crate::args::{Admin, Replace};
use crate::exit::{Exit, Failure};
use crate::output::Output;

pub(crate) async fn run(
    config: &Config,
    command: &Admin,
    timeout: Duration,
    output: &Output,
) -> Result<Exit, Failure> {
    match command {
        Admin::Replace(args) => replace_member(config, args, timeout, output).await,
    }
}

async fn replace_member(
    config: &Config,
    args: &Replace,
    timeout: Duration,
    output: &Output,
) -> Result<Exit, Failure> {
    let replica = ReplicaId(args.replica);
    let key = args
        .certificate
        .as_deref()
        .map(|path| key_in(path, config, replica));
    let change = Reconfiguration {
        replica,
        key: key.transpose()?,
        address: args.address.clone(),
        lost: args.lost.iter().copied().map(ReplicaId).collect(),
        timeout,
    };
    let work = args.work.clone();
    let work = work.unwrap_or_else(|| PathBuf::from(format!("replace-{}", args.replica)));
    let mut progress = |line: String| output.message(&line);
    let next = replace(config, &change, &work, &mut progress).await?;
    let file = work.join("cluster.toml");
    output.line(&file.display().to_string())?;
    let empty = next.genesis().map(|genesis| genesis.empty.clone());
    let empty: Vec<_> = empty.iter().flatten().map(|id| id.to_string()).collect();
    progress(format!(
        "done: this is configuration {} of the cluster. Start replica {} with this cluster file and an \
         empty data directory; clients and operators need the file too",
        next.configuration().number(),
        empty.join(", "),
    ));
    Ok(Exit::Done)
}

/// Returns the key in the certificate of a new replica. The certificate must contain the name of the old replica, because peers
/// expect this name.
fn key_in(path: &Path, config: &Config, replica: ReplicaId) -> Result<PublicKey, Failure> {
    let wrong = |why: String| Failure::new(Exit::Usage, format!("{}: {why}", path.display()));
    let identity = Identity::load(path).map_err(|error| Failure::new(Exit::Usage, error))?;
    let name = config
        .cluster()
        .member(replica)
        .map(|member| member.name.clone());
    match name {
        Some(name) if identity.role == Role::Replica && identity.name == name => {
            Ok(PublicKey(identity.key))
        }
        Some(name) => Err(wrong(format!(
            "this is the certificate of {identity}, but one for replica {name} is needed: create it with \
             `bts-certs replica` or `bts-certs join`"
        ))),
        None => Err(wrong(ReplaceError::NoSuchReplica(replica).to_string())),
    }
}
