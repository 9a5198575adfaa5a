//! Ports and tokens for `bts console` and `bts serve`. Other users and web pages can reach
//! loopback, so both require a token.

use std::net::Ipv4Addr;

use subtle::ConstantTimeEq;
use tokio::net::TcpListener;

use crate::exit::{Exit, Failure};

/// Listens on this port, or on a free one. Also returns the URL. `server` names the server in
/// errors.
pub(crate) async fn listen(
    server: &str,
    port: Option<u16>,
) -> Result<(TcpListener, String), Failure> {
    let port = port.unwrap_or(0);
    let failed = |error| {
        let message = format!(
            "{server} cannot listen on port {port}: {error}\nchoose another one with --port"
        );
        Failure::new(Exit::Usage, message)
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .await
        .map_err(failed)?;
    let url = format!("http://{}", listener.local_addr().map_err(failed)?);
    Ok((listener, url))
}

/// Compares in constant time.
pub(crate) fn is_token(given: &str, token: &str) -> bool {
    given.as_bytes().ct_eq(token.as_bytes()).into()
}

pub(crate) fn random_text() -> String {
    bts_link::hex(&rand::random::<[u8; 16]>())
}
