//! Serves operators after the replica has stopped in its configuration. The operator fetches a snapshot of the
//! write-ahead log, and sends the initial state of the next configuration. Clients and peers are refused.

mod state_transfer;
mod stopped_log;
#[cfg(test)]
mod tests;

use std::future::Future;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bts_core::crypto::sign::{PROTOCOL_VERSION, Signer};
use bts_core::limits::PEER_FRAME_BYTES_MAX;
use bts_core::message::{AdminReply, AdminRequest, ConfigurationStatus, HelloReply, HelloRole};
use bts_link::cluster::Cluster;
use bts_link::{Authenticated, LinkLimits};
use serde_bytes::ByteBuf;
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;

use crate::connection::{HELLO_BYTES_MAX, NoHello, read_hello, reply_and_close, send_hello};
use crate::endpoint::{Again, bind};
use crate::handshake::admit_operator;
use crate::operator_link::{next_request, send_reply};
use crate::run_error::RunError;
use crate::settings::Settings;
use state_transfer::StateTransfer;
use stopped_log::StoppedLog;

/// The reason for which clients and peers are refused.
const ENDED: &str = "this configuration of the cluster has ended: a replica was replaced, or is being \
                     replaced. Ask the operator for the next cluster file";

/// How long connections stay open after the last reply, so that the operator can read it.
const CLOSE_DELAY: Duration = Duration::from_millis(300);
const NO_TRANSFER: &str = "no configuration is being transferred";

/// A stopped replica, as the connections of operators share it.
struct StoppedReplica {
    settings: Settings,
    log: StoppedLog,
    /// The transfer of the next initial state. A new transfer replaces an unfinished one.
    transfer: Mutex<Option<StateTransfer>>,
    next: mpsc::Sender<Cluster>,
}

/// Serves operators. Returns the next configuration when its initial state is complete, or `None` if `shutdown` completes first.
pub(crate) async fn serve(
    settings: Settings,
    home: &Path,
    shutdown: impl Future<Output = ()>,
) -> Result<Option<Cluster>, RunError> {
    let log = StoppedLog::open(&settings, home)?;
    let limits = LinkLimits {
        frame_bytes_max: PEER_FRAME_BYTES_MAX,
        ..LinkLimits::default()
    };
    let mut listener = bind(&settings, limits, Again::Yes).await?;
    tracing::warn!(
        "configuration {} has ended: replica {} waits for the next one from the operator (bts admin replace)",
        settings.cluster.configuration().number(),
        settings.id,
    );
    let (sender, mut next) = mpsc::channel(1);
    let replica = Arc::new(StoppedReplica {
        settings,
        log,
        transfer: Mutex::new(None),
        next: sender,
    });
    let mut connections = JoinSet::new();
    tokio::pin!(shutdown);
    let next = loop {
        tokio::select! {
            () = &mut shutdown => break None,
            next = next.recv() => break next,
            Some(_) = connections.join_next() => {}
            accepted = listener.accept() => match accepted {
                Some(peer) => drop(connections.spawn(serve_connection(replica.clone(), peer))),
                None => break None,
            },
        }
    };
    let reason = match next {
        Some(_) => "this replica starts the next configuration of the cluster",
        None => "this replica is stopping",
    };
    listener.shutdown(reason).await;
    connections.shutdown().await;
    Ok(next)
}

async fn serve_connection(replica: Arc<StoppedReplica>, peer: Authenticated) {
    let Authenticated { identity, mut link } = peer;
    link.reader.set_frame_bytes_max(HELLO_BYTES_MAX);
    let hello = match read_hello(&mut link.reader).await {
        Ok(hello) => hello,
        Err(NoHello::ConnectionEnded) => return,
        Err(NoHello::Broke(why)) => return link.closer.close(&why),
    };
    let context = replica.settings.cluster.configuration().signing_context();
    let is_ours = hello.version == PROTOCOL_VERSION && hello.cluster == context.cluster;
    if !is_ours || hello.role != HelloRole::Operator {
        return reply_and_close(link, &HelloReply::Refused(ENDED.into()), ENDED).await;
    }
    if let Err(error) = admit_operator(&replica.settings.cluster, &identity) {
        return reply_and_close(link, &error.reply(), &error.to_string()).await;
    }
    let ack = HelloReply::Ack {
        version: PROTOCOL_VERSION,
        replica: replica.settings.id,
        incarnation: replica.log.incarnation(),
        stream_next: 0,
        position: replica.log.position(),
        run: 0,
    };
    send_hello(&link.writer, &ack);
    while let Some(request) = next_request(&mut link).await {
        send_reply(&link, &replica.answer(request).await);
    }
}

impl StoppedReplica {
    async fn answer(&self, request: AdminRequest) -> AdminReply {
        let reply = match request {
            // The replica has already stopped. The status names the reconfiguration.
            AdminRequest::ConfigurationStatus | AdminRequest::Stop { .. } => {
                Ok(AdminReply::ConfigurationStatus(self.status()))
            }
            AdminRequest::SnapshotHeader => Ok(AdminReply::SnapshotHeader {
                header: self.log.snapshot_header(&self.signer()),
                records: self.log.len(),
            }),
            AdminRequest::Records { skip } => Ok(AdminReply::Records(self.log.page(skip))),
            AdminRequest::Begin { cluster } => self.begin(cluster).await,
            AdminRequest::Part { skip, records } => self.receive(skip, records).await,
            AdminRequest::Finish => self.finish().await,
        };
        reply.unwrap_or_else(AdminReply::Refused)
    }

    fn status(&self) -> ConfigurationStatus {
        let configuration = self.settings.cluster.configuration();
        ConfigurationStatus {
            configuration: configuration.signing_context().configuration,
            number: configuration.number(),
            stopped: Some(self.log.reconfiguration_id()),
        }
    }

    fn signer(&self) -> Signer {
        let context = *self.settings.cluster.configuration().signing_context();
        Signer::new(self.settings.identity.signing_key().clone(), context)
    }

    async fn begin(&self, cluster: String) -> Result<AdminReply, String> {
        let mut transfer = self.transfer.lock().await;
        // Closes the store of an unfinished transfer before its directory is used again.
        *transfer = None;
        let new = StateTransfer::new(&self.settings, self.log.reconfiguration_id(), cluster)?;
        *transfer = Some(new);
        Ok(AdminReply::Received(0))
    }

    async fn receive(&self, skip: u64, records: Vec<ByteBuf>) -> Result<AdminReply, String> {
        let mut transfer = self.transfer.lock().await;
        let transfer = transfer.as_mut().ok_or(NO_TRANSFER)?;
        transfer.add(skip, records).map(AdminReply::Received)
    }

    async fn finish(&self) -> Result<AdminReply, String> {
        let transfer = self.transfer.lock().await.take();
        let cluster = transfer.ok_or(NO_TRANSFER)?.finish()?;
        let next = self.next.clone();
        // Gives the reply time to leave before the listener closes.
        tokio::spawn(async move {
            tokio::time::sleep(CLOSE_DELAY).await;
            let _ = next.send(cluster).await;
        });
        Ok(AdminReply::Started)
    }
}
