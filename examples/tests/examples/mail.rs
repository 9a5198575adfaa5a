//! Tests of `mail` with real mail clients: Python's smtplib and poplib (mail.py), and `smtp-source`
//! from Postfix.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use bts_client::{Client, Config, Space, template};

use crate::support::{Process, RealCluster, run, succeed, text};

/// A running `mail`. It is killed when this is dropped.
struct Server {
    _process: Process,
    /// The ports for SMTP and POP3.
    ports: Vec<String>,
}

impl Server {
    fn start(command: &mut Command) -> Self {
        command.args(["--smtp", "127.0.0.1:0", "--pop3", "127.0.0.1:0"]);
        let mut process = Process::start(command.stdout(Stdio::piped()));
        let lines = BufReader::new(process.0.stdout.take().expect("a pipe")).lines();
        let port = |line: String| Some(line.split_once(" on 127.0.0.1:")?.1.to_owned());
        let ports: Vec<_> = lines
            .map_while(Result::ok)
            .filter_map(port)
            .take(2)
            .collect();
        assert_eq!(ports.len(), 2, "mail prints its addresses");
        Self {
            _process: process,
            ports,
        }
    }

    fn on(cluster: &RealCluster) -> Self {
        let mut command = mail();
        command.args(["--users", "alice:secret,bob:secret", "--config"]);
        Self::start(command.arg(cluster.config()))
    }

    /// Returns the command that runs a function of mail.py against this server.
    fn check(&self, function: &str) -> Command {
        let mut command = Command::new("python3");
        command.arg(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/examples/mail.py"
        ));
        command.arg(function).args(&self.ports);
        command
    }
}

fn mail() -> Command {
    Command::new(env!("CARGO_BIN_EXE_mail"))
}

/// Accesses the tuples of `mail` directly.
fn with_space<T>(
    config: &Path,
    access: impl AsyncFnOnce(&Space) -> Result<T, bts_client::Error>,
) -> T {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let config = Config::load(config).expect("the settings");
        let client = Client::connect(config).await.expect("a quorum");
        let result = access(&client.space("mail").expect("a valid name")).await;
        client.close().await;
        result.expect("a quorum")
    })
}

fn assert_no_mail_is_left(cluster: &RealCluster) {
    let left = with_space(&cluster.config(), async |space| {
        space.rdp(template![?String, _, _]).await
    });
    assert_eq!(left, None);
}

#[test]
#[cfg_attr(not(has_python), ignore = "needs python3")]
fn mail_refuses_bad_requests_and_keeps_exact_messages_when_killed() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let start = |arguments: &[&str]| Server::start(mail().current_dir(&directory).args(arguments));
    let server = start(&[]);
    succeed(&mut server.check("before_restart"));
    // A delivery that fails midway leaves such tuples. POP3 must not list them.
    with_space(
        &directory.path().join("mail-data/alice.toml"),
        async |space| {
            space.out(("message", "unfinished", b"text\r\n")).await?;
            space.out(("mailbox", "bob", "unfinished")).await
        },
    );
    drop(server);

    let server = start(&["--users", "alice:new secret"]);
    succeed(&mut server.check("after_restart"));
    succeed(&mut start(&["--idle", "1"]).check("idle"));
}

#[test]
#[cfg_attr(not(has_python), ignore = "needs python3")]
fn mail_delivers_once_through_two_servers_while_one_replica_lies_and_one_is_killed() {
    let mut cluster = RealCluster::start(7, 1);
    let (first, second) = (Server::on(&cluster), Server::on(&cluster));
    let mut check = first.check("two_servers");
    check.args(&second.ports).stdin(Stdio::piped());
    let mut python = Process::start(check.stdout(Stdio::piped()));
    let mut lines = BufReader::new(python.0.stdout.take().expect("a pipe")).lines();
    assert_eq!(lines.next().expect("a line").expect("text"), "flowing");
    cluster.kill(0);
    // Closes the standard input, for which one sender waits.
    assert!(python.0.wait().expect("an exit code").success());
    assert_no_mail_is_left(&cluster);
}

/// `MAIL_MESSAGES` sets the number of messages.
#[test]
#[cfg_attr(
    not(all(has_python, has_postfix)),
    ignore = "needs python3 and Postfix"
)]
fn mail_from_smtp_source_arrives_once_while_one_replica_lies_and_one_is_killed() {
    let generator = "/usr/sbin/smtp-source";
    let messages = std::env::var("MAIL_MESSAGES").unwrap_or("40".into());
    let count: usize = messages.parse().expect("a number in MAIL_MESSAGES");
    let mut cluster = RealCluster::start(7, 1);
    let server = Server::on(&cluster);

    let mut load = Command::new(generator);
    load.args("-c -s 10 -l 2000 -M localhost -t bob@localhost -m".split(' '));
    load.args([&messages, &format!("127.0.0.1:{}", server.ports[0])]);
    let (began, mut load) = (Instant::now(), Process::start(load.stdout(Stdio::piped())));
    // With `-c`, the generator prints a counter and a carriage return for each message.
    let mut progress = BufReader::new(load.0.stdout.take().expect("a pipe")).split(b'\r');
    progress.nth(count / 3).expect("progress").expect("a pipe");
    cluster.kill(0);
    progress.for_each(drop);
    assert!(load.0.wait().expect("an exit code").success());
    println!("sent {count} messages in {:.1?}", began.elapsed());

    print!("{}", succeed(server.check("count").arg(messages)));
    assert_no_mail_is_left(&cluster);
}

#[test]
fn mail_reports_bad_arguments_without_a_panic() {
    let busy = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let busy = busy.local_addr().expect("an address").to_string();
    for (arguments, code, message) in [
        (["--users", "alice"], 2, "expected NAME:PASSWORD"),
        (["--users", "a@b:secret"], 2, "expected NAME:PASSWORD"),
        (["--smtp", &busy], 1, "error: cannot listen on 127.0.0.1:"),
    ] {
        let output = run(mail().args(arguments));
        assert_eq!(output.status.code(), Some(code));
        assert!(text(&output.stderr).contains(message), "{arguments:?}");
    }
}
