//! What a client and its handles keep for the transfers of large values, and requests about files to all replicas.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bts_core::file::{FileReply, FileRequest};
use bts_link::FileLink;
use futures_util::Stream;
use futures_util::stream::FuturesUnordered;

use crate::mutex::lock;

/// What the transfers of one client share.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    /// The links to the replicas, and the number of their configuration.
    pub(crate) links: Mutex<Option<(u64, Vec<FileLink>)>>,
    /// The quota for files, and the uptime at which the replicas have said so.
    pub(crate) quota: Mutex<Option<(u64, Duration)>>,
}

/// Is told how many bytes of a file have been transferred, and how many it has.
#[derive(Clone)]
pub(crate) struct Progress(pub(crate) Arc<dyn Fn(u64, u64) + Send + Sync>);

impl fmt::Debug for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Progress")
    }
}

impl Transfers {
    /// Ends the connections.
    pub(crate) fn close(&self) {
        lock(&self.links).take();
    }
}

/// Sends a request on each link. Yields the position of each link with its reply, or with `None` if its connection has ended.
pub(crate) fn ask_all(
    links: &[FileLink],
    request: &FileRequest,
) -> impl Stream<Item = (usize, Option<FileReply>)> + Unpin + use<> {
    let ask = |(position, link): (usize, &FileLink)| {
        let reply = link.request(request.clone());
        async move { (position, reply.await.ok()) }
    };
    FuturesUnordered::from_iter(links.iter().enumerate().map(ask))
}
