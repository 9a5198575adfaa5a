//! `mail`: an SMTP and POP3 server on the tuple space. examples/pages/mail.md explains how to use
//! it.

mod connection;
mod mailboxes;
mod pop3;
mod smtp;
mod users;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use bts_client::{Error, Space};
use bts_cluster::Cluster;
use bts_examples::{Result, Target};
use clap::Parser;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use connection::Connection;
use users::Account;

/// Maximum number of connections for each protocol.
const CONNECTIONS_MAX: usize = 100;

/// A mail server whose users, mailboxes and messages are tuples. It has no TLS.
///
/// The embedded cluster has seven replicas. Replicas 5 and 6 lie.
#[derive(Parser)]
struct Arguments {
    /// The address for SMTP. Port 0 selects a free port.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:2525")]
    smtp: SocketAddr,
    /// The address for POP3. Port 0 selects a free port.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:2110")]
    pop3: SocketAddr,
    /// Add users, or change their passwords [default: alice:secret,bob:secret, if no user exists].
    #[arg(long, value_name = "NAME:PASSWORD,...", value_delimiter = ',')]
    users: Vec<Account>,
    /// Accept mail only for this domain.
    #[arg(long, default_value = "localhost")]
    domain: String,
    /// Close a connection that is idle for this time.
    #[arg(long, value_name = "SECONDS", default_value_t = 600, value_parser = clap::value_parser!(u32).range(1..))]
    idle: u32,
    /// The directory in which the embedded cluster keeps its data.
    #[arg(long, value_name = "DIR", default_value = "mail-data")]
    data: PathBuf,
    #[command(flatten)]
    target: Target,
}

#[derive(Clone, Copy)]
enum Protocol {
    Smtp,
    Pop3,
}

fn main() -> ExitCode {
    bts_examples::run(mail(Arguments::parse()))
}

async fn mail(arguments: Arguments) -> Result {
    let (smtp, pop3) = (listen(arguments.smtp).await?, listen(arguments.pop3).await?);
    let embedded = || Cluster::open_with_faulty(&arguments.data, 7, 2);
    let lab = arguments.target.open(embedded)?;
    let client = lab.client().await?;
    let space = client.space("mail")?;

    for account in &arguments.users {
        users::set(&space, account).await?;
    }
    if users::names(&space).await?.is_empty() {
        users::set(&space, &"alice:secret".parse()?).await?;
        users::set(&space, &"bob:secret".parse()?).await?;
    }
    let names: Vec<_> = users::names(&space).await?.into_iter().collect();
    println!("users of {}: {}", arguments.domain, names.join(", "));
    println!("SMTP on {}", smtp.local_addr()?);
    println!("POP3 on {}", pop3.local_addr()?);

    let done = tokio::select! {
        failed = serve(smtp, Protocol::Smtp, &space, &arguments) => failed,
        failed = serve(pop3, Protocol::Pop3, &space, &arguments) => failed,
        interrupted = tokio::signal::ctrl_c() => interrupted.map_err(Into::into),
    };
    client.close().await;
    done
}

async fn listen(address: SocketAddr) -> Result<TcpListener> {
    let listener = TcpListener::bind(address).await;
    Ok(listener.map_err(|error| format!("cannot listen on {address}: {error}"))?)
}

/// Runs a session for each connection. Returns only if the BTS client has become unusable.
async fn serve(
    socket: TcpListener,
    protocol: Protocol,
    space: &Space,
    arguments: &Arguments,
) -> Result {
    let idle = Duration::from_secs(arguments.idle.into());
    let mut sessions = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(ended) = sessions.join_next() => match ended {
                Ok(Err(error @ Error::Excluded)) => return Err(error.into()),
                Ok(Err(error)) => eprintln!("a session failed: {error}"),
                Ok(Ok(())) | Err(_) => {}
            },
            accepted = socket.accept() => match accepted {
                Ok((stream, _)) if sessions.len() >= CONNECTIONS_MAX => {
                    protocol.refuse(Connection::new(stream, idle), "too many connections").await;
                }
                Ok((stream, _)) => {
                    let (space, domain) = (space.clone(), arguments.domain.clone());
                    sessions.spawn(protocol.run(Connection::new(stream, idle), space, domain));
                }
                Err(error) => {
                    eprintln!("cannot accept a connection: {error}");
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            },
        }
    }
}

impl Protocol {
    /// Runs one session, and tells the mail client if it fails. Returns only errors of BTS.
    async fn run(
        self,
        mut connection: Connection,
        space: Space,
        domain: String,
    ) -> std::result::Result<(), Error> {
        let ended = match self {
            Self::Smtp => smtp::session(&mut connection, &space, &domain).await,
            Self::Pop3 => pop3::session(&mut connection, &space).await,
        };
        match ended.map_err(|error| error.downcast::<Error>()) {
            Ok(()) => {}
            Err(Ok(error)) => {
                self.refuse(connection, "the storage is unavailable").await;
                return Err(*error);
            }
            Err(Err(other)) => self.refuse(connection, &other.to_string()).await,
        }
        Ok(())
    }

    /// Reports a temporary failure, and closes the connection.
    async fn refuse(self, mut connection: Connection, reason: &str) {
        let status = match self {
            Self::Smtp => "421",
            Self::Pop3 => "-ERR [SYS/TEMP]",
        };
        // The mail client may have disconnected.
        let _ = connection
            .send(format!("{status} {reason}, try again later"))
            .await;
    }
}
