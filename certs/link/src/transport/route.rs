//! The ways to a replica besides UDP: TCP, an HTTP proxy, and a forwarded port. The environment names the last two.

use std::net::SocketAddr;
use std::{env, fmt, io};

use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use quinn::ConnectionError;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::cluster::check_address;
use crate::printable::printable;
use crate::transport::error::LinkError;

/// The environment variable with forwarded ports: `REPLICA=LOCAL`, separated by commas. Both addresses are `host:port`.
const FORWARD: &str = "BTS_FORWARD";
/// Maximum length of a proxy's answer.
const ANSWER_BYTES_MAX: u64 = 16 << 10;

/// The way that a link takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    Udp,
    Tcp,
    /// TCP through the HTTP proxy in `HTTPS_PROXY`.
    Proxy,
    /// TCP through a port in `BTS_FORWARD`, such as one of `ssh -L`.
    Forward,
}

impl Route {
    /// Converts the error of a connection. Use it only if the caller has not closed the connection itself.
    pub(crate) fn error(self, error: ConnectionError) -> LinkError {
        match (self, error) {
            (Self::Tcp | Self::Proxy | Self::Forward, ConnectionError::LocallyClosed) => {
                LinkError::Transport("its TCP stream has ended".into())
            }
            (_, error) => LinkError::of(error, None),
        }
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Udp => "UDP",
            Self::Tcp => "TCP",
            Self::Proxy => "proxy",
            Self::Forward => "forward",
        })
    }
}

/// Checks the form of the environment variable `BTS_FORWARD`. The error is a sentence for the user.
pub fn check_forwards() -> Result<(), String> {
    forward_to("").map(drop)
}

/// Returns the address of the port that is forwarded to a replica's address, if there is one.
pub(crate) fn forward_to(address: &str) -> Result<Option<String>, String> {
    find_forward(&env::var(FORWARD).unwrap_or_default(), address)
        .map_err(|why| format!("{FORWARD}: {why}"))
}

/// Returns the proxy for an address, as curl would choose it for HTTPS. Loopback addresses have none.
pub(crate) fn proxy_for(address: &str) -> Option<Intercept> {
    let socket = address.parse::<SocketAddr>();
    if socket.is_ok_and(|socket| socket.ip().is_loopback()) {
        return None;
    }
    let uri: http::Uri = format!("https://{address}").parse().ok()?;
    Matcher::from_env().intercept(&uri)
}

/// Asks a proxy for a TCP connection to an address (RFC 9110, section 9.3.6).
pub(crate) async fn connect_through(proxy: &Intercept, address: &str) -> io::Result<TcpStream> {
    let uri = proxy.uri();
    let host = uri.host().filter(|_| uri.scheme_str() == Some("http"));
    let unsupported = || io::Error::other("HTTPS_PROXY must have the form http://HOST:PORT");
    let host = host.ok_or_else(unsupported)?;
    let port = uri.port_u16().unwrap_or(80);
    let mut stream = TcpStream::connect(format!("{host}:{port}")).await?;
    let login = proxy.basic_auth().and_then(|header| header.to_str().ok());
    let login = login.map(|login| format!("Proxy-Authorization: {login}\r\n"));
    let login = login.unwrap_or_default();
    let request = format!("CONNECT {address} HTTP/1.1\r\nHost: {address}\r\n{login}\r\n");
    stream.write_all(request.as_bytes()).await?;
    // The buffer swallows nothing, because a replica is silent until the dialer has sent its first datagram.
    let mut lines = BufReader::new((&mut stream).take(ANSWER_BYTES_MAX)).lines();
    let status = lines.next_line().await?.unwrap_or_default();
    if !status
        .split(' ')
        .nth(1)
        .is_some_and(|code| code.starts_with('2'))
    {
        let status = printable(status.as_bytes());
        return Err(io::Error::other(format!("it says \"{status:.80}\"")));
    }
    while lines
        .next_line()
        .await?
        .is_some_and(|line| !line.is_empty())
    {}
    Ok(stream)
}

fn find_forward(list: &str, address: &str) -> Result<Option<String>, String> {
    let mut found = None;
    for pair in list
        .split(',')
        .map(str::trim)
        .filter(|entry| !entry.is_empty())
    {
        let malformed = || format!("`{pair}` does not have the form REPLICA:PORT=LOCAL:PORT");
        let (replica, local) = pair.split_once('=').ok_or_else(malformed)?;
        check_address(replica)?;
        check_address(local)?;
        if replica.eq_ignore_ascii_case(address) {
            found = Some(local.into());
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forward_is_found_by_the_address_of_the_replica() {
        let list = "a:7400=localhost:1, [::7]:7400=127.0.0.1:2,";
        assert_eq!(
            find_forward(list, "[::7]:7400"),
            Ok(Some("127.0.0.1:2".into()))
        );
        assert_eq!(find_forward(list, "a:7401"), Ok(None));
        assert!(find_forward("a:7400", "b:1").is_err());
        assert!(find_forward("a:7400=17400", "b:1").is_err());
    }
}
