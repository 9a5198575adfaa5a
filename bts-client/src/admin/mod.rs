//! Reconfiguration of a cluster by its operators: changes of the replicas, `f`, the clients or
//! their rights.
//!
//! Each operator approves the same change. When enough operators have approved, the replicas
//! complete the change automatically.
//!
//! ```no_run
//! use bts_client::Config;
//! use bts_client::admin::{ApprovalOutcome, Operator};
//!
//! # async fn exclude(stolen: bts_client::PublicKey) -> Result<(), Box<dyn std::error::Error>> {
//! let mut operator = Operator::connect(&Config::load("operator.toml")?).await?;
//! let change = operator.change().exclude(stolen);
//! match operator.approve(change).await? {
//!     ApprovalOutcome::Pending { given, needed } => println!("{given} of {needed} approvals"),
//!     _ => println!("the client key is excluded"),
//! }
//! # Ok(()) }
//! ```

mod files;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bts_core::crypto::sign::Signer;
use bts_core::hash::Digest;
use bts_core::ids::PublicKey;
use bts_core::quorum::{ClusterSize, reached_by};
use bts_core::reconfiguration::CopyProgress;
use bts_core::reconfiguration::{
    Abstention, ChangeReply, ChangeRequest, ConfigurationChange, InvalidChange, Obstacle,
    Selection, SignedChange,
};
use bts_core::verified::Verifier;
use bts_link::cluster::{Cluster, ReplicaInfo};
use bts_link::escape::printable;
use bts_link::toml_file::{FileError, TomlFile};
use bts_link::{LinkError, LocalIdentity, Poller, Role};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use crate::config::transitions::{Follower, VerifiedTransition};
use crate::config::{Config, OPERATION_TIMEOUT, Timeout};
use crate::error::ErrorKind;

/// Pause between two requests to a replica.
const POLL_PAUSE: Duration = Duration::from_millis(50);
/// How long the operator waits for further replies once it has enough. The remaining replicas may
/// have newer information.
const STRAGGLER_WAIT: Duration = Duration::from_millis(300);

/// An administrative client of a cluster. Its methods need a tokio runtime.
#[derive(Debug)]
pub struct Operator {
    cluster: Cluster,
    follower: Follower,
    identity: LocalIdentity,
    connect_timeout: Duration,
    change_timeout: Duration,
    /// Whether the program has set `change_timeout` explicitly. Otherwise a pause does not count.
    has_own_timeout: bool,
    /// The replicas that report too little disk space for a change.
    low_on_disk: Vec<String>,
    /// The progress of copying files after the last change, if the change requires copies.
    copies: Option<CopyProgress>,
    /// The claims of the replicas that have dissented (reported data loss at their peers), by
    /// replica name (R-9.19).
    dissents: BTreeMap<String, String>,
    overruled: BTreeSet<String>,
    /// The replicas that have answered, and so could have dissented.
    heard: BTreeSet<String>,
}

/// A configuration change. Begin a change with [`Operator::change`] or [`Operator::change_to`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "a change has no effect until operators approve it"]
pub struct Change(ConfigurationChange);

impl Change {
    /// Removes a client or an operator, but keeps its data.
    pub fn exclude(mut self, client: PublicKey) -> Self {
        self.0.policy.remove(&client);
        self
    }

    /// Deletes the tuples and keys that a client wrote last, even permanent data, and the tasks that
    /// it has pushed.
    pub fn drop_data_of(mut self, client: PublicKey) -> Self {
        self.0.drops.push(Selection::Author(client));
        self
    }
}

#[doc(hidden)]
impl From<ConfigurationChange> for Change {
    fn from(change: ConfigurationChange) -> Self {
        Self(change)
    }
}

/// A change that has approvals, but has not been applied yet.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Pending {
    pub change: ConfigurationChange,
    pub approved_by: BTreeSet<PublicKey>,
}

/// The result of an approval.
#[allow(missing_docs)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ApprovalOutcome {
    /// Further operators must approve the same change.
    Pending { given: usize, needed: usize },
    /// The cluster runs in the new configuration. Clients may still wait while the replicas replay
    /// their logs. After a repair or a change of the replicas, [wait for the
    /// files](Operator::wait_for_files).
    Done,
}

/// Why an operator's request failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The change is invalid, or would produce an invalid cluster file.
    #[error("{0}")]
    Invalid(String),
    /// The caller is not an operator.
    #[error("{}", InvalidChange::NotAnOperator(*.0))]
    NotAnOperator(PublicKey),
    /// No socket could be opened.
    #[error("{0}")]
    Link(String),
    /// Too few of the current replicas answered. Nothing was approved.
    #[error("too few replicas answered: {0}")]
    NoQuorum(Unanswered),
    /// Replicas of the new configuration did not answer. Nothing was approved.
    #[error(
        "start the replicas of the new configuration first, with certificates that it accepts: {0}"
    )]
    NotStarted(Unanswered),
    /// Replicas that were to be repaired did not answer. Nothing was approved.
    #[error(
        "start each replica before you repair it (if it does not start, first run \
         `bts replica prepare repair`): {0}"
    )]
    NotRunning(Unanswered),
    /// The call began outside a tokio runtime, or that runtime has shut down. An approval may have
    /// been delivered.
    #[error(
        "an operator's call needs the tokio runtime in which it starts: keep this runtime running until the end"
    )]
    NoRuntime,
    /// These replicas claim that the cluster has lost data which they still have. Nothing was
    /// approved or saved.
    #[error("{0}. If this claim is false, continue with --overrule and the replica's name")]
    Dissent(Unanswered),
    /// Other programs have filled the disks of the replicas. Nothing was approved.
    #[error("not enough disk space for a change on these replicas: {0}")]
    LackOfResources(String),
    /// The approval may have been delivered, and the replicas may still complete the change.
    #[error(
        "the change is not confirmed, but your approval may have arrived: check with `bts cluster show`; {0}"
    )]
    Incomplete(Unanswered),
    /// The change was applied, but these replicas may be missing files. A removed replica may have
    /// the only copy.
    #[error(
        "the change was applied, but not all files are copied: keep all replicas running, \
         including removed ones, and erase no disk until `bts cluster status --ready` succeeds; {0}"
    )]
    FilesNotCopied(Unanswered),
    /// The replicas did not agree on the snapshot point of a backup in time.
    #[error("the replicas did not agree on a backup in time, so raise the timeout: {0}")]
    NoBackup(Unanswered),
    /// The replicas decided on a change by other operators.
    #[error(
        "another change was applied first: check `bts cluster show`, and repeat yours if it is \
         still needed"
    )]
    Superseded,
}

impl AdminError {
    /// Returns the category of the error.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Invalid(_) => ErrorKind::Invalid,
            Self::NoRuntime => ErrorKind::Other,
            Self::NotAnOperator(_) | Self::Superseded | Self::Dissent(_) => ErrorKind::Refused,
            Self::NoQuorum(_) | Self::NotStarted(_) | Self::NotRunning(_) => ErrorKind::NoQuorum,
            Self::Incomplete(_) | Self::FilesNotCopied(_) | Self::NoBackup(_) => ErrorKind::Timeout,
            Self::Link(_) | Self::LackOfResources(_) => ErrorKind::Other,
        }
    }
}

#[doc(hidden)]
impl From<InvalidChange> for AdminError {
    fn from(error: InvalidChange) -> Self {
        match error {
            InvalidChange::NotAnOperator(key) => Self::NotAnOperator(key),
            other => Self::Invalid(other.to_string()),
        }
    }
}

#[doc(hidden)]
impl From<FileError> for AdminError {
    fn from(error: FileError) -> Self {
        Self::Invalid(format!("the new configuration is invalid: {error}"))
    }
}

#[doc(hidden)]
impl From<LinkError> for AdminError {
    fn from(error: LinkError) -> Self {
        Self::Link(error.to_string())
    }
}

/// The replicas that did not give the expected reply, by name, with the reasons.
#[derive(Clone, Debug, Default)]
pub struct Unanswered(pub BTreeMap<String, String>);

/// The latest reply of each replica, by name, or the reason why there is no reply.
type Replies = BTreeMap<String, Result<ChangeReply, String>>;

type Expected = fn(&ChangeReply) -> bool;

/// The result of polling.
enum Polled {
    Enough(Replies),
    /// The change with this hash has ended the configuration. The operator has switched to the next
    /// configuration.
    Ended(Digest),
    TimedOut(Unanswered),
}

impl Operator {
    /// Asks the replicas for the current configuration, which may be newer than the cluster file.
    /// Any client may do this.
    ///
    /// # Errors
    ///
    /// [`AdminError::NoQuorum`] if too few replicas answer within the connect timeout, and
    /// [`AdminError::Link`] if no socket can be opened.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn connect(config: &Config) -> Result<Self, AdminError> {
        in_runtime(async {
            let mut operator = Self {
                cluster: config.cluster.clone(),
                follower: Follower::new(config.transitions.clone()),
                identity: config.identity.clone(),
                connect_timeout: config.connect_timeout,
                change_timeout: config.timeout.duration().unwrap_or(OPERATION_TIMEOUT),
                has_own_timeout: !matches!(
                    config.timeout,
                    Timeout::ExceptWaiting(OPERATION_TIMEOUT) | Timeout::Never
                ),
                low_on_disk: Vec::new(),
                copies: None,
                dissents: BTreeMap::new(),
                overruled: BTreeSet::new(),
                heard: BTreeSet::new(),
            };
            let is_known = |reply: &ChangeReply| {
                matches!(reply, ChangeReply::Serving { .. } | ChangeReply::Stopped(_))
            };
            let mut replies = operator.catch_up(config.connect_timeout, is_known).await?;
            replies.retain(|_, reply| {
                matches!(
                    reply,
                    Ok(ChangeReply::Serving {
                        has_capacity: false,
                        ..
                    })
                )
            });
            operator.low_on_disk = replies.into_keys().collect();
            Ok(operator)
        })
        .await
    }

    /// Returns the latest configuration that this operator knows.
    #[doc(hidden)]
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Returns the text of the latest cluster file that this operator knows.
    pub fn cluster_file(&self) -> String {
        self.cluster.to_toml()
    }

    /// Begins a change that keeps all replicas, clients and rights.
    pub fn change(&self) -> Change {
        Change(self.cluster.unchanged())
    }

    /// Begins a change to the replicas, clients and rights of an edited [cluster
    /// file](Self::cluster_file).
    ///
    /// # Errors
    ///
    /// [`AdminError::Invalid`] if the text is invalid, or if the cluster has changed since the text
    /// was read.
    pub fn change_to(&self, cluster_file: &str) -> Result<Change, AdminError> {
        let edited = Cluster::parse(&TomlFile::given("cluster.toml", cluster_file))?;
        let change = self.cluster.change_to(&edited);
        change
            .map(Change)
            .ok_or(InvalidChange::OtherConfiguration.into())
    }

    /// Lets the replicas measure their links, and returns the estimated time that clients would
    /// wait during a change. Returns `None` if too few replicas answer, or if this client is not an
    /// operator.
    ///
    /// # Errors
    ///
    /// [`AdminError::Link`] if no socket can be opened.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    #[doc(hidden)]
    pub async fn expected_pause(
        &self,
        change: &ConfigurationChange,
    ) -> Result<Option<Duration>, AdminError> {
        in_runtime(async {
            let mut asking = JoinSet::new();
            for (_, replica) in self.cluster.replicas() {
                let mut poller = Poller::new(&self.identity, &self.cluster, replica.clone())?;
                let key = replica.key;
                asking.spawn(async move { (key, poller.request(&ChangeRequest::Estimate).await) });
            }
            let mut estimates = BTreeMap::new();
            for (key, reply) in asking.join_all().await {
                if let Ok(ChangeReply::Estimate { pause_ms, copy_ms }) = reply {
                    estimates.insert(key, (pause_ms, copy_ms));
                }
            }
            // The cluster serves again once `n-f` replicas have the data.
            let next = change.replicas.iter();
            let staying = next.filter(|replica| estimates.contains_key(&replica.key));
            let waits_for_copy = staying.count() + change.faults < change.replicas.len();
            let totals = estimates.values().map(|(pause_ms, copy_ms)| {
                pause_ms.saturating_add(if waits_for_copy { *copy_ms } else { 0 })
            });
            let weak_quorum = self.cluster.configuration().size().weak_quorum();
            Ok(reached_by(weak_quorum, totals).map(Duration::from_millis))
        })
        .await
    }

    /// Returns the *dissents*, by replica name: claims that more than `f` other replicas have lost
    /// records. If a claim is true, the cluster gives wrong answers, and the dissenting replica may
    /// have the last copy of the data.
    pub fn dissents(&self) -> &BTreeMap<String, String> {
        &self.dissents
    }

    /// Returns the names of the replicas that have not answered yet, and so may still dissent.
    pub fn unheard(&self) -> impl Iterator<Item = &str> {
        let names = self
            .cluster
            .replicas()
            .map(|(_, replica)| replica.name.as_str());
        names.filter(|name| !self.heard.contains(*name))
    }

    /// Lets changes and backups proceed although this replica [dissents](Self::dissents). The
    /// replica keeps its data.
    ///
    /// # Errors
    ///
    /// [`AdminError::Invalid`] for an unknown name.
    pub fn overrule(&mut self, name: &str) -> Result<(), AdminError> {
        self.replicas_named(&[name])?;
        self.overruled.insert(name.into());
        Ok(())
    }

    /// Fails if a replica has dissented, and the operator has not overruled it.
    #[doc(hidden)]
    pub fn check_dissents(&self) -> Result<(), AdminError> {
        let mut open = self.dissents.clone();
        open.retain(|name, _| !self.overruled.contains(name));
        if open.is_empty() {
            Ok(())
        } else {
            Err(AdminError::Dissent(Unanswered(open)))
        }
    }

    /// Approves a change. If this is the last required approval, waits until the cluster runs in
    /// the new configuration.
    ///
    /// An approval cannot be withdrawn, and stays valid until the configuration changes. A replica
    /// that restarts loses the approval.
    ///
    /// # Errors
    ///
    /// After [`AdminError::Incomplete`], the approval may have been delivered, and the change may
    /// still happen. After [`AdminError::Superseded`], another change was applied first: review the
    /// new configuration before you repeat your change. [`AdminError::Invalid`],
    /// [`AdminError::NotAnOperator`], [`AdminError::NotStarted`], [`AdminError::Dissent`] and
    /// [`AdminError::LackOfResources`] come from checks before the approval is sent.
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn approve(
        &mut self,
        change: impl Into<Change>,
    ) -> Result<ApprovalOutcome, AdminError> {
        in_runtime(async {
            let Change(change) = change.into();
            self.approve_for(change, &[]).await
        })
        .await
    }

    /// Approves a change that gives the named replicas a new copy of the data, because their disks
    /// are empty, stale or corrupt. These replicas must be running. Otherwise works like
    /// [`approve`](Self::approve). Do not touch another replica before
    /// [`wait_for_files`](Self::wait_for_files) has returned.
    ///
    /// # Errors
    ///
    /// Fails like [`approve`](Self::approve). Also fails, without approving anything, with
    /// [`AdminError::Invalid`] for an unknown name, and with [`AdminError::NotRunning`] if a named
    /// replica does not answer within the connect timeout.
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn repair(&mut self, names: &[&str]) -> Result<ApprovalOutcome, AdminError> {
        in_runtime(async {
            self.check_is_operator()?;
            let repaired = self.replicas_named(names)?;
            let cluster = self.cluster.clone();
            let polled = self.poll(
                &cluster,
                &repaired,
                None,
                self.connect_timeout,
                repaired.len(),
                |_| true,
            );
            let replies = match polled.await? {
                Polled::Enough(replies) => replies,
                Polled::Ended(_) => return Err(AdminError::Superseded),
                Polled::TimedOut(unanswered) => return Err(AdminError::NotRunning(unanswered)),
            };
            self.check_dissents()?;
            let mut change = self.cluster.unchanged();
            for (name, reply) in replies {
                match reply {
                    Ok(ChangeReply::Abstains(Abstention::AwaitsRepair(disk))) => {
                        change.repairs.push(disk)
                    }
                    Ok(ChangeReply::Abstains(Abstention::Dissents(_))) => {
                        return Err(AdminError::Invalid(format!(
                            "{name} keeps its data: its owner must first move the data aside, \
                             and run `bts replica prepare repair`"
                        )));
                    }
                    _ => {}
                }
            }
            let keys: Vec<_> = repaired.iter().map(|replica| replica.key).collect();
            self.approve_for(change, &keys).await
        })
        .await
    }

    /// Returns the replicas with these names, each once. Fails if a name is unknown.
    #[doc(hidden)]
    pub fn replicas_named(&self, names: &[&str]) -> Result<Vec<ReplicaInfo>, AdminError> {
        let mut replicas = self.replicas();
        let known: Vec<_> = replicas
            .iter()
            .map(|replica| replica.name.as_str())
            .collect();
        if let Some(unknown) = names.iter().find(|name| !known.contains(name)) {
            let known = known.join(", ");
            let why = format!("no replica has the name {unknown}: the replicas are {known}");
            return Err(AdminError::Invalid(why));
        }
        replicas.retain(|replica| names.contains(&replica.name.as_str()));
        Ok(replicas)
    }

    async fn approve_for(
        &mut self,
        change: ConfigurationChange,
        repaired: &[PublicKey],
    ) -> Result<ApprovalOutcome, AdminError> {
        let (ending, hash) = (self.cluster.configuration().clone(), change.hash());
        let signer = Signer::new(
            self.identity.signing_key().clone(),
            *ending.signing_context(),
        );
        let approved = change.approve(&signer);
        approved.operators(&Verifier::new(ending.clone()))?;
        let lacks_disk_space = self.low_on_disk.len() >= ending.size().weak_quorum();
        if lacks_disk_space && !approved.change.is_light(&ending) {
            return Err(AdminError::LackOfResources(self.low_on_disk.join(", ")));
        }
        self.copies = None;
        let polled = match self.probe_next_replicas(&approved.change).await? {
            Some(ended) => Polled::Ended(ended),
            None => {
                self.check_dissents()?;
                self.poll_all(Some(&approved), self.change_timeout, is_serving)
                    .await?
            }
        };
        match polled {
            Polled::Enough(replies) => Ok(ApprovalOutcome::Pending {
                given: approvals_in(&replies, ending.size()),
                needed: ending.policy().approvals_needed(),
            }),
            Polled::Ended(decided) if decided == hash => {
                let next = Arc::clone(self.cluster.configuration());
                self.copies = CopyProgress::after(&ending, next, repaired);
                self.wait_until_serving().await
            }
            Polled::Ended(_) => Err(AdminError::Superseded),
            Polled::TimedOut(unanswered) => Err(AdminError::Incomplete(unanswered)),
        }
    }

    /// Returns the changes that operators approved last, as far as the replicas still have the
    /// approvals. All approvals are verified.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    #[doc(hidden)]
    pub async fn pending(&mut self) -> Result<Vec<Pending>, AdminError> {
        in_runtime(async {
            let operators = self.cluster.configuration().policy().operators.clone();
            let me = PublicKey(self.identity.identity().key);
            if !operators.contains(&me) {
                return Err(AdminError::NotAnOperator(me));
            }
            let mut approvals = Vec::new();
            for operator in operators {
                approvals.extend(self.approvals_of(operator).await?);
            }
            let verifier = Verifier::new(self.cluster.configuration().clone());
            let mut all = BTreeMap::new();
            for signed in approvals {
                let approved_by = signed.operators(&verifier).unwrap_or_default();
                for operator in approved_by {
                    let new = || Pending {
                        change: signed.change.clone(),
                        approved_by: BTreeSet::new(),
                    };
                    let pending = all.entry(signed.change.hash()).or_insert_with(new);
                    pending.approved_by.insert(operator);
                }
            }
            Ok(all.into_values().collect())
        })
        .await
    }

    /// Returns the last approval of an operator, as reported by `n-f` replicas.
    async fn approvals_of(&mut self, operator: PublicKey) -> Result<Vec<SignedChange>, AdminError> {
        loop {
            let cluster = self.cluster.clone();
            let request = ChangeRequest::Approval(cluster.configuration().id(), operator);
            let is_approval: Expected = |reply| matches!(reply, ChangeReply::Approval(_));
            let replicas = self.replicas();
            let needed = cluster.configuration().size().all_but_f();
            let polled = self.poll_generation(
                &cluster,
                &replicas,
                request,
                self.connect_timeout,
                needed,
                is_approval,
            );
            let replies = match polled.await? {
                Some(Polled::Enough(replies)) => replies,
                Some(Polled::TimedOut(unanswered)) => return Err(AdminError::NoQuorum(unanswered)),
                Some(Polled::Ended(_)) | None => continue,
            };
            let approval = |reply| match reply {
                Ok(ChangeReply::Approval(Some(signed))) => Some(*signed),
                _ => None,
            };
            return Ok(replies.into_values().filter_map(approval).collect());
        }
    }

    /// Waits until `n-f` replicas serve a generation. No later generation can have begun, so this
    /// generation ends after all earlier operations.
    pub(crate) async fn prepare_backup(&mut self) -> Result<(), AdminError> {
        self.check_is_operator()?;
        self.catch_up(self.change_timeout, is_serving).await?;
        self.check_dissents()
    }

    /// Asks for a backup, and waits until the generation ends (R-9.12). Returns false if a change
    /// or a checkpoint ended the generation first.
    pub(crate) async fn begin_backup(&mut self) -> Result<bool, AdminError> {
        let before = self.cluster.configuration().clone();
        let cluster = self.cluster.clone();
        let replicas = self.replicas();
        let request = ChangeRequest::Backup(before.id());
        let never: Expected = |_| false;
        let polled =
            self.poll_generation(&cluster, &replicas, request, self.change_timeout, 1, never);
        if let Some(Polled::TimedOut(unanswered)) = polled.await? {
            return Err(AdminError::NoBackup(unanswered));
        }
        self.check_dissents()?;
        let after = self.cluster.configuration();
        Ok(after.terms() == before.terms() && after.genesis() == before.genesis())
    }

    /// Returns a poller for each replica.
    pub(crate) fn pollers(&self) -> Result<Vec<Poller>, AdminError> {
        let poller = |replica| Poller::new(&self.identity, &self.cluster, replica);
        Ok(self
            .replicas()
            .into_iter()
            .map(poller)
            .collect::<Result<_, _>>()?)
    }

    fn check_is_operator(&self) -> Result<(), AdminError> {
        let me = PublicKey(self.identity.identity().key);
        let policy = self.cluster.configuration().policy();
        if policy.operators.contains(&me) {
            Ok(())
        } else {
            Err(InvalidChange::NotAnOperator(me).into())
        }
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.change_timeout
    }

    fn replicas(&self) -> Vec<ReplicaInfo> {
        self.cluster
            .replicas()
            .map(|(_, replica)| replica.clone())
            .collect()
    }

    /// Checks that all new or moved replicas answer, and at least `n-f` replicas of the new
    /// configuration. Returns the hash of the decided change if the configuration has ended
    /// meanwhile.
    async fn probe_next_replicas(
        &mut self,
        change: &ConfigurationChange,
    ) -> Result<Option<Digest>, AdminError> {
        let next = Cluster::new(
            change.cluster,
            change.faults,
            &change.replicas,
            &change.policy,
        )?;
        let is_new =
            |replica: &&ReplicaInfo| self.cluster.replicas().all(|(_, old)| old != *replica);
        let new: Vec<_> = change.replicas.iter().filter(is_new).cloned().collect();
        let mut all = next.configuration().size().all_but_f();
        // New certificate authorities must not lock out this operator, or any replica.
        if change.policy.authorities != self.cluster.configuration().policy().authorities {
            let verified = self.identity.verify(&next, Role::Client);
            verified.map_err(|error| AdminError::Invalid(error.to_string()))?;
            all = change.replicas.len();
        }
        for (replicas, needed) in [(&new, new.len()), (&change.replicas, all)] {
            let answers = |reply: &ChangeReply| {
                !matches!(reply, ChangeReply::Refused(_) | ChangeReply::Abstains(_))
            };
            match self
                .poll(
                    &next,
                    replicas.as_slice(),
                    None,
                    self.connect_timeout,
                    needed,
                    answers,
                )
                .await?
            {
                Polled::Enough(_) => {}
                Polled::Ended(decided) => return Ok(Some(decided)),
                Polled::TimedOut(unanswered) => return Err(AdminError::NotStarted(unanswered)),
            }
        }
        Ok(None)
    }

    async fn wait_until_serving(&mut self) -> Result<ApprovalOutcome, AdminError> {
        match self.poll_all(None, self.change_timeout, is_serving).await? {
            Polled::Enough(_) | Polled::Ended(_) => Ok(ApprovalOutcome::Done),
            Polled::TimedOut(unanswered) => Err(AdminError::Incomplete(unanswered)),
        }
    }

    /// Follows changes until `n-f` replicas of one configuration give the expected reply.
    async fn catch_up(
        &mut self,
        timeout: Duration,
        is_expected: Expected,
    ) -> Result<Replies, AdminError> {
        loop {
            match self.poll_all(None, timeout, is_expected).await? {
                Polled::Enough(replies) => return Ok(replies),
                Polled::Ended(_) => {}
                Polled::TimedOut(unanswered) => return Err(AdminError::NoQuorum(unanswered)),
            }
        }
    }

    /// Polls the current replicas, of which `n-f` must give the expected reply.
    async fn poll_all(
        &mut self,
        approved: Option<&SignedChange>,
        timeout: Duration,
        is_expected: Expected,
    ) -> Result<Polled, AdminError> {
        let cluster = self.cluster.clone();
        let replicas = self.replicas();
        let needed = self.cluster.configuration().size().all_but_f();
        self.poll(&cluster, &replicas, approved, timeout, needed, is_expected)
            .await
    }

    /// Sends an approval, or else asks for the status, until `needed` replicas give the expected
    /// reply, or a replica proves that a change has ended the configuration. Follows checkpoints
    /// and backups.
    async fn poll(
        &mut self,
        cluster: &Cluster,
        replicas: &[ReplicaInfo],
        approved: Option<&SignedChange>,
        timeout: Duration,
        needed: usize,
        is_expected: Expected,
    ) -> Result<Polled, AdminError> {
        loop {
            let current = self.cluster.configuration().id();
            let request = approved.map_or(ChangeRequest::Status(current), |approved| {
                ChangeRequest::Approve(current, Box::new(approved.clone()))
            });
            let polled =
                self.poll_generation(cluster, replicas, request, timeout, needed, is_expected);
            if let Some(polled) = polled.await? {
                return Ok(polled);
            }
        }
    }

    /// Repeats a request in the current generation. Returns `None` if a checkpoint or a backup has
    /// ended the generation.
    async fn poll_generation(
        &mut self,
        cluster: &Cluster,
        replicas: &[ReplicaInfo],
        request: ChangeRequest,
        timeout: Duration,
        needed: usize,
        is_expected: Expected,
    ) -> Result<Option<Polled>, AdminError> {
        let (sender, mut received) = mpsc::channel(1);
        let (mut tasks, mut replies) = (JoinSet::new(), Replies::new());
        for replica in replicas {
            let poller = Poller::new(&self.identity, cluster, replica.clone())?;
            tasks.spawn(poll_replica(
                poller,
                replica.name.clone(),
                request.clone(),
                sender.clone(),
            ));
            replies.insert(replica.name.clone(), Err("no answer".into()));
        }
        let outlasts_pauses =
            !self.has_own_timeout && matches!(request, ChangeRequest::Approve(..));
        let mut deadline = Instant::now() + timeout;
        let mut enough_since = None;
        loop {
            let count = replies
                .values()
                .flatten()
                .filter(|reply| is_expected(reply))
                .count();
            enough_since = (count >= needed).then(|| enough_since.unwrap_or_else(Instant::now));
            let until = enough_since.map_or(deadline, |since| since + STRAGGLER_WAIT);
            let is_over = count == replicas.len() || until <= Instant::now();
            match timeout_at(until, async {
                if is_over { None } else { received.recv().await }
            })
            .await
            {
                Ok(Some((name, reply))) => {
                    if let Ok(ChangeReply::Ended(transition)) = &reply
                        && let Ok(next) = self.cluster.after(transition)
                        && let shown = (VerifiedTransition {
                            transition: (**transition).clone(),
                            next,
                        })
                        && let Some(VerifiedTransition { transition, next }) =
                            self.follower.on_transition(&name, shown)
                    {
                        self.dissents.retain(|name, _| {
                            next.replicas().any(|(_, replica)| replica.name == *name)
                        });
                        self.cluster = next;
                        return Ok(transition
                            .change()
                            .map(|change| Polled::Ended(change.hash())));
                    }
                    self.note_dissent(&name, &reply);
                    replies.insert(name, reply);
                }
                _ if count >= needed => return Ok(Some(Polled::Enough(replies))),
                _ => {
                    let unanswered = Unanswered::of(replies.clone(), is_expected, cluster);
                    if !outlasts_pauses || !is_under_way(&replies, cluster.configuration().size()) {
                        return Ok(Some(Polled::TimedOut(unanswered)));
                    }
                    tracing::warn!("still waiting for the change; {unanswered}");
                    deadline = Instant::now() + timeout;
                }
            }
        }
    }

    fn note_dissent(&mut self, name: &str, reply: &Result<ChangeReply, String>) {
        match reply {
            Ok(ChangeReply::Abstains(dissent @ Abstention::Dissents(_))) => {
                let claim = self.cluster.describe_abstention(name, dissent);
                self.dissents.insert(name.into(), claim);
            }
            Ok(_) => _ = self.dissents.remove(name),
            Err(_) => return,
        }
        self.heard.insert(name.into());
    }
}

fn is_serving(reply: &ChangeReply) -> bool {
    matches!(reply, ChangeReply::Serving { .. })
}

/// Returns whether a correct replica is paused or catching up for a change. Other replicas may be
/// too busy to answer.
fn is_under_way(replies: &Replies, size: ClusterSize) -> bool {
    use ChangeReply::{Approved, Stopped};
    let is_busy =
        |reply: &&ChangeReply| matches!(reply, Stopped(_) | Approved(Some(Obstacle::CatchingUp)));
    replies.values().flatten().filter(is_busy).count() >= size.weak_quorum()
}

async fn poll_replica(
    mut poller: Poller,
    name: String,
    request: ChangeRequest,
    replies: mpsc::Sender<(String, Result<ChangeReply, String>)>,
) {
    loop {
        let reply = poller.request(&request).await;
        let reply = reply.map_err(|error| printable(error.to_string()));
        let _ = replies.send((name.clone(), reply)).await;
        sleep(POLL_PAUSE).await;
    }
}

/// Returns the highest number of approvals that the replies of `f+1` replicas reach or exceed.
fn approvals_in(replies: &Replies, size: ClusterSize) -> usize {
    let approvals = replies.values().filter_map(|reply| match reply {
        Ok(ChangeReply::Serving { approvals, .. }) => Some(usize::from(*approvals)),
        _ => None,
    });
    reached_by(size.weak_quorum(), approvals).unwrap_or(0)
}

/// Runs a call of an operator, which has no thread of its own.
pub(crate) async fn in_runtime<T, E: From<AdminError>>(
    call: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    crate::runtime::host::while_runtime_lasts(call)
        .await
        .ok_or(AdminError::NoRuntime)?
}

impl Unanswered {
    fn of(mut replies: Replies, is_expected: Expected, cluster: &Cluster) -> Self {
        replies.retain(|_, reply| !reply.as_ref().is_ok_and(is_expected));
        let reason = |name: &str, reply| match reply {
            Ok(ChangeReply::Abstains(abstention)) => cluster.describe_abstention(name, &abstention),
            Ok(ChangeReply::Stopped(_)) => "stopped for a change, and waiting for its peers".into(),
            Ok(ChangeReply::Ended(_)) => "ahead of its peers".into(),
            Ok(ChangeReply::Waiting) => "has not started this configuration".into(),
            Ok(ChangeReply::Refused(why)) => printable(&why),
            Ok(ChangeReply::Serving {
                has_capacity: false,
                ..
            }) => "not enough disk space".into(),
            Ok(ChangeReply::Approved(Some(obstacle))) => {
                format!("will retry the change later, because {obstacle}")
            }
            Ok(ChangeReply::Serving { .. } | ChangeReply::Approved(None)) => {
                "has not stopped for a change".into()
            }
            Ok(_) => "unexpected reply".into(),
            Err(why) => why,
        };
        Self(
            replies
                .into_iter()
                .map(|(name, reply)| (name.clone(), reason(&name, reply)))
                .collect(),
        )
    }
}

impl fmt::Display for Unanswered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reasons = self.0.iter().map(|(name, why)| format!("{name}: {why}"));
        f.write_str(&reasons.collect::<Vec<_>>().join("; "))
    }
}
