//! `bts cluster show`, `pending`, `change` and `repair`: reconfiguration and replica repair, which
//! operators approve.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bts_certs::KEY_DIGITS_MIN;
use bts_certs::Newcomers;
use bts_client::admin::{ApprovalOutcome, Operator, Unanswered};
use bts_client::backup::{self, LostFile};
use bts_client::{Client, Config, PublicKey};
use bts_core::configuration::{Allow, Policy, SpacePolicy};
use bts_core::file::LOST_FILES_ADVICE;
use bts_core::quorum::ClusterSize;
use bts_core::reconfiguration::{ConfigurationChange, Selection};
use bts_link::cluster::{Cluster, ReplicaInfo};
use bts_link::describe_authority;
use clap::Subcommand;
use indicatif::HumanBytes;

use crate::cluster::authorities;
use crate::cluster::drops::{self, Dropped, Target};
use crate::cluster::overrule::Overrule;
use crate::exit::{Exit, Failure};
use crate::output::Output;

/// Interval between progress messages while the replicas copy files after a change.
const COPYING_NOTE_EVERY: Duration = Duration::from_secs(3);

#[derive(Debug, Subcommand)]
pub(crate) enum Admin {
    /// Print the current cluster file.
    Show,
    /// List the changes that still need approvals from other operators.
    ///
    /// The replicas keep only the latest approval of each operator.
    Pending,
    /// Approve a change of the replicas, clients, operators, rights or authorities, or drop data.
    ///
    /// The command prints the change and approves it immediately. An approval cannot be withdrawn,
    /// so use --dry-run first.
    ///
    /// Each operator runs the same command. When enough operators have approved, the replicas apply
    /// the change. The cluster keeps serving if the change only adds clients or rights. Otherwise
    /// clients block until the change is complete. A new replica must already be running.
    ///
    /// After a change of the replica set, the command waits until the files are copied.
    Change(Box<ChangeArgs>),
    /// Resynchronize a replica whose disk is empty, stale or damaged.
    ///
    /// The replica must be running. Do not restart a replica that reports damage. If the replica
    /// does not start, move its data aside, and run `bts replica prepare repair`.
    ///
    /// Each operator runs the same command, and the cluster pauses as for a change. The last
    /// operator's command waits until all replicas have all data and files. After it prints `done`,
    /// it is safe to work on the next replica.
    Repair {
        /// The replicas to repair
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        overrule: Overrule,
        /// Print the expected pause, but do not approve the repair
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct ChangeArgs {
    #[command(flatten)]
    newcomers: Newcomers,
    /// Remove a replica, client or operator. Give its name or, for a client, at least 8 leading hex
    /// digits of its public key
    #[arg(long, value_name = "NAME|KEY")]
    remove: Vec<String>,
    /// Drop data, even if it is permanent or protected: client/NAME, space/NAME, or in the space of
    /// --space key/NAME, counter/NAME, log/NAME, lock/NAME, semaphore/NAME, election/NAME or
    /// barrier/NAME
    #[arg(long, value_name = "KIND/NAME")]
    drop: Vec<Target>,
    /// Trim a log: drop only its values below this index
    #[arg(long, value_name = "INDEX", requires = "drop")]
    below: Option<u64>,
    /// Drop the files of which no replica has a copy. Their tuples and tasks stay unreadable
    #[arg(long)]
    drop_lost_files: bool,
    /// Drop the lost files even though this replica, which may have a copy, does not respond
    #[arg(long, value_name = "NAME", requires = "drop_lost_files")]
    without_replica: Vec<String>,
    /// Number of replicas that may be faulty [default: the maximum if --add-replica or --remove
    /// changes the number of replicas]
    #[arg(long, value_name = "F")]
    faults: Option<usize>,
    /// Number of operators that must approve later changes
    #[arg(long, value_name = "N")]
    approvals: Option<NonZeroU16>,
    /// Trust exactly the certificate authorities in these PEM files. Repeat the option for each
    /// file
    #[arg(long, value_name = "FILE")]
    authority: Vec<PathBuf>,
    /// Use the replicas, faults and rights in this file, an edited output of `bts cluster show`. The
    /// file cannot add an operator or a replica
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    #[command(flatten)]
    overrule: Overrule,
    /// Print the change, the data that it would drop and the expected pause, but do not approve it
    #[arg(long)]
    dry_run: bool,
}

/// Whether the cluster serves clients after a change.
enum Service {
    /// A quorum has answered a read.
    Verified,
    /// The cluster does not admit the operator's key as a client.
    Unknown,
}

pub(crate) async fn run(
    config: &Config,
    space: &str,
    command: &Admin,
    output: &Output,
) -> Result<Exit, Failure> {
    let mut operator = Operator::connect(config).await?;
    match command {
        Admin::Change(options) => {
            options.overrule.apply(&mut operator, output)?;
            change(operator, config, space, options, output).await
        }
        Admin::Repair {
            names,
            overrule,
            dry_run,
        } => {
            overrule.apply(&mut operator, output)?;
            let names: Vec<_> = names.iter().map(String::as_str).collect();
            if *dry_run {
                operator.replicas_named(&names)?;
                output.line(&describe_pause(&operator, &operator.cluster().unchanged()).await?)?;
                return Ok(Exit::Done);
            }
            repair(&mut operator, config, &names, output).await
        }
        Admin::Pending => list_pending(&mut operator, output).await,
        Admin::Show => {
            output.lines(operator.cluster().to_toml().trim_end().lines())?;
            Ok(Exit::Done)
        }
    }
}

async fn change(
    mut operator: Operator,
    config: &Config,
    space: &str,
    options: &ChangeArgs,
    output: &Output,
) -> Result<Exit, Failure> {
    let mut lost_files = Vec::new();
    if options.drop_lost_files {
        lost_files = find_lost_files(&mut operator, options, output).await?;
    }
    let usage = |why| Failure::new(Exit::Usage, why);
    let policy = operator.cluster().configuration().policy();
    let drops = options.drop.iter();
    let drops =
        drops.map(|target| target.resolve(space, options.below, |name| client_named(policy, name)));
    let drops: Vec<_> = drops
        .collect::<Result<Vec<_>, _>>()
        .map_err(usage)?
        .into_iter()
        .flatten()
        .collect();
    let selections = drops.iter().map(|dropped| dropped.selection.clone());
    let files = lost_files.iter().map(|file| Selection::File(file.name));
    let mut change = ConfigurationChange {
        drops: selections.chain(files).collect(),
        ..options.of(operator.cluster()).map_err(usage)?
    };
    let roots = authorities::read(&options.authority)?;
    if !roots.is_empty() {
        change.policy.authorities = roots.into_iter().map(Into::into).collect();
    }
    if change == operator.cluster().unchanged() {
        let why = "this would change nothing. To give a replica a new copy of the data, run `bts cluster repair NAME`";
        return Err(Failure::new(Exit::Usage, why));
    }
    print_change(operator.cluster(), &change, output)?;
    print_drops(config, &drops, policy, options.dry_run, output).await?;
    output.lines(
        lost_files
            .iter()
            .map(|file| format!("  drop a lost file: {file}")),
    )?;
    if options.dry_run {
        output.line(&describe_pause(&operator, &change).await?)?;
        return Ok(Exit::Done);
    }
    if let ApprovalOutcome::Pending { given, needed } = operator.approve(change).await? {
        return ask_for_approvals(given, needed, output);
    }
    let service = verify_service(&operator, config).await?;
    wait_for_files(&operator, output).await?;
    output.line(match service {
        Service::Verified => "done: the change is applied, and the cluster is serving",
        Service::Unknown => "done: the change is applied. Your key has no read access, so let another client run `bts cluster status --ready`",
    })?;
    Ok(Exit::Done)
}

async fn repair(
    operator: &mut Operator,
    config: &Config,
    names: &[&str],
    output: &Output,
) -> Result<Exit, Failure> {
    if let ApprovalOutcome::Pending { given, needed } = operator.repair(names).await? {
        return ask_for_approvals(given, needed, output);
    }
    verify_service(operator, config).await?;
    let names = names.join(", ");
    if !wait_for_files(operator, output).await?.0.is_empty() {
        output.line(&format!(
            "repaired {names}, but do not stop or repair another replica yet"
        ))?;
        return Ok(Exit::NotFound);
    }
    output.line(&format!(
        "done: repaired {names}, and all replicas have all data"
    ))?;
    Ok(Exit::Done)
}

/// Waits until the new configuration answers a read. This is necessary because replicas confirm a
/// change before they have replayed their new logs.
async fn verify_service(operator: &Operator, config: &Config) -> Result<Service, Failure> {
    let cluster = operator.cluster();
    if !cluster
        .configuration()
        .policy()
        .admits(&PublicKey(config.identity().key))
    {
        return Ok(Service::Unknown);
    }
    let client = Client::start(config.clone().with_cluster(cluster.clone()))?;
    // This read needs no right in any space.
    let read = client.spaces().await;
    client.close().await;
    read.map_err(|error| {
        let Failure { exit, message } = error.into();
        let why = format!("the change is applied, but a test read failed: {message}\nkeep all replicas running, also removed ones, until `bts cluster status --ready` succeeds");
        Failure::new(exit, why)
    })?;
    Ok(Service::Verified)
}

fn ask_for_approvals(given: usize, needed: usize, output: &Output) -> Result<Exit, Failure> {
    output.line(&format!(
        "{given} of {needed} approvals: ask another operator to run the same command"
    ))?;
    Ok(Exit::Done)
}

/// Returns the lost files that a change may drop. Fails if there are none, or if an unresponsive
/// replica that `--without-replica` does not name may have a copy.
async fn find_lost_files(
    operator: &mut Operator,
    options: &ChangeArgs,
    output: &Output,
) -> Result<Vec<LostFile>, Failure> {
    let found = backup::lost_files(operator).await;
    let found = found.map_err(crate::cluster::backup::failure)?;
    if found.files.is_empty() {
        let why = format!(
            "no file is lost, so nothing was changed. If replicas report `files lost`: {LOST_FILES_ADVICE}"
        );
        return Err(Failure::new(Exit::NotFound, why));
    }
    let mut lacking = String::new();
    for name in &found.silent {
        output.line(&format!(
            "replica {name} did not respond, and may have the last copy of a file"
        ))?;
        if !options.without_replica.contains(name) {
            lacking += &format!(" --without-replica {name}");
        }
    }
    if !lacking.is_empty() {
        let advice = format!(
            "nothing was changed: start these replicas, also removed ones. If their data is permanently lost, add{lacking}"
        );
        if !options.dry_run {
            return Err(Failure::new(Exit::Usage, advice));
        }
        output.message(&advice);
    }
    Ok(found.files)
}

/// Waits while replicas copy files, so that the operator does not erase a disk or shut down a
/// removed replica too early. Returns the replicas that were not awaited.
async fn wait_for_files(operator: &Operator, output: &Output) -> Result<Unanswered, Failure> {
    let mut shown_at = Instant::now();
    let show = |left: &BTreeMap<String, u64>| {
        if left.is_empty() || shown_at.elapsed() < COPYING_NOTE_EVERY {
            return;
        }
        shown_at = Instant::now();
        let describe = |(name, bytes): (&String, &u64)| format!("{name} {}", HumanBytes(*bytes));
        output.message(&format!(
            "the change is applied, but keep all replicas running, also removed ones. Files left to copy: {}",
            left.iter().map(describe).collect::<Vec<_>>().join(", ")
        ));
    };
    let behind = operator.wait_for_files(show).await?;
    for (name, why) in &behind.0 {
        output.message(&format!(
            "{name} counts as faulty until it has all data, and {why}: erase no disk until `bts cluster status --ready` succeeds"
        ));
    }
    Ok(behind)
}

fn print_change(
    current: &Cluster,
    change: &ConfigurationChange,
    output: &Output,
) -> Result<(), Failure> {
    output.line(&format!("change {}:", change.hash()))?;
    let lines = differences(&current.unchanged(), change);
    output.lines(lines.iter().map(|line| format!("  {line}")))
}

async fn list_pending(operator: &mut Operator, output: &Output) -> Result<Exit, Failure> {
    let all = operator.pending().await?;
    let policy = operator.cluster().configuration().policy();
    for pending in &all {
        print_change(operator.cluster(), &pending.change, output)?;
        for selection in &pending.change.drops {
            let title = drops::title(selection, "a key or log", |key| describe(policy, key));
            output.line(&format!("  {title}"))?;
        }
        let name = |key: &PublicKey| policy.name_of(key).map_or(key.to_string(), String::from);
        let names: Vec<_> = pending.approved_by.iter().map(name).collect();
        let needed = policy.approvals_needed();
        output.line(&format!(
            "{} of {needed} approvals: {}",
            names.len(),
            names.join(", ")
        ))?;
    }
    if all.is_empty() {
        output.message("no change is pending");
    }
    Ok(Exit::Done)
}

async fn describe_pause(
    operator: &Operator,
    change: &ConfigurationChange,
) -> Result<String, Failure> {
    if change.is_light(operator.cluster().configuration()) {
        return Ok("the cluster would not pause for this change".into());
    }
    Ok(match operator.expected_pause(change).await? {
        Some(pause) => format!(
            "the cluster would pause for about {} s",
            pause.as_secs_f64().ceil()
        ),
        None => "the cluster would pause; an estimate is available only to operators, while the cluster is serving".into(),
    })
}

/// Prints the data that a change drops. Only a dry run measures the size, because a change must
/// also work while the cluster does not serve clients.
async fn print_drops(
    config: &Config,
    drops: &[Dropped],
    policy: &Policy,
    is_dry_run: bool,
    output: &Output,
) -> Result<(), Failure> {
    let mut measured = None;
    if is_dry_run && !drops.is_empty() {
        let client = Client::connect(config.clone()).await?;
        measured = Some((client.spaces().await?, client));
    }
    for dropped in drops {
        output.line(&format!("  {}", dropped.title(|key| describe(policy, key))))?;
        if let Some((spaces, client)) = &measured {
            let amounts = dropped.amounts(client, spaces).await?;
            output.lines(amounts.iter().map(|line| format!("    {line}")))?;
        }
    }
    Ok(())
}

/// Resolves a name in the policy, or a hex prefix, to a client key. A key that the policy does not
/// list needs all 64 digits.
fn client_named(policy: &Policy, name: &str) -> Result<PublicKey, String> {
    let whole = name.parse::<PublicKey>().ok();
    match (whole, &clients_named(policy, name)[..]) {
        (Some(key), _) | (None, &[key]) => Ok(key),
        (None, _) => Err(format!(
            "{name} does not name one client of the policy: give all 64 digits of its key, which `bts --json cluster spaces` shows"
        )),
    }
}

/// Returns the clients of the policy that have this name, or whose keys begin with these digits.
fn clients_named(policy: &Policy, name: &str) -> Vec<PublicKey> {
    let mut listed: BTreeSet<_> = policy.names.values().copied().collect();
    listed.extend(policy.clients.union(&policy.operators));
    let is_named = |key: &PublicKey| {
        let is_prefix = name.len() >= KEY_DIGITS_MIN && key.to_string().starts_with(name);
        is_prefix || policy.names.get(name) == Some(key)
    };
    listed.into_iter().filter(is_named).collect()
}

/// Returns a client key with its name, if the policy has one.
fn describe(policy: &Policy, key: &PublicKey) -> String {
    match policy.name_of(key) {
        Some(name) => format!("{name}, key {key}"),
        None => key.to_string(),
    }
}

impl ChangeArgs {
    /// Returns the change that the options ask for.
    fn of(&self, current: &Cluster) -> Result<ConfigurationChange, String> {
        let mut change = current.unchanged();
        if let Some(path) = &self.to {
            let edited = Cluster::load(path).map_err(|error| error.to_string())?;
            let why = "the file does not describe the current configuration: edit the output of `bts cluster show`";
            let to = current.change_to(&edited);
            change = to.ok_or_else(|| format!("{}: {why}", path.display()))?;
            let checked = check_roles(&current.unchanged(), &change);
            checked.map_err(|why| format!("{}: {why}", path.display()))?;
        }
        let before = change.replicas.len();
        let mut vacant = Vec::new();
        for name in &self.remove {
            vacant.extend(remove(&mut change, name)?);
        }
        let kept = change.replicas.len();
        let added = self
            .newcomers
            .add_to(&mut change.replicas, &mut change.policy);
        added.map_err(|error| error.to_string())?;
        // A new replica reuses the index of a removed replica, if any, so that the other indexes
        // stay stable.
        for replica in change.replicas.split_off(kept) {
            let index = vacant.pop().unwrap_or(change.replicas.len());
            change.replicas.insert(index, replica);
        }
        let replicas = change.replicas.len();
        let faults_max = (replicas != before).then(|| ClusterSize::faults_max(replicas));
        change.faults = self.faults.or(faults_max).unwrap_or(change.faults);
        let faults = current.configuration().size().faults();
        if change.faults < faults && self.faults.is_none() {
            let new = change.faults;
            return Err(format!(
                "the cluster would tolerate {new} faulty replicas instead of {faults}: confirm with --faults {new}"
            ));
        }
        change.policy.approvals = self.approvals.or(change.policy.approvals);
        Ok(change)
    }
}

/// Fails if an edited cluster file adds an operator or a replica. Each approver must grant these
/// roles on the command line, because somebody else may have written the file.
fn check_roles(current: &ConfigurationChange, edited: &ConfigurationChange) -> Result<(), String> {
    let mut operators = edited
        .policy
        .operators
        .difference(&current.policy.operators);
    if let Some(key) = operators.next() {
        let operator = describe(&edited.policy, key);
        return Err(format!(
            "a file cannot add an operator ({operator}): undo this edit, and use --add-operator with the join code"
        ));
    }
    let is_new = |new: &&ReplicaInfo| current.replicas.iter().all(|old| old.key != new.key);
    match edited.replicas.iter().find(is_new) {
        Some(ReplicaInfo { name, key, .. }) => Err(format!(
            "a file cannot add a replica ({name}, key {key}): undo this edit, and use --add-replica with the join code"
        )),
        None => Ok(()),
    }
}

/// Removes a replica, client or operator. Returns the index of a removed replica.
fn remove(change: &mut ConfigurationChange, name: &str) -> Result<Option<usize>, String> {
    let policy = &change.policy;
    let mut clients = clients_named(policy, name);
    clients.retain(|key| policy.admits(key) || policy.operators.contains(key));
    let replica = change
        .replicas
        .iter()
        .position(|replica| replica.name == name);
    // Clients choose their own names, so a name may imitate another name or a client key.
    match (replica, &clients[..]) {
        (Some(index), []) => drop(change.replicas.remove(index)),
        (None, [key]) => change.policy.remove(key),
        (None, []) => {
            return Err(format!(
                "{name} is neither the name of a replica or client, nor the first {KEY_DIGITS_MIN} digits of a client key: \
                 `bts cluster show` lists them"
            ));
        }
        _ => {
            return Err(format!(
                "{name} is ambiguous: give the whole client key, or use --to"
            ));
        }
    }
    Ok(replica)
}

/// Describes a change as a diff between the `statements` of two configurations.
fn differences(old: &ConfigurationChange, new: &ConfigurationChange) -> Vec<String> {
    let (old, new) = (statements(old), statements(new));
    let removed = old
        .difference(&new)
        .map(|statement| format!("- {statement}"));
    let added = new
        .difference(&old)
        .map(|statement| format!("+ {statement}"));
    let lines: Vec<_> = removed.chain(added).collect();
    if lines.is_empty() {
        vec!["the replicas get a new copy of the data; they, the clients and their rights stay the same".into()]
    } else {
        lines
    }
}

/// Describes a configuration as a set of lines, so that two configurations can be compared.
pub(crate) fn statements(change: &ConfigurationChange) -> BTreeSet<String> {
    let Policy {
        spaces,
        others,
        clients,
        operators,
        approvals: _,
        names,
        authorities,
    } = &change.policy;
    let client = |key: &PublicKey| describe(&change.policy, key);
    let mut all = BTreeSet::from([
        format!(
            "faults tolerated: {} of {} replicas",
            change.faults,
            change.replicas.len()
        ),
        format!(
            "approvals {} of {} operators",
            change.policy.approvals_needed(),
            operators.len()
        ),
    ]);
    let replica = |replica: &ReplicaInfo| {
        format!(
            "replica {} at {}, key {}",
            replica.name, replica.address, replica.key
        )
    };
    all.extend(change.replicas.iter().map(replica));
    all.extend(
        authorities
            .iter()
            .map(|der| format!("authority {}", describe_authority(der))),
    );
    all.extend(
        operators
            .iter()
            .map(|key| format!("operator {}", client(key))),
    );
    all.extend(
        names
            .values()
            .filter(|key| !change.policy.admits(key))
            .map(|key| format!("name {}", client(key))),
    );
    all.extend(clients.iter().map(|key| format!("client {}", client(key))));
    let named = spaces
        .iter()
        .map(|(name, rights)| (format!("space {:?}", name.as_str()), rights));
    for (space, rules) in named.chain([("other spaces".into(), others)]) {
        let SpacePolicy {
            insert,
            read,
            take,
            sealed,
        } = rules;
        for (right, allow) in [("insert", insert), ("read", read), ("take", take)] {
            all.extend(allowed(&format!("{space}: {right}"), allow, client));
        }
        all.extend(sealed.then(|| format!("{space}: sealed")));
    }
    all
}

/// Returns the statements that list the holders of a right.
fn allowed(right: &str, allow: &Allow, name: impl Fn(&PublicKey) -> String) -> Vec<String> {
    match allow {
        Allow::All => vec![format!("{right} all")],
        Allow::Keys(keys) if keys.is_empty() => vec![format!("{right} nobody")],
        Allow::Keys(keys) => keys
            .iter()
            .map(|key| format!("{right} {}", name(key)))
            .collect(),
    }
}
