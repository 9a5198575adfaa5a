//! Resolves host names, and falls back to their last addresses if the name server is slow or fails
//! (*serve-stale*, RFC 8767). A stale address is harmless, because the cluster file pins each key.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;

/// Longer than the five seconds for which the C library waits for its first name server.
const FIRST_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a known name waits for a newer answer.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(50);

type Resolver = fn(&str) -> io::Result<Vec<SocketAddr>>;

/// Returns the addresses of `host:port`. The error names the lookup.
pub(crate) async fn lookup(address: &str) -> Result<Vec<SocketAddr>, String> {
    if let Ok(literal) = address.parse() {
        return Ok(vec![literal]);
    }
    lookup_with(address, |name| Ok(name.to_socket_addrs()?.collect())).await
}

async fn lookup_with(address: &str, resolve: Resolver) -> Result<Vec<SocketAddr>, String> {
    let (sender, answer) = oneshot::channel();
    let name = address.to_owned();
    let stale = known().get(address).cloned();
    // A late answer serves the next lookup. Unlike a blocking task, a thread delays no shutdown.
    let started = std::thread::Builder::new().spawn(move || {
        let found = resolve(&name).inspect(|found| drop(known().insert(name, found.clone())));
        let _ = sender.send(found);
    });
    let within = stale.as_ref().map_or(FIRST_TIMEOUT, |_| REFRESH_TIMEOUT);
    let why = match (timeout(within, answer).await, started) {
        (Ok(Ok(Ok(found))), _) => return Ok(found),
        (Ok(Ok(Err(error))), _) | (_, Err(error)) => error.to_string(),
        _ => "no name server answered".into(),
    };
    stale.ok_or_else(|| format!("the DNS lookup of {address} failed: {why}"))
}

fn known() -> MutexGuard<'static, BTreeMap<String, Vec<SocketAddr>>> {
    static KNOWN: Mutex<BTreeMap<String, Vec<SocketAddr>>> = Mutex::new(BTreeMap::new());
    KNOWN.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn known_address_outlasts_its_name_server() {
        let failing: Resolver = |_| Err(io::Error::other("refused"));
        let silent: Resolver = |_| loop {
            std::thread::park();
        };
        let error = "the DNS lookup of a.test:1 failed: refused";
        assert_eq!(lookup_with("a.test:1", failing).await, Err(error.into()));
        let found = lookup_with("a.test:1", |_| Ok(vec![([127, 0, 0, 9], 1).into()])).await;
        assert!(found.is_ok());
        for resolver in [failing, silent] {
            assert_eq!(lookup_with("a.test:1", resolver).await, found);
        }
    }
}
