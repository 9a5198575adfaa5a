//! The command line of the commands on tuples.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use bts_client::text::SwapTuple;
use bts_client::{Template, Tuple};
use clap::Subcommand;

use super::claim::ClaimOptions;
use super::claims::ClaimsCommand;
use super::work::WorkOptions;
use crate::authors::ShowAuthors;
use crate::syntax::{replacement, template, tuple};
use crate::writing::Writing;

/// The commands that also work in a sealed space.
#[derive(Debug, Subcommand)]
pub(crate) enum TupleCommand {
    /// Write tuples
    Out {
        /// The tuples to write, one after the other. `bts load` is faster for many
        #[arg(required = true, value_name = "TUPLE", value_parser = tuple)]
        tuples: Vec<Tuple>,
        /// Append the bytes of a file of any size to each tuple, as its last field (- is stdin)
        #[arg(long)]
        file: Option<PathBuf>,
        #[command(flatten)]
        writing: Writing,
    },
    /// Wait for a matching tuple, and print it
    Rd(Read),
    /// Print a matching tuple, if there is one
    Rdp {
        #[command(flatten)]
        read: Read,
        /// Print all matching tuples, unsorted, as the replicas list them
        #[arg(long, conflicts_with = "field")]
        all: bool,
    },
    /// Wait for a matching tuple, take it, and print it
    #[command(visible_alias = "in")]
    Take(Read),
    /// Take a matching tuple and print it, if there is one
    Inp {
        #[command(flatten)]
        read: Read,
        /// Take up to this many matching tuples
        #[arg(
            long,
            value_name = "COUNT",
            default_value = "1",
            conflicts_with = "field"
        )]
        up_to: NonZeroUsize,
    },
    /// Wait for a matching tuple, replace it atomically, and print the old tuple
    Swap(Swap),
    /// Replace a matching tuple, if there is one, and print the old tuple
    Swapp(Swap),
    /// Start a worker, which replaces each matching tuple with the output of a program
    ///
    /// The worker claims a tuple, which hides it from other clients. The tuple replaces each {} in
    /// the arguments; `tasks map --help` lists the other placeholders. Without a placeholder, the
    /// program reads the tuple from stdin. --json passes the tuple as JSON. If the program exits
    /// with 0, the worker commits its output: up to 256 tuples, one per line. They replace the
    /// claimed tuple exactly once, although the program may run more than once.
    ///
    /// Any other exit code fails the attempt. After the last attempt, the tuple becomes a dead
    /// letter, which `bts claims ls` shows. Three exit codes are special, as for `tasks work`. 65
    /// makes a dead letter at once. 69 leaves the tuple to other workers, without using an attempt.
    /// 75 retries it after the number of seconds in the last line of stdout, but at most 600.
    ///
    /// The program gets the delivery count in BTS_DELIVERIES, and the number of its slot in
    /// BTS_SLOT. BTS_CONFIG and BTS_SPACE name the worker's settings and space.
    ///
    /// After the first Ctrl-C or SIGTERM, running programs may finish within --grace. After that
    /// time or a second signal, they get SIGTERM, and SIGKILL 3 seconds later. Their tuples return,
    /// and no attempt counts.
    Work(WorkOptions),
    /// Run a program on one matching tuple, and replace the tuple with the program's output
    ///
    /// The command waits for a match, runs the program as `bts work` does, and returns its exit
    /// code. After an ordinary failure, or if bts dies, the tuple is visible again. After Ctrl-C or
    /// SIGTERM, bts stops the program, commits nothing, and puts the tuple back.
    Claim(ClaimOptions),
    /// List and break claims, and retry or discard dead letters
    #[command(subcommand)]
    Claims(ClaimsCommand),
    /// Wait until no tuple matches, including claimed ones
    ///
    /// The exit code is 1 if a worker has given up on a matching tuple. `bts claims ls` shows such
    /// dead letters, and the claims for which the command waits.
    WaitNone {
        /// The template that tuples must match
        #[arg(value_parser = template)]
        template: Template,
    },
    /// Print the number of matching tuples
    Count {
        /// The template that tuples must match
        #[arg(value_parser = template)]
        template: Template,
    },
    /// Remove all matching tuples, and print their number
    ///
    /// The command leaves claimed tuples, held tuples, and tuples that this client may not take.
    /// The exit code is then 1.
    Remove {
        /// The template that tuples must match
        #[arg(value_parser = template)]
        template: Template,
    },
    /// Delete damaged tuples, or the data of this client, and print the count
    Purge {
        /// Delete the matching tuples that have missing files or invalid seals
        #[arg(value_parser = template, required_unless_present = "mine")]
        template: Option<Template>,
        /// Free this client's quota in the space: delete the tuples that it wrote with `out`, and its
        /// tasks. A task that another client has changed stays, but loses its input files
        #[arg(long, conflicts_with = "template")]
        mine: bool,
        /// Also delete what other clients may need: all tuples, results, files and key values that
        /// this client wrote last. Locks and permanent data are kept
        #[arg(long, conflicts_with = "template")]
        all: bool,
    },
    /// Bulk-load tuples from a file
    Load {
        /// A JSON list of lists, or one tuple per line (- is stdin)
        file: PathBuf,
        #[command(flatten)]
        writing: Writing,
    },
    /// Print all tuples of the space, or all that match, in a format that `load` reads
    ///
    /// A dump includes claimed tuples. It is not a snapshot: it may miss tuples that are written, taken or swapped
    /// concurrently. A dump contains only the fields of tuples. To save keys, logs, tasks, TTLs and
    /// access lists, use `bts cluster backup`.
    Dump {
        /// Print only the tuples that match this template
        #[arg(value_parser = template)]
        template: Option<Template>,
    },
    /// Print matching tuples as clients write them
    Watch(Watch),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Read {
    /// The template that tuples must match
    #[arg(value_parser = template)]
    pub(crate) template: Template,
    #[command(flatten)]
    pub(crate) authors: ShowAuthors,
    /// Print only this field, counted from 0. Text and bytes are written unchanged unless you use
    /// --json or a terminal, so `> FILE` saves a large value
    #[arg(long, value_name = "POSITION", conflicts_with = "author")]
    pub(crate) field: Option<usize>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Watch {
    /// The template that tuples must match
    #[arg(value_parser = template)]
    pub(crate) template: Template,
    #[command(flatten)]
    pub(crate) authors: ShowAuthors,
    /// First print the tuples that already exist
    #[arg(long)]
    pub(crate) existing: bool,
    /// Also print tuples that are taken, are replaced, or expire
    #[arg(long)]
    pub(crate) taken: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Swap {
    /// The template that tuples must match
    #[arg(value_parser = template)]
    pub(crate) template: Template,
    /// The new tuple; $0, $1, ... are the fields of the old one
    #[arg(value_name = "TUPLE", value_parser = replacement)]
    pub(crate) replacement: SwapTuple,
    #[command(flatten)]
    pub(crate) authors: ShowAuthors,
    #[command(flatten)]
    pub(crate) writing: Writing,
}
