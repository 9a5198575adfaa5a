//! Answers the requests on a connection for files, one at a time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bts_core::codec;
use bts_core::file::{
    BLOCK_BYTES, Block, FRAME_BYTES_MAX, FileRef, FileRefusal, FileReply, FileReport, FileRequest,
    Lack, Root,
};
use bts_core::ids::{ClientId, PublicKey, Session, VersionId};
use bts_core::message::Hello;
use bts_link::Link;
use tokio::time::timeout;

use super::index::{Held, Supplier};
use super::{Keeper, PIN_TIME, Phase};
use crate::handshake::check_cluster;

/// The other side ends an idle connection earlier.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// A connection that transfers a block with at least this index gets large windows, if not too many others have them.
const WIDE_FROM: u64 = 4;

/// What the sender of a request is in the current configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sender {
    Replica,
    Operator,
    Client,
}

impl Keeper {
    /// Serves a connection until it ends.
    pub(crate) async fn serve(self: Arc<Self>, key: PublicKey, hello: &Hello, mut link: Link) {
        let cluster = self.state().history.settings.cluster.id();
        if let Err(error) = check_cluster(hello, cluster) {
            return link.closer.close(&error.to_string());
        }
        let session = Session(rand::random());
        let _guard = match self.connections.begin_session(ClientId { key, session }) {
            Ok(guard) => guard,
            Err(too_many) => return link.closer.close(&too_many.to_string()),
        };
        link.reader.set_frame_bytes_max(FRAME_BYTES_MAX);
        let mut wide = None;
        let why = loop {
            let next = async {
                link.writer.drained_to(BLOCK_BYTES).await;
                link.reader.next().await
            };
            let Ok(Ok(Some(frame))) = timeout(IDLE_TIMEOUT, next).await else {
                break "you have sent no request for a long time";
            };
            let Ok(request) = codec::decode_client(&frame) else {
                break "you sent an invalid message";
            };
            let Some(sender) = self.sender(&key) else {
                break "the cluster does not admit your public key";
            };
            if wide.is_none() && index_of(&request) >= WIDE_FROM {
                wide = Arc::clone(&self.wide_connections).try_acquire_owned().ok();
                wide.iter().for_each(|_| link.closer.widen());
            }
            let reply = self.answer((key, sender), request).await;
            let reply = reply.unwrap_or_else(FileReply::Refused);
            let encode = |buffer: &mut Vec<u8>| codec::encode_into(&reply, buffer);
            if link.writer.try_send_with(encode).is_err() {
                return;
            }
        };
        link.closer.close(why);
    }

    fn sender(&self, key: &PublicKey) -> Option<Sender> {
        let state = self.state();
        let configuration = state.history.settings.cluster.configuration();
        let policy = configuration.policy();
        match configuration.replica_of(key) {
            Some(_) => Some(Sender::Replica),
            None if policy.operators.contains(key) => Some(Sender::Operator),
            None => policy.admits(key).then_some(Sender::Client),
        }
    }

    async fn answer(
        self: &Arc<Self>,
        (key, sender): (PublicKey, Sender),
        request: FileRequest,
    ) -> Result<FileReply, FileRefusal> {
        let phase = self.state().phase;
        match request {
            request if phase == Phase::Lying => Ok(lie_about_files(&request)),
            FileRequest::Get(file, index) if sender == Sender::Replica => {
                self.get(file, index).await
            }
            _ if phase != Phase::Serving => Err(FileRefusal::NotYet),
            FileRequest::Get(file, index) => self.get_for_client(key, sender, file, index).await,
            FileRequest::Put {
                anchor,
                root,
                block,
            } => self.put(key, (anchor, root), block).await,
            FileRequest::Pin if sender == Sender::Operator => Ok(self.pin()),
            FileRequest::Pin => Err(FileRefusal::Forbidden),
            FileRequest::Report => self.report(&key, sender),
        }
    }

    async fn put(
        self: &Arc<Self>,
        writer: PublicKey,
        (anchor, root): (VersionId, Root),
        block: Option<(u64, Block)>,
    ) -> Result<FileReply, FileRefusal> {
        if anchor.creator() != Some(&writer) {
            return Err(FileRefusal::Forbidden);
        }
        let file = {
            let state = self.state();
            let is_member = state.history.settings.id().is_some();
            let file = state.index.anchored(&anchor, root);
            file.filter(|_| is_member).ok_or(FileRefusal::NotYet)?
        };
        let name = file.name();
        let storing = move |keeper: &Self| keeper.store(&file, block, Supplier::Writer);
        match self.on_disk(storing).await? {
            Held::Part(chain) => {
                self.state().index.on_writer(&name, Instant::now());
                Ok(FileReply::Has(chain.index()))
            }
            Held::Whole => Ok(FileReply::Stored),
            Held::Unknown => Err(FileRefusal::NotYet),
        }
    }

    /// A client cannot tell a file that it may not read from one that does not exist. Operators read all files, for backups.
    async fn get_for_client(
        self: &Arc<Self>,
        key: PublicKey,
        sender: Sender,
        file: FileRef,
        index: u64,
    ) -> Result<FileReply, FileRefusal> {
        let name = file.name();
        let may_read = {
            let state = self.state();
            // The anchors of a replica that was removed are out of date.
            if state.history.settings.id().is_none() {
                return Err(FileRefusal::NotYet);
            }
            let policy = state.history.settings.cluster.configuration().policy();
            !policy.forbids_space(&key, &file.space, false)
                && state.index.get(&name).is_some_and(|it| it.lets_read(key))
        };
        if !may_read && sender != Sender::Operator {
            return Ok(FileReply::Lacks(Lack::Absent));
        }
        let reply = self.get(file, index).await?;
        if reply == FileReply::Lacks(Lack::Unsettled) {
            self.state().index.on_reader(&name, Instant::now());
            self.fetch_now.notify_one();
        }
        Ok(reply)
    }

    async fn get(self: &Arc<Self>, file: FileRef, index: u64) -> Result<FileReply, FileRefusal> {
        let name = file.name();
        if index >= file.root.blocks() {
            return Ok(FileReply::Lacks(Lack::Absent));
        }
        if let Some(block) = self.on_disk(move |it| it.read(&file, index)).await? {
            return Ok(FileReply::Block(block));
        }
        let state = self.state();
        Ok(FileReply::Lacks(match state.index.get(&name) {
            // The file was completed just after the read.
            Some(entry) if entry.held == Held::Whole => return Err(FileRefusal::NotYet),
            _ if !state.has_current_anchors => Lack::Unsettled,
            Some(entry) => entry.lack,
            None => Lack::Absent,
        }))
    }

    fn pin(&self) -> FileReply {
        let now = Instant::now();
        let (number, until) = &mut self.state().pin;
        if *until <= now {
            *number = rand::random();
        }
        *until = now + PIN_TIME;
        FileReply::Pinned(*number)
    }

    fn report(&self, client: &PublicKey, sender: Sender) -> Result<FileReply, FileRefusal> {
        let state = self.state();
        let index = &state.index;
        let mut report = FileReport {
            used_bytes: vec![(*client, index.charged_to(client))],
            quota_bytes: index.limits.per_client,
            ..FileReport::default()
        };
        if sender == Sender::Operator {
            if !state.has_current_anchors {
                return Err(FileRefusal::NotYet);
            }
            report.used_bytes.extend(index.largest_charges());
            report.has_files = !index.is_empty();
            report.uncopied_bytes = index.uncopied_bytes();
        }
        Ok(FileReply::Report(report))
    }
}

fn index_of(request: &FileRequest) -> u64 {
    match request {
        FileRequest::Get(_, index) => *index,
        FileRequest::Put { block, .. } => block.as_ref().map_or(0, |it| it.0),
        FileRequest::Pin | FileRequest::Report => 0,
    }
}

/// Returns the reply of a faulty replica, which acknowledges all files, and sends wrong bytes.
#[doc(hidden)]
pub fn lie_about_files(request: &FileRequest) -> FileReply {
    match request {
        FileRequest::Put { .. } => FileReply::Stored,
        FileRequest::Get(file, index) => FileReply::Block(Block {
            next: file.root.hash,
            bytes: vec![0xee; file.root.block_bytes(*index)],
        }),
        FileRequest::Pin => FileReply::Pinned(0),
        FileRequest::Report => FileReply::Report(FileReport::default()),
    }
}
