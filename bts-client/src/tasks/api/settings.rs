//! The handle of a queue, and its settings. The sibling modules add its operations.

use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bts_core::ids::PublicKey;
use sha2::{Digest, Sha256};

use super::handle::Handle;
use crate::access::millis;
use crate::error::Error;
use crate::space::Space;
use crate::tasks::checked::{self, Check};
use crate::tasks::inspect::found::Target;
use crate::tasks::inspect::info::TaskInfo;
use crate::tasks::local::code::{Code, HashedFile};
use crate::tasks::local::files::Files;
use crate::tasks::ordinary::Heartbeat;
use crate::tasks::record::short_hash;
use crate::tasks::record::{Recipe, Resources, Terms, UNTIL_READ};
use crate::tasks::store::Queue;
use crate::tasks::work::{self, Worker};

/// A queue of tasks of type `T` with results of type `R`. Cheap to clone. See the
/// [module](crate::tasks).
///
/// A reader gets the [value](crate::guide::values) that serde_json would give it, or an error.
/// Tasks and results may have any size up to the [size limit](Space::with_size_limit) of the
/// workers and readers.
///
/// A task carries the settings of the handle that pushed it. The settings of the worker's handle
/// are the defaults.
#[derive(Debug)]
pub struct Tasks<T, R> {
    pub(crate) queue: Queue,
    /// The settings that new tasks carry.
    pub(crate) terms: Terms,
    pub(crate) heartbeat: Option<Arc<Heartbeat>>,
    pub(crate) check: Option<Check>,
    /// Whether readers see only the checked tasks of this client.
    pub(crate) is_only_checked: bool,
    /// Whether a handle with a list of submitters may push tasks without a list of workers.
    allows_any_worker: bool,
    pub(crate) code: Code,
    types: PhantomData<fn(T) -> R>,
}

impl Space {
    /// Returns a queue of tasks of type `T` with results of type `R`. Queues need not be created
    /// first. See [`tasks`](crate::tasks).
    pub fn tasks<T, R>(&self, name: &str) -> Tasks<T, R> {
        Tasks {
            queue: Queue::new(self, name),
            terms: Terms::default(),
            heartbeat: None,
            check: None,
            is_only_checked: false,
            allows_any_worker: false,
            code: Code::default(),
            types: PhantomData,
        }
    }
}

impl<T, R> Tasks<T, R> {
    /// Sets the number of failed attempts after which a task fails permanently. The default is 3.
    /// Lost claims do not count.
    #[must_use]
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.terms.limits.attempts = Some(attempts);
        self
    }

    /// Sets the initial delay of the exponential back-off between attempts. The default is 3
    /// seconds. The delay doubles with each further failure, up to an hour, and random jitter adds
    /// up to 50%.
    #[must_use]
    pub fn backoff(mut self, delay: Duration) -> Self {
        self.terms.limits.backoff_ms = Some(millis(delay));
        self
    }

    /// Sets how long an attempt may take before it fails. By default, there is no limit. If both
    /// the task and its worker have a limit, the shorter one applies.
    #[must_use]
    pub fn time_limit(mut self, limit: Duration) -> Self {
        self.terms.limits.time_limit_ms = Some(millis(limit));
        self
    }

    /// Sets the retention time of finished tasks, whether or not they are read. No worker evicts them
    /// earlier: if they fill their submitter's share of a worker's quota, its other tasks wait. With
    /// zero, only failures are kept.
    ///
    /// By default, an outcome stays until this client key has read it, and then for 24 hours, or
    /// until there are [too many](Worker::results_max). An empty success counts as read.
    #[must_use]
    pub fn keep_results(mut self, time: Duration) -> Self {
        self.terms.limits.keep_ms = Some(millis(time).min(UNTIL_READ - 1));
        self
    }

    /// Sets how many [slots](Worker::slots) of its worker each task occupies. The default and the
    /// minimum is 1.
    ///
    /// A worker claims the oldest task that fits into its total slots and [memory](Self::memory).
    /// If these resources are busy, the worker starts nothing else until they are free, so that
    /// large tasks do not starve, unless another worker has free capacity. A task that is too large
    /// for all workers waits for a larger worker, and has a [pending
    /// reason](crate::tasks::Cause::TooLarge).
    #[must_use]
    pub fn cores(self, cores: usize) -> Self {
        let cores = cores.max(1);
        let needs = self.terms.needs();
        self.needing(Resources { cores, ..needs })
    }

    /// Sets how many bytes of its worker's [memory](Worker::memory) each task occupies, like
    /// [`cores`](Self::cores). The default is 0. Workers use this number for scheduling, but do not
    /// stop a task that uses more.
    #[must_use]
    pub fn memory(self, memory: u64) -> Self {
        let needs = self.terms.needs();
        self.needing(Resources { memory, ..needs })
    }

    /// Marks new tasks as lines without their line feeds. `bts tasks work` adds the line feed when
    /// it writes a line to the standard input of its program. Other workers get the task unchanged.
    #[must_use]
    pub fn lines(mut self) -> Self {
        self.terms.is_line = true;
        self
    }

    /// Returns a handle whose tasks upload and download these files. Each attempt then has a fresh
    /// [directory](crate::tasks::Attempt::directory) with the uploaded files, and reading a result
    /// through this handle saves the returned files. The cluster deletes the files with their task.
    /// A [push](crate::tasks::Push::sending) can add further files.
    ///
    /// A worker runs tasks with files only for its own client key and for the clients that it
    /// [trusts](Self::trust), unless it accepts [files from anybody](Worker::files_from_anybody). A
    /// worker can write only the files that this handle names, and a submitter can reach nothing
    /// outside the task's directory. The files of one task must together fit into the quota, and
    /// into the [size limit](Space::with_size_limit) if you set one. [`map`](Self::map) does not
    /// batch tasks with files.
    ///
    /// ```
    /// use bts_client::tasks::{Attempt, Files};
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// # let here = tempfile::tempdir()?;
    /// # let here = here.path();
    /// let shouts = space.tasks::<String, ()>("shouts");
    /// tokio::spawn(shouts.worker().run_blocking(|name, attempt: Attempt| {
    ///     let directory = attempt.directory().ok_or(std::io::ErrorKind::NotFound)?;
    ///     let text = std::fs::read_to_string(directory.join("letter"))?;
    ///     std::fs::write(directory.join("loud"), format!("{name}: {}", text.to_uppercase()))
    /// }));
    ///
    /// std::fs::write(here.join("letter"), "hello")?;
    /// let shouts = shouts.with_files(Files::default().within(here).sending("letter").returning("loud"));
    /// shouts.push("ann".to_owned()).await?.wait().await?;
    /// assert_eq!(std::fs::read_to_string(here.join("loud"))?, "ann: HELLO");
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_files(mut self, files: Files) -> Self {
        self.queue.files = Arc::new(files);
        self
    }

    /// Identifies the code that the workers of this handle run, for example by a command line or a
    /// version. Other clients see only a short hash. The hash detects mistakes, but a malicious
    /// worker can lie.
    ///
    /// If a [map](Self::map) or a [job](Self::map_job) has a command, workers with a different
    /// command or no command decline its tasks. [Checked](Self::checked) tasks are exempt, because
    /// their attesters vote.
    #[must_use]
    pub fn command(mut self, command: impl AsRef<[u8]>) -> Self {
        self.code.command = Some(short_hash(Sha256::digest(command).into()));
        self
    }

    /// Sets the path of the program on this host. No output may replace the file. A map or a job
    /// hashes the file when it starts, unless the file is missing. A worker declines these tasks
    /// unless its own program has the same bytes, as for a different [command](Self::command).
    #[must_use]
    pub fn program(mut self, file: impl Into<PathBuf>) -> Self {
        self.code.program = Some(HashedFile::new(file.into()));
        self
    }

    /// Adds a file that an argument of the command names. It is compared like the
    /// [program](Self::program), unless the path is relative and the task has its own directory.
    #[doc(hidden)]
    #[must_use]
    pub fn argument_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.code.arguments.push(HashedFile::new(file.into()));
        self
    }

    /// Sets the source texts of functions, which are compared instead of a
    /// [program](Self::program). A map demands the first function, and a worker offers all. The
    /// call also affects the clones and the running workers of this handle.
    #[doc(hidden)]
    pub fn set_functions(&self, sources: impl IntoIterator<Item: AsRef<[u8]>>) {
        let hash = |source| short_hash(Sha256::digest(source).into());
        *crate::runtime::mutex::lock(&self.code.functions) =
            sources.into_iter().map(hash).collect();
    }

    /// Sets the timeout of this handle, like [`Space::with_timeout`].
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.queue.space = self.queue.space.with_timeout(timeout);
        self
    }

    /// Sets how long [ephemeral](Self::ephemeral) tasks outlive their process, like
    /// [`Space::with_lease_ttl`].
    #[must_use]
    pub fn with_lease_ttl(mut self, ttl: Duration) -> Self {
        self.queue.space = self.queue.space.with_lease_ttl(ttl);
        self
    }

    /// Restricts which clients, besides this client key, may claim, finish, cancel, retry and
    /// remove new tasks. By default, every client that may take in the space can do so.
    ///
    /// The list is a signed part of each task, and the workers sign the result or failure, the log
    /// and the files. Every reader verifies these signatures, without any setting. The outcome of a
    /// removed client stays valid, unless another client has relayed it.
    ///
    /// The clients become the [take list](crate::Access::take) of the tasks. Only they, this client
    /// key and the [readers](Self::with_readers) can read the tasks. Give a pool of workers one key, because a list has at most
    /// 64 keys, and cannot grow after the push. An [ephemeral](Self::ephemeral) task fails when all
    /// its workers have declined it. A [checked](Self::checked) task cannot name workers.
    #[must_use]
    pub fn with_workers(mut self, clients: impl IntoIterator<Item = PublicKey>) -> Self {
        let take = Some(self.with_own_key(clients));
        self.queue.space.entries.options.access.take = take;
        self
    }

    /// Lets only these clients read new tasks, besides this client key and the named
    /// [workers](Self::with_workers) or attesters.
    #[must_use]
    pub fn with_readers(mut self, clients: impl IntoIterator<Item = PublicKey>) -> Self {
        let read = Some(self.with_own_key(clients));
        self.queue.space.entries.options.access.read = read;
        self
    }

    /// Lets every client that may read in the space read new tasks, even if they name their workers
    /// or attesters.
    #[must_use]
    pub fn allow_any_reader(mut self) -> Self {
        self.queue.space = self.queue.space.allow_any_reader();
        self
    }

    /// Lets a handle with [`trust`](Self::trust) push tasks without naming their
    /// [workers](Self::with_workers). Any client of the space can then choose their results.
    #[must_use]
    pub fn allow_any_worker(mut self) -> Self {
        self.allows_any_worker = true;
        self
    }

    /// Sets the allowlist of submitters whose tasks this handle accepts, besides this client key.
    ///
    /// The handle's workers run only the tasks of these clients, including tasks with files, and
    /// neither list nor reserve other tasks. Workers serve the submitters round-robin, so
    /// priorities apply only among the tasks of one submitter. [`results`](Self::results) lists the
    /// tasks of these clients too.
    ///
    /// This list does not protect results. A push from this handle therefore fails with
    /// [`Error::Invalid`], unless the handle names its [workers](Self::with_workers) or
    /// [attesters](Self::checked), or [allows any worker](Self::allow_any_worker).
    #[must_use]
    pub fn trust(mut self, submitters: impl IntoIterator<Item = PublicKey>) -> Self {
        self.queue.trusted = Some(self.with_own_key(submitters).into());
        self
    }

    /// Returns a handle for redundant execution with voting: each task, also in a
    /// [`map`](Self::map), runs once for each of several attesters. An *attester* is a client key,
    /// which may run any number of ordinary workers. A task succeeds when enough attesters deliver
    /// equal results. The task fails as *disputed* when agreement has become impossible, or at its
    /// deadline.
    ///
    /// The result is correct if tasks are deterministic, at most `f` replicas are faulty, and fewer
    /// attesters collude than must agree. Only this client key can read the results, and learn from
    /// the [`Verdict`](crate::tasks::Verdict) who agrees. A task therefore finishes only when a
    /// client with this key reads the task or its queue. Workers should [name](Self::trust) the
    /// submitters that they serve, or a dishonest attester can get their result by pushing the same
    /// input.
    ///
    /// ```
    /// use bts_client::tasks::{Check, Scope};
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = bts_cluster::Cluster::start_with_faulty(4, 1, &["alice", "paris", "oslo", "lima"])?;
    /// # let connect = async |name| bts_client::Client::connect(bts_client::Config::load(cluster.settings(name)).unwrap()).await;
    /// # let (alice, paris, oslo, lima) = (connect("alice").await?, connect("paris").await?, connect("oslo").await?, connect("lima").await?);
    /// for (attester, error) in [(&paris, 0), (&oslo, 0), (&lima, 1)] {
    ///     let squares = attester.space("default")?.tasks::<u64, u64>("squares");
    ///     let worker = squares.trust([alice.public_key()]).worker();
    ///     tokio::spawn(worker.run(move |number, _| async move { number * number + error }));
    /// }
    /// let attesters = [&paris, &oslo, &lima].map(|client| client.public_key());
    /// let squares = alice.space("default")?.tasks::<u64, u64>("squares").checked(Check::by(attesters))?;
    /// let ended = squares.push(7).await?.ended().await?;
    /// assert_eq!(ended.result?, 49);
    ///
    /// let receipt = ended.verdict.and_then(|verdict| verdict.receipt).expect("the task has succeeded");
    /// receipt.verify(&Scope::of_queue("squares"), &attesters, None, &7, &49)?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] unless there are 1 to 32 distinct attesters, of which at least a majority
    /// and at most all must agree.
    #[cfg(feature = "checked")]
    pub fn checked(mut self, check: Check) -> Result<Self, Error> {
        check.threshold().map_err(Error::invalid("check"))?;
        self.check = Some(check);
        Ok(self.only_checked())
    }

    /// Returns a handle whose [`task`](Self::task), [`results`](Self::results) and
    /// [`follow`](Self::follow) ignore ordinary tasks, whose results one client can forge. A
    /// [checked](Self::checked) handle does so too.
    #[must_use]
    pub fn only_checked(mut self) -> Self {
        self.is_only_checked = true;
        self
    }

    /// Returns whether the policy and the task let this client retry or cancel the task.
    #[doc(hidden)]
    pub fn may_change(&self, task: &TaskInfo) -> bool {
        let (me, entries) = (self.queue.me(), self.queue.entries());
        let is_named = match (&task.verdict, &task.workers) {
            (Some(_), _) => task.submitter == me,
            (None, workers) => workers.as_ref().is_none_or(|named| named.contains(&me)),
        };
        let cluster = entries.shared.cluster();
        let policy = cluster.configuration().policy();
        is_named
            && policy.may_take(&me, &entries.name, None)
            && policy.may_insert(&me, &entries.name)
    }

    /// Returns the name of the queue.
    pub fn name(&self) -> &str {
        &self.queue.name
    }

    /// Returns a handle for the task with this id, without checking that it exists.
    ///
    /// Each submitter has its own namespace of ids. `ID` names a task of this client key, and
    /// `CLIENT/ID` a task of the client with this name or public key. Listings show ids in the same
    /// way. No push accepts an id with `/`: validate untrusted text before you pass it here.
    pub fn task(&self, id: impl Into<String>) -> Handle<R> {
        let target = if self.is_only_checked {
            Target::AnyChecked
        } else {
            Target::Any
        };
        Handle::new(&self.queue, id.into(), target)
    }

    /// Returns a worker for this queue, with the settings of this handle.
    pub fn worker(&self) -> Worker<T, R> {
        self.worker_in(work::ClaimScope::All)
    }

    pub(crate) fn worker_in(&self, scope: work::ClaimScope) -> Worker<T, R> {
        let mut queue = self.queue.without_timeout();
        // An ordinary job may belong to another client. The worker then checks the job's submitter
        // and inputs instead.
        let trusts_only_itself = match scope {
            work::ClaimScope::All => false,
            work::ClaimScope::Heartbeat(_) => true,
            work::ClaimScope::Job(_) => self.check.is_some(),
        };
        if trusts_only_itself {
            queue.trusted = Some([queue.me()].into());
        }
        Worker::new(work::Setup {
            queue,
            limits: self.terms.limits,
            code: self.code.clone(),
            scope,
            runs: &checked::CheckedRuns,
        })
    }

    /// Returns the code that the workers of a map must have, as a recipe without an input.
    pub(crate) async fn demanded_code(&self) -> Result<Recipe, Error> {
        // The attesters of a checked task run commands of their own.
        if self.check.is_some() {
            return Ok(Recipe::default());
        }
        let programs = self.queue.programs_of(&self.code, self.queue.files.form());
        Ok(Recipe {
            input: String::new(),
            command: self.code.command,
            program: programs.await?.first().copied(),
        })
    }

    /// Returns the file settings, with the program protected from being overlapped by an output.
    pub(crate) fn files_with_program(&self) -> Files {
        let program = self.code.program.as_ref();
        let absolute = program.and_then(|file| std::path::absolute(&file.path).ok());
        let files = Files::clone(&self.queue.files);
        absolute.into_iter().fold(files, Files::protecting)
    }

    /// Fails if this handle cannot push any task.
    pub(crate) fn check_settings(&self) -> Result<(), Error> {
        let needs_workers = self.queue.trusted.is_some() && !self.allows_any_worker;
        let reason = match (&self.check, self.queue.access().take) {
            (Some(_), Some(_)) => "a checked task has attesters, and cannot name workers too",
            (None, None) if needs_workers => {
                "`trust` names only submitters, so any client could forge the result. Also name the `workers` (Rust: \
                 `with_workers`), or accept all with `workers=\"any\"` (Rust: `allow_any_worker`)"
            }
            _ => return self.queue.check_name(),
        };
        Err(Error::invalid("option")(reason.into()))
    }

    /// Returns these keys and this client's key, sorted and without duplicates.
    fn with_own_key(&self, clients: impl IntoIterator<Item = PublicKey>) -> Vec<PublicKey> {
        let all: BTreeSet<_> = clients.into_iter().chain([self.queue.me()]).collect();
        all.into_iter().collect()
    }

    fn needing(mut self, needs: Resources) -> Self {
        self.terms.needs = (needs != Resources::ONE_CORE).then_some(needs);
        self
    }

    /// Returns the same handle for other types.
    pub(crate) fn cast<U, S>(&self) -> Tasks<U, S> {
        Tasks {
            queue: self.queue.clone(),
            terms: self.terms.clone(),
            heartbeat: self.heartbeat.clone(),
            check: self.check.clone(),
            is_only_checked: self.is_only_checked,
            allows_any_worker: self.allows_any_worker,
            code: self.code.clone(),
            types: PhantomData,
        }
    }
}

impl<T, R> Clone for Tasks<T, R> {
    fn clone(&self) -> Self {
        self.cast()
    }
}
