//! `bts cluster invite`, `bts cluster join` and `bts cluster found`: enrollment by copy-pasted
//! invitations and join codes. Private keys never leave their hosts.

use std::path::PathBuf;
use std::time::Duration;

use bts_certs::join::{self, JoinError, JoinMode, Member};
use bts_certs::{JoinRole, Newcomers};
use bts_client::admin::Operator;
use bts_client::{Client, Config, ErrorKind};
use bts_link::cluster::Cluster;
use bts_link::os::xdg;
use bts_link::{Identity, Invitation, InvitationError, Role, hex};

use crate::cluster::admin::statements;
use crate::cluster::authorities;
use crate::exit::{Exit, Failure};
use crate::output::Output;

/// Interval at which a joining client polls whether the operators have added it.
const ASK_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
pub(crate) struct Join {
    /// The line that `bts cluster invite` printed. Accept an invitation only from somebody you
    /// trust
    #[arg(required_unless_present = "new")]
    invitation: Option<Invitation>,
    /// Only generate the key and the join code, without contacting a cluster. Pass the code to
    /// `bts cluster found`, or later to `bts cluster change`
    #[arg(long, conflicts_with_all = ["invitation", "certificate"])]
    new: bool,
    /// The name of this client or replica in the cluster
    #[arg(long)]
    name: String,
    /// Join as a replica with this advertised address
    #[arg(long, value_name = "HOST:PORT")]
    replica: Option<String>,
    #[command(flatten)]
    files: Files,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Found {
    #[command(flatten)]
    founders: Newcomers,
    /// Require that each replica and client has a certificate from an authority in this PEM file
    #[arg(long, value_name = "FILE")]
    authority: Vec<PathBuf>,
    /// Number of replicas that may be faulty [default: the maximum, (n-1)/3]
    #[arg(long, value_name = "F")]
    faults: Option<usize>,
    #[command(flatten)]
    files: Files,
}

#[derive(Debug, clap::Args)]
struct Files {
    /// The certificate that the authority issued for the signing request, followed by any
    /// intermediate certificates (- is stdin)
    #[arg(long, value_name = "FILE")]
    certificate: Option<PathBuf>,
    /// Directory for the private key and the settings [default: ~/.config/bts]
    #[arg(long, default_value_os_t = xdg::settings_dir(), hide_default_value = true)]
    dir: PathBuf,
}

pub(crate) async fn invite(config: &Config, output: &Output) -> Result<Exit, Failure> {
    let operator = Operator::connect(config).await?;
    output.line(&Invitation::to(operator.cluster()).to_string())?;
    Ok(Exit::Done)
}

impl Join {
    /// Stops waiting for the operators after `timeout`.
    pub(crate) async fn run(
        &self,
        timeout: Option<Duration>,
        output: &Output,
    ) -> Result<Exit, Failure> {
        let role = match &self.replica {
            Some(address) => JoinRole::Replica(address.clone()),
            None => JoinRole::Client,
        };
        let certificate = self.files.certificate()?;
        let member = Member::create(&self.files.dir, &self.name, role)?;
        let Some(invitation) = &self.invitation else {
            output.line(&member.code.to_string())?;
            output.message(&format!(
                "each founder now runs `bts cluster found` with all join codes. For a certificate authority, the signing request is {}",
                member.signing_request().display()
            ));
            return Ok(Exit::Done);
        };
        let cluster = invitation.fetch(&member.identity()?).await?;
        enter(
            &member,
            &cluster,
            JoinMode::Joining,
            certificate.as_deref(),
            output,
        )?;
        output.line(&member.code.to_string())?;
        if member.code.role.kind() == Role::Replica {
            let start = start_command(&member);
            output.message(&format!(
                "start the replica with `{start}`. Then the operators add this join code with `bts cluster change --add-replica CODE`"
            ));
            return Ok(Exit::Done);
        }
        if cluster.name_of(&member.code.key).is_none() {
            output.message("waiting until the operators have added this join code with `bts cluster change --add CODE`");
        }
        let added = tokio::time::timeout(timeout.unwrap_or(Duration::MAX), until_added(&member));
        let late =
            "not added yet. The settings work as soon as the operators have added the join code";
        added
            .await
            .map_err(|_| Failure::new(Exit::Timeout, late))??;
        output.message(&format!("{} has joined{}", self.name, use_advice(&member)));
        Ok(Exit::Done)
    }
}

impl Found {
    pub(crate) fn run(&self, output: &Output) -> Result<Exit, Failure> {
        let authorities = authorities::read(&self.authority)?;
        let cluster = join::found(&self.founders, authorities, self.faults)?;
        let members = self.own_members()?;
        let certificate = self.files.certificate()?;
        let subject = certificate
            .as_deref()
            .and_then(|pem| Identity::from_pem(pem).ok());
        let is_subject = |member: &&Member| {
            subject
                .as_ref()
                .is_some_and(|own| own.key == member.code.key.0)
        };
        // If the certificate belongs to no member, entering with the first member reports the
        // error.
        let certified = members.iter().find(is_subject).unwrap_or(&members[0]);
        enter(
            certified,
            &cluster,
            JoinMode::Founding,
            certificate.as_deref(),
            output,
        )?;
        for member in &members {
            enter(member, &cluster, JoinMode::Founding, None, output)?;
        }
        output.lines(statements(&cluster.unchanged()))?;
        output.line(&format!("cluster {}", hex(&cluster.id().0)))?;
        output.message("continue only if you expect exactly these members in these roles, and all founders see the same hash after `cluster`");
        if cluster.unchanged().faults == 0 {
            output.message(
                "warning: this cluster tolerates no faulty replica: tolerating one needs four, and no `--faults 0`",
            );
        }
        for member in &members {
            output.message(&match member.code.role.kind() {
                Role::Replica => format!("start the replica with `{}`", start_command(member)),
                Role::Client => format!(
                    "{} can connect once the replicas run{}",
                    member.code.name,
                    use_advice(member)
                ),
            });
        }
        Ok(Exit::Done)
    }

    /// Returns the members in the directory. Fails if there is none, or if a member's join code was
    /// not given.
    fn own_members(&self) -> Result<Vec<Member>, Failure> {
        let dir = &self.files.dir;
        let mut members: Vec<_> = Member::open(dir, Role::Replica)?.into_iter().collect();
        members.extend(Member::open(dir, Role::Client)?);
        let missing = members
            .iter()
            .find(|member| !self.founders.contains(&member.code));
        let why = match missing {
            Some(member) => format!("the join code of this host is missing: {}", member.code),
            None if members.is_empty() => {
                format!(
                    "{} has no join code: run `bts cluster join --new` first",
                    dir.display()
                )
            }
            None => return Ok(members),
        };
        Err(Failure::new(Exit::Usage, why))
    }
}

impl Files {
    fn certificate(&self) -> Result<Option<String>, Failure> {
        self.certificate
            .as_deref()
            .map(crate::input::read_text)
            .transpose()
    }
}

fn enter(
    member: &Member,
    cluster: &Cluster,
    entrance: JoinMode,
    certificate: Option<&str>,
    output: &Output,
) -> Result<(), Failure> {
    for copy in member.enter(cluster, entrance, certificate)? {
        output.message(&format!(
            "updated a file on this host; its previous version is kept as {}",
            copy.display()
        ));
    }
    Ok(())
}

async fn until_added(member: &Member) -> Result<(), Failure> {
    loop {
        match Client::connect(Config::load(member.settings())?).await {
            Ok(client) => break client.close().await,
            Err(error) if matches!(error.kind(), ErrorKind::Refused | ErrorKind::NoQuorum) => {}
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
    Ok(())
}

fn start_command(member: &Member) -> String {
    if member.settings().parent() == Some(&xdg::settings_dir()) {
        "bts replica".into()
    } else {
        format!("bts replica --config {}", member.settings().display())
    }
}

/// Returns a hint on how to select a client's settings, unless they are at the default path.
fn use_advice(member: &Member) -> String {
    if member.settings() == Config::default_path() {
        String::new()
    } else {
        format!(": use BTS_CONFIG={}", member.settings().display())
    }
}

impl From<JoinError> for Failure {
    fn from(error: JoinError) -> Self {
        match error {
            JoinError::NeedsCertificate { .. } => Self::new(Exit::Refused, error),
            _ => Self::new(Exit::Usage, error),
        }
    }
}

impl From<InvitationError> for Failure {
    fn from(error: InvitationError) -> Self {
        match error {
            InvitationError::Unconfirmed(_) => Self::new(Exit::NoQuorum, error),
            _ => Self::new(Exit::Failed, error),
        }
    }
}
