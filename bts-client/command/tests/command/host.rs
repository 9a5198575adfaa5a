//! What other users of the host can get from ports, sockets and directories.
#![cfg(target_os = "linux")]

use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::process::{Child, Stdio};

use serde_json::Value;

use crate::site::{Outcome, Site};

/// Kills its process when it is dropped.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Also returns the first line that the server prints.
fn start(site: &Site, arguments: &[&str]) -> Outcome<(Server, String)> {
    let mut command = site.command(arguments);
    let mut child = command
        .env_remove("BTS_TOKEN")
        .stdout(Stdio::piped())
        .spawn()?;
    let mut line = String::new();
    BufReader::new(child.stdout.as_mut().ok_or("a pipe")?).read_line(&mut line)?;
    Ok((Server(child), line))
}

/// Returns the status line of the answer, which is empty if the server closes the connection.
fn get(mut stream: impl Read + Write, path: &str, header: &str) -> String {
    let _ = write!(
        stream,
        "GET {path} HTTP/1.1\r\nHost: localhost\r\n{header}\r\n\r\n"
    );
    let mut line = String::new();
    let _ = BufReader::new(stream).read_line(&mut line);
    line.trim().into()
}

#[test]
fn gateway_uses_only_a_socket_that_strangers_cannot_take() -> Outcome {
    let site = Site::start();
    let path = site.file("run/bts.sock");
    // The second start replaces the socket of the first one.
    for _ in 0..2 {
        let (_server, line) = start(&site, &["--json", "serve", "--socket", "run/bts.sock"])?;
        let printed: Value = serde_json::from_str(&line)?;
        let header = format!(
            "Authorization: Bearer {}",
            printed["token"].as_str().ok_or("a token")?
        );
        assert_eq!(
            get(UnixStream::connect(&path)?, "/spaces", &header),
            "HTTP/1.1 200 OK"
        );
        assert_eq!(fs::metadata(&path)?.mode() & 0o777, 0o600);
        site.expect("alice serve --socket run/bts.sock", 2, "in use");
    }
    fs::set_permissions(site.file("run"), Permissions::from_mode(0o1777))?;
    for path in ["run/other.sock", "run/own/other.sock"] {
        let serve = format!("alice serve --socket {path}");
        site.expect(&serve, 2, "other users can write");
    }
    Ok(())
}

#[test]
fn each_console_has_its_own_origin_and_both_addresses() -> Outcome {
    let site = Site::start();
    let mut names = Vec::new();
    for _ in 0..2 {
        let (_console, address) = start(&site, &["console"])?;
        let (name, rest) = address.split_once(".localhost:").ok_or("a name")?;
        let (port, _) = rest.split_once('/').ok_or("a port")?;
        assert!(TcpListener::bind(format!("[::1]:{port}")).is_err());
        names.push(name.to_owned());
    }
    assert_ne!(names[0], names[1]);
    Ok(())
}

#[test]
fn gateway_limits_only_anonymous_connections() -> Outcome {
    let site = Site::start();
    let (_server, line) = start(&site, &["--json", "serve"])?;
    let printed: Value = serde_json::from_str(&line)?;
    let address = printed["url"]
        .as_str()
        .ok_or("a URL")?
        .replace("http://", "");
    let header = format!(
        "Authorization: Bearer {}",
        printed["token"].as_str().ok_or("a token")?
    );
    let connect = || TcpStream::connect(&address);
    let long = format!("{header}\r\nX: {}", "a".repeat(100_000));
    assert_ne!(get(connect()?, "/spaces", &long), "HTTP/1.1 200 OK");

    let mut waiting = connect()?;
    let body = r#"{"template": ["late"]}"#;
    let length = body.len();
    write!(
        waiting,
        "POST /spaces/default/rd HTTP/1.1\r\n{header}\r\nContent-Length: {length}\r\n\r\n{body}"
    )?;
    site.expect("alice count '(_)'", 0, "0");
    let idle: Vec<_> = (0..300).map(|_| connect()).collect::<Result<_, _>>()?;
    // The server closes the last ones because of their age.
    for mut stream in idle {
        assert_eq!(stream.read(&mut [0]).unwrap_or(0), 0);
    }
    site.expect(r#"alice out '("late")'"#, 0, "");
    let mut status = String::new();
    BufReader::new(waiting).read_line(&mut status)?;
    assert_eq!(status.trim(), "HTTP/1.1 200 OK");
    Ok(())
}
