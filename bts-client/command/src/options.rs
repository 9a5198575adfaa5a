//! The options of tasks, pushes and workers. The shell, HTTP and Python fill these types, and only
//! their `apply` methods call the library. The comment of a field is its help text in the shell,
//! and its description in `openapi.yaml`.

use std::borrow::Cow;
use std::num::{NonZeroU32, NonZeroUsize};
use std::str::FromStr;
use std::time::Duration;

use bts_client::tasks::{Check, Priority, Push, Tasks, Worker};
use bts_client::{Access, Error, Field, Lease, Mode, PublicKey, Space};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, value_parser};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::value::{self, SECONDS_MAX, SECONDS_MIN, size};

type Queue = Tasks<Field, Field>;

#[derive(Debug, Args, Deserialize, JsonSchema)]
pub struct Limits {
    /// Number of attempts, including the first [default: 3]
    #[arg(long, value_name = "NUMBER")]
    pub attempts: Option<NonZeroU32>,
    /// Delay after the first failed attempt. It doubles after each further failure [default: 3]
    #[arg(long, value_name = "SECONDS")]
    pub backoff: Option<SecondsOrZero>,
    /// Time after which an attempt is stopped, and counts as failed [default: none]
    #[arg(long, value_name = "SECONDS")]
    pub time_limit: Option<Seconds>,
}

#[derive(Debug, Args, Deserialize, JsonSchema)]
pub struct Retention {
    /// Retention time of finished tasks, whether or not they are read. With 0, only failures are
    /// kept [default: until the submitter has read them, and then for a day]
    #[arg(long, value_name = "SECONDS")]
    pub keep_results: Option<SecondsOrZero>,
}

#[derive(Debug, Args, Deserialize, JsonSchema)]
pub struct Needs {
    /// Number of worker slots that each task occupies [default: 1]
    #[arg(long, value_name = "NUMBER")]
    pub cores: Option<NonZeroUsize>,
    /// Memory that each task requires, such as 8G. Workers use it for scheduling, but do not
    /// enforce it
    #[arg(long, value_name = "SIZE", value_parser = size)]
    #[schemars(description = "Bytes that each task requires. Workers do not enforce this")]
    pub memory: Option<u64>,
}

#[derive(Debug, Default, Args, Deserialize, JsonSchema)]
pub struct Lists {
    /// Allow only these clients and this client to read what is written, or `all`. Each client is a
    /// name, a public key or, in the shell, a certificate file. A key has no such list [default: the
    /// list of what is replaced, or else all]
    #[arg(long, value_name = "CLIENTS", value_delimiter = ',')]
    pub readers: Option<Vec<String>>,
    /// Allow only these clients and this client to take or replace what is written, or `all`
    /// [default: the list of what is replaced, or else all]
    #[arg(long, value_name = "CLIENTS", value_delimiter = ',')]
    pub takers: Option<Vec<String>>,
}

#[derive(Debug, Args, Deserialize, JsonSchema)]
pub struct Signers {
    /// Allow only these clients and this client to run, cancel or remove the tasks. Every reader
    /// verifies their signatures. Each client is a name, a public key or, in the shell, a
    /// certificate file [default: all clients]
    #[arg(
        long,
        value_name = "CLIENTS",
        value_delimiter = ',',
        conflicts_with = "attesters"
    )]
    pub workers: Option<Vec<String>>,
    /// Allow these clients, or `all`, to read the tasks, besides this client and the named workers or
    /// attesters [default: all if the tasks name none of these, and otherwise nobody else]
    #[arg(long, value_name = "CLIENTS", value_delimiter = ',')]
    pub readers: Option<Vec<String>>,
    /// Run each task on each of these clients, and compare the results. Each attester is a name, a
    /// public key or, in the shell, a certificate file
    #[arg(long, value_name = "ATTESTERS", value_delimiter = ',')]
    #[schemars(length(min = 1, max = 32))]
    pub attesters: Option<Vec<String>>,
    /// Number of attesters that must deliver identical bytes [default and minimum: a majority]
    #[arg(long, value_name = "NUMBER", requires = "attesters")]
    #[schemars(range(min = 1, max = 32))]
    pub agree: Option<usize>,
    /// Time after which a task without agreement is disputed [default: 604800, a week]
    #[arg(long, value_name = "SECONDS", requires = "attesters")]
    pub deadline: Option<Seconds>,
}

#[derive(Debug, Args, Deserialize, JsonSchema)]
pub struct Schedule {
    /// The task id, which acts as an idempotency key: while this client has a task with this id,
    /// even a finished task, the push adds nothing. An id names one task
    #[arg(long)]
    #[schemars(pattern("^[A-Za-z0-9][A-Za-z0-9._:@+=,-]{0,199}$"))]
    pub id: Option<String>,
    /// Delay the start of the tasks by this time
    #[arg(long, value_name = "SECONDS")]
    pub delay: Option<SecondsOrZero>,
    /// Workers take tasks by priority, and then roughly the oldest first
    #[arg(long, default_value = "normal", value_parser = one_of::<Priority>(["low", "normal", "high"]))]
    #[serde(default)]
    pub priority: Priority,
    /// The dependencies in the same queue: the tasks wait until these tasks are done, and fail if
    /// one fails. In the shell, repeat the option
    #[arg(long, value_name = "ID")]
    #[serde(default)]
    pub after: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Working {
    /// Number of tasks to run concurrently. A task with --cores occupies several slots [default:
    /// the number of processors]
    #[arg(long, short = 'j', value_name = "NUMBER")]
    pub slots: Option<NonZeroUsize>,
    /// Total memory available to tasks, such as 64G [default: the limit of the host, its container
    /// and Slurm]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub memory: Option<u64>,
    /// Accept tasks with files from all clients. Any client can then often execute its own code on
    /// this host
    #[arg(long, conflicts_with = "trust")]
    pub files_from_anybody: bool,
    /// Exit when all tasks of the queue have finished, except for the runs of other attesters
    #[arg(long)]
    pub until_empty: bool,
    /// Exit after this time without a running or waiting task for this worker, even if other
    /// workers are still busy
    #[arg(long, value_name = "SECONDS")]
    pub idle_timeout: Option<Seconds>,
    /// Grace period for running tasks after Ctrl-C or SIGTERM
    #[arg(long, value_name = "SECONDS", default_value = "25")]
    pub grace: Option<SecondsOrZero>,
    /// Approximate number of finished tasks that this client retains. Only results that were read or
    /// are empty are evicted, the oldest first [default: 100000]
    #[arg(long, value_name = "NUMBER")]
    pub results_max: Option<u64>,
    /// Visibility timeout, in whole seconds: if this worker stops responding, other workers get its
    /// tasks after this time. Tasks may run longer [default: 15]
    #[arg(
        long,
        value_name = "SECONDS",
        value_parser = value_parser!(u64)
            .range(Lease::TTL_MIN.as_secs()..=Lease::TTL_MAX.as_secs())
            .map(Duration::from_secs)
    )]
    pub claim_ttl: Option<Duration>,
}

/// Calls the method of each option that has a value. Method and option have the same name. The
/// caller handles the options after the semicolon. A forgotten option does not compile.
macro_rules! set {
    ($target:ident, $options:ident: $($name:ident),* $(; $($other:ident),*)?) => {{
        let Self { $($name,)* $($($other: _),*)? } = *$options;
        let mut target = $target;
        $(if let Some(value) = $name {
            target = target.$name(value.into());
        })*
        target
    }};
}

impl Limits {
    pub fn apply(&self, queue: Queue) -> Queue {
        set!(queue, self: attempts, backoff, time_limit)
    }
}

impl Retention {
    pub fn apply(&self, queue: Queue) -> Queue {
        set!(queue, self: keep_results)
    }
}

impl Needs {
    pub fn apply(&self, queue: Queue) -> Queue {
        set!(queue, self: cores, memory)
    }

    pub(crate) fn are_stated(&self) -> bool {
        self.cores.is_some_and(|cores| cores.get() > 1) || self.memory.is_some_and(|it| it > 0)
    }
}

impl Lists {
    /// `keys_of` resolves the names of clients.
    pub fn apply<M: Mode, E>(
        &self,
        space: &Space<M>,
        keys_of: impl Fn(&[String]) -> Result<Vec<PublicKey>, E>,
    ) -> Result<Space<M>, E> {
        let Self { readers, takers } = self;
        let [read, take] = [readers, takers].map(|names| {
            let listed = names.as_deref().filter(|names| !is_all(names));
            listed.map(&keys_of).transpose()
        });
        let (read, take) = (read?, take?);
        let mut space = space.with_access(Access { read, take });
        if readers.as_deref().is_some_and(is_all) {
            space = space.allow_any_reader();
        }
        if takers.as_deref().is_some_and(is_all) {
            space = space.allow_any_taker();
        }
        Ok(space)
    }
}

fn is_all(names: &[String]) -> bool {
    names == ["all"]
}

impl Signers {
    /// `keys_of` resolves the names of clients.
    pub fn apply<E: From<Error>>(
        &self,
        mut queue: Queue,
        keys_of: impl Fn(&[String]) -> Result<Vec<PublicKey>, E>,
    ) -> Result<Queue, E> {
        let Self {
            workers,
            readers,
            attesters,
            agree,
            deadline,
        } = self;
        if let Some(workers) = workers {
            queue = queue.with_workers(keys_of(workers)?);
        }
        match readers {
            Some(all) if is_all(all) => queue = queue.allow_any_reader(),
            Some(readers) => queue = queue.with_readers(keys_of(readers)?),
            None => {}
        }
        if attesters.is_none() && agree.is_none() && deadline.is_none() {
            return Ok(queue);
        }
        let check = Check::by(keys_of(attesters.as_deref().unwrap_or_default())?);
        let deadline = deadline.map(Duration::from);
        Ok(queue.checked(check.agree(*agree).deadline(deadline))?)
    }
}

impl Schedule {
    pub fn push(&self) -> Push {
        let push = Push::default().priority(self.priority).after(&self.after);
        self.id
            .iter()
            .fold(set!(push, self: delay; id, priority, after), Push::id)
    }
}

impl Working {
    pub fn apply(&self, mut worker: Worker<Field, Field>) -> Worker<Field, Field> {
        if self.files_from_anybody {
            worker = worker.files_from_anybody();
        }
        if self.until_empty {
            worker = worker.until_empty();
        }
        set!(worker, self: slots, memory, idle_timeout, grace, results_max, claim_ttl; files_from_anybody, until_empty)
    }
}

/// Defines a duration that the shell and HTTP give in seconds, with this minimum.
macro_rules! seconds {
    ($name:ident, $min:expr) => {
        #[derive(Clone, Copy, Debug, Deserialize)]
        #[serde(try_from = "f64")]
        pub struct $name(pub Duration);

        impl TryFrom<f64> for $name {
            type Error = String;

            fn try_from(seconds: f64) -> Result<Self, String> {
                value::time(seconds, $min).map(Self)
            }
        }

        impl FromStr for $name {
            type Err = String;

            fn from_str(text: &str) -> Result<Self, String> {
                text.parse().unwrap_or(f64::NAN).try_into()
            }
        }

        impl From<$name> for Duration {
            fn from(seconds: $name) -> Self {
                seconds.0
            }
        }

        impl JsonSchema for $name {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!({ "title": "Seconds", "type": "number", "minimum": $min, "maximum": SECONDS_MAX })
            }
        }
    };
}

seconds!(Seconds, SECONDS_MIN);
seconds!(SecondsOrZero, 0.0);

/// Parses one of these names, as serde does for HTTP.
pub(crate) fn one_of<T: DeserializeOwned + Clone + Send + Sync + 'static>(
    names: impl Into<PossibleValuesParser>,
) -> impl TypedValueParser<Value = T> {
    let parse = |name: String| serde_json::from_value(name.into());
    names.into().try_map(parse)
}
