//! `peers`: echo, peers and ordered multicast. examples/pages/peers.md explains the output.

mod demo;
mod echo;
mod multicast;
mod peer;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use bts_client::{Client, Config};
use bts_cluster::{Cluster, ClusterError};
use bts_examples::workers::settings_of_worker;
use bts_examples::{Result, Target};
use clap::{Parser, Subcommand};
use tokio::signal::ctrl_c;

use peer::Peer;

/// The directory of `peers cluster`, and the settings of its client.
const DATA: &str = "peers-data";
const SETTINGS: &str = "peers-data/alice.toml";

/// Echo, peers and ordered multicast. Without a command, it runs the demo.
///
/// To try the other commands, start `peers cluster` in the same directory first, or pass --config.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    target: Target,
}

#[derive(Subcommand)]
enum Command {
    /// Runs all roles as processes, kills some of them, and checks the order of the messages.
    Demo {
        /// The number of messages of each of the three senders.
        #[arg(long, default_value_t = demo::MESSAGES, value_parser = clap::value_parser!(u32).range(1..))]
        messages: u32,
    },
    /// Runs four replicas, one of which lies, until Ctrl-C. They keep their data in ./peers-data.
    Cluster,
    #[command(flatten)]
    Role(Role),
}

#[derive(Subcommand)]
enum Role {
    /// Answers requests until Ctrl-C.
    Echo,
    /// Sends a request to `echo`, and prints the reply.
    Ask { text: String },
    /// Exchanges updates with other peers until Ctrl-C, and then prints a report.
    Peer { name: String },
    /// Waits for receivers, and then multicasts the messages NAME-1, NAME-2, ...
    Send {
        #[arg(default_value = "message")]
        name: String,
        /// The number of receivers to wait for.
        #[arg(long, default_value_t = 1)]
        receivers: usize,
        /// The number of messages to send.
        #[arg(long, default_value_t = 10)]
        messages: u32,
        /// The multicast group.
        #[arg(long, default_value = "news")]
        group: String,
    },
    /// Appends all messages to NAME.txt until Ctrl-C. After a restart, it continues where the file
    /// ends.
    Receive {
        name: String,
        /// End when the file has this number of messages.
        #[arg(long)]
        count: Option<u64>,
        /// The multicast group.
        #[arg(long, default_value = "news")]
        group: String,
    },
}

fn main() -> ExitCode {
    bts_examples::run(peers(Arguments::parse()))
}

async fn peers(Arguments { command, target }: Arguments) -> Result {
    match command {
        None => demo::run(&target, demo::MESSAGES).await,
        Some(Command::Demo { messages }) => demo::run(&target, messages).await,
        Some(Command::Cluster) => host(&target).await,
        Some(Command::Role(role)) => match target.config.or_else(settings_of_worker) {
            Some(settings) => play(role, settings).await,
            None if Path::new(SETTINGS).exists() => play(role, SETTINGS.into()).await,
            None => Err("start `peers cluster` in this directory first, or pass --config".into()),
        },
    }
}

/// Runs a role until it ends, or until Ctrl-C.
async fn play(role: Role, settings: PathBuf) -> Result {
    let client = Client::connect(Config::load(settings)?).await?;
    // Without a deadline, operations wait during an outage of the cluster, and continue after it.
    let space = client.space("peers")?.without_timeout();
    let mut peer = Peer::default();
    let work = async {
        match &role {
            Role::Echo => echo::serve(&space).await,
            Role::Ask { text } => echo::ask(&space, text).await,
            Role::Peer { name } => peer.run(&space, name).await,
            Role::Send {
                name,
                receivers,
                messages,
                group,
            } => multicast::send(&space, group, name, *receivers, *messages).await,
            Role::Receive { name, count, group } => {
                multicast::receive(&space, group, name, *count).await
            }
        }
    };
    let done = tokio::select! {
        biased; // Installs the handler for Ctrl-C before the work starts.
        pressed = ctrl_c() => pressed.map_err(Into::into),
        done = work => done,
    };
    if let Role::Peer { .. } = role {
        peer.print_report();
    }
    client.close().await;
    done
}

/// Runs the cluster in a process of its own, so that each role can leave without stopping the
/// others.
async fn host(target: &Target) -> Result {
    if target.config.is_some() {
        return Err("with --config, you do not need `peers cluster`".into());
    }
    let cluster = open_cluster(Path::new(DATA))?;
    if cluster.replicas() == 0 {
        return Err("`peers cluster` is already running in this directory".into());
    }
    println!("four replicas are running, and replica 3 lies; Ctrl-C stops them");
    Ok(ctrl_c().await?)
}

fn open_cluster(directory: &Path) -> std::result::Result<Cluster, ClusterError> {
    Cluster::open_with_faulty(directory, 4, 1)
}
