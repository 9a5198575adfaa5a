//! The handle of a queue, and its settings. The modules beside this one add its operations.

use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bts_core::ids::PublicKey;
use sha2::{Digest, Sha256};

use super::handle::Handle;
use crate::access::{Access, millis};
use crate::error::Error;
use crate::space::Space;
use crate::tasks::checked::{self, Check};
use crate::tasks::inspect::found::Target;
use crate::tasks::ordinary::Heartbeat;
use crate::tasks::record::short_hash;
use crate::tasks::record::{Resources, Terms};
use crate::tasks::store::Queue;
use crate::tasks::store::files::Files;
use crate::tasks::work::{self, Worker};

/// A queue of tasks of type `T` with results of type `R`. Cheap to clone. See the
/// [module](crate::tasks).
///
/// A reader gets the [value](crate::guide::values) that serde_json would give it, or an error.
/// Tasks and results may have any size up to the [size limit](Space::with_size_limit) of the
/// workers and readers.
///
/// A task carries the settings of the handle that pushed it. Those of the worker's handle apply
/// where the task has none.
#[derive(Debug)]
pub struct Tasks<T, R> {
    pub(crate) queue: Queue,
    /// The terms of new tasks.
    pub(crate) terms: Terms,
    pub(crate) heartbeat: Option<Arc<Heartbeat>>,
    pub(crate) check: Option<Check>,
    /// Whether readers see only the checked tasks of this client.
    pub(crate) is_only_checked: bool,
    /// The hash of what the workers run, and of what `map` expects.
    pub(crate) command: Option<u64>,
    pub(crate) program: Option<PathBuf>,
    types: PhantomData<fn(T) -> R>,
}

impl Space {
    /// Returns a queue of tasks of type `T` with results of type `R`. You need not create it. See
    /// [`tasks`](crate::tasks).
    pub fn tasks<T, R>(&self, name: &str) -> Tasks<T, R> {
        Tasks {
            queue: Queue::new(self, name),
            terms: Terms::default(),
            heartbeat: None,
            check: None,
            is_only_checked: false,
            command: None,
            program: None,
            types: PhantomData,
        }
    }
}

impl<T, R> Tasks<T, R> {
    /// Sets how often a task may fail before it fails permanently. The default is 3. Lost claims do
    /// not count.
    #[must_use]
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.terms.limits.attempts = Some(attempts);
        self
    }

    /// Sets the delay after the first failed attempt. The default is 3 seconds. The delay doubles
    /// with each further failure, up to an hour, and each delay is up to half longer at random.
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

    /// Sets how long finished tasks stay. No worker drops them earlier: if they fill the room that
    /// it has for their submitter, it leaves this submitter's other tasks waiting. With zero, a
    /// task that succeeds disappears at once.
    ///
    /// By default, tasks stay for 24 hours, or until there are [too many](Worker::results_max). If
    /// `time` is zero, failed tasks still stay for that long.
    #[must_use]
    pub fn keep_results(mut self, time: Duration) -> Self {
        self.terms.limits.keep_ms = Some(millis(time));
        self
    }

    /// Sets how many [slots](Worker::slots) of its worker each task occupies. The default and the
    /// minimum is 1.
    ///
    /// A worker claims the oldest task that fits into all its slots and [memory](Self::memory). If
    /// they are not free, it starts nothing else until they are, unless another worker has room. So
    /// large tasks do not starve. A task that is too large for all workers waits for a larger one,
    /// and has a [holdup](crate::tasks::Cause::TooLarge).
    #[must_use]
    pub fn cores(self, cores: usize) -> Self {
        let cores = cores.max(1);
        let needs = self.terms.needs();
        self.needing(Resources { cores, ..needs })
    }

    /// Sets how many bytes of its worker's [memory](Worker::memory) each task occupies, like
    /// [`cores`](Self::cores). The default is 0. Workers count this memory, but do not stop a task
    /// that uses more.
    #[must_use]
    pub fn memory(self, memory: u64) -> Self {
        let needs = self.terms.needs();
        self.needing(Resources { memory, ..needs })
    }

    /// Marks new tasks as lines without their line feeds. `bts tasks work` adds the line feed when
    /// it writes such a task to the standard input of its program. Other workers get the task
    /// unchanged.
    #[must_use]
    pub fn lines(mut self) -> Self {
        self.terms.is_line = true;
        self
    }

    /// Returns a handle whose tasks bring and return these files. Each attempt then has a fresh
    /// [directory](crate::tasks::Attempt::directory) with the files, and whoever reads a result
    /// through this handle saves the returned ones. The files go when their tasks go. A
    /// [push](crate::tasks::Push::sending) can add files of its own.
    ///
    /// A worker runs such tasks only for its own client key and for those that it
    /// [trusts](Self::trust), unless it accepts [files from anybody](Worker::files_from_anybody).
    /// It can write only the files that this handle names, and a submitter can reach nothing
    /// outside the task's directory. The files of one task must fit into the quota together, and
    /// into a [size limit](Space::with_size_limit) if you set one. [`map`](Self::map) makes no
    /// batches.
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

    /// Names the code that the workers of this handle run, for example by a command line or a
    /// version. Other clients see only a short hash. This detects mistakes, but a malicious worker
    /// can lie.
    ///
    /// Workers with another command, or with none, decline the tasks of a [job](Self::map_job) that
    /// has a command. Other maps, and checked jobs, only
    /// [report](crate::tasks::Map::unexpected_worker) such a worker.
    #[must_use]
    pub fn command(mut self, command: impl AsRef<[u8]>) -> Self {
        self.command = Some(short_hash(Sha256::digest(command).into()));
        self
    }

    /// Names the file of the program on this host. No output may replace the file, and a
    /// [job](Self::map_job) hashes it when it starts or resumes. Workers do not compare their own
    /// copy, so [send](Files::sending) a script that may change.
    #[must_use]
    pub fn program(mut self, file: impl Into<PathBuf>) -> Self {
        self.program = Some(file.into());
        self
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

    /// Names the clients that may claim, finish, cancel, retry and remove new tasks, besides this
    /// client key. Without names, all clients that may take in the space can do so.
    ///
    /// The names are a signed part of each task, and its workers sign the result or failure, the
    /// log and the files. Every reader checks these signatures, and needs no setting for that. An
    /// outcome counts only while the cluster admits its signer.
    ///
    /// The names become the [take list](crate::Access::take) of the tasks, and join their read list
    /// if the space has one. A list has at most 64 keys, and cannot grow after the push, so give a
    /// pool of workers one key. An [ephemeral](Self::ephemeral) task fails when all its workers have
    /// declined it. A [checked](Self::checked) task cannot name workers.
    #[must_use]
    pub fn with_workers(mut self, clients: impl IntoIterator<Item = PublicKey>) -> Self {
        let workers = self.with_own_key(clients);
        let readers = self.queue.access().read.clone();
        let access = Access {
            read: readers
                .map(|readers| self.with_own_key(readers.into_iter().chain(workers.clone()))),
            take: Some(workers),
        };
        self.queue.space = self.queue.space.with_access(access);
        self
    }

    /// Names the submitters whose tasks this handle accepts, besides this client key.
    ///
    /// Its workers run only the tasks of these clients, with their files, and neither list nor
    /// reserve other tasks. They serve the submitters in turn, so priorities hold only among the
    /// tasks of one submitter. [`results`](Self::results) lists the tasks of these clients too.
    #[must_use]
    pub fn trust(mut self, submitters: impl IntoIterator<Item = PublicKey>) -> Self {
        self.queue.trusted = Some(self.with_own_key(submitters).into());
        self
    }

    /// Returns a handle whose tasks, also those of [`map`](Self::map), run once for each of several
    /// attesters. An *attester* is a client key, which may run any number of ordinary workers. A
    /// task succeeds when enough attesters deliver equal results. It fails as *disputed* when that
    /// has become impossible, or at its deadline.
    ///
    /// The result is right if tasks are deterministic, at most `f` replicas are faulty, and fewer
    /// attesters collude than must agree. Only this client key can read results, and learn from the
    /// [`Verdict`](crate::tasks::Verdict) who agrees. So a task ends only when a client with this
    /// key looks at it or at its queue. Workers should [name](Self::trust) whom they serve, or a
    /// cheat can get their result by pushing the same input.
    ///
    /// ```
    /// use bts_client::tasks::Check;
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
    /// receipt.verify(&attesters, None, &7, &49)?;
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

    /// Returns the name of the queue.
    pub fn name(&self) -> &str {
        &self.queue.name
    }

    /// Returns a handle for the task with this id, without checking that it exists.
    ///
    /// An id belongs to its submitter. So `ID` names a task of this client key, and `CLIENT/ID` one
    /// of the client with this name or public key. Listings show ids in the same way. No push
    /// accepts an id with `/`: check a foreign text before you pass it here.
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
        // Another client may have begun an ordinary job, whose submitter and inputs the worker
        // compares instead.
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
            command: self.command,
            scope,
            runs: &checked::CheckedRuns,
        })
    }

    /// Returns the settings for files, by which no output may overlap the program either.
    pub(crate) fn files_with_program(&self) -> Files {
        let program = self.program.as_ref();
        let absolute = program.and_then(|path| std::path::absolute(path).ok());
        let files = Files::clone(&self.queue.files);
        absolute.into_iter().fold(files, Files::protecting)
    }

    /// Fails if this handle cannot push any task.
    pub(crate) fn check_settings(&self) -> Result<(), Error> {
        if self.check.is_some() && self.queue.access().take.is_some() {
            let reason = "a checked task has attesters, and cannot name workers too";
            return Err(Error::invalid("option")(reason.into()));
        }
        self.queue.check_name()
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
            command: self.command,
            program: self.program.clone(),
            types: PhantomData,
        }
    }
}

impl<T, R> Clone for Tasks<T, R> {
    fn clone(&self) -> Self {
        self.cast()
    }
}
