//! Stands for the disks on which the replicas keep files. The anchors are those of the real replicas. The correct replicas share one
//! copy of each file, as if they repaired each other at once. Tests with processes cover the real disks.

use std::collections::BTreeMap;

use bts_core::file::{
    Block, Chain, FileRef, FileRefusal, FileReply, FileReport, FileRequest, Lack,
};
use bts_core::ids::{PublicKey, ReplicaId, VersionId};
use bts_core::replica::Replica;

use crate::sim::world::World;

#[derive(Debug)]
pub(super) struct Files {
    liar: Option<ReplicaId>,
    quota_bytes: u64,
    /// The client key of each process.
    keys: BTreeMap<usize, PublicKey>,
    stored: BTreeMap<FileRef, Stored>,
}

#[derive(Debug)]
struct Stored {
    chain: Chain,
    blocks: Vec<Block>,
    /// The entries that have named the file.
    anchors: Vec<VersionId>,
}

impl Files {
    pub(super) fn new(liar: Option<ReplicaId>, quota_bytes: u64) -> Self {
        Self {
            liar,
            quota_bytes,
            keys: BTreeMap::new(),
            stored: BTreeMap::new(),
        }
    }

    pub(super) fn admit(&mut self, process: usize, key: PublicKey) {
        self.keys.insert(process, key);
    }

    /// Returns the reply of a replica to a process, unless the replica is down.
    pub(super) fn answer(
        &mut self,
        world: &World,
        (process, to): (usize, ReplicaId),
        request: &FileRequest,
    ) -> Option<FileReply> {
        if self.liar == Some(to) {
            return Some(bts_replica::lie_about_files(request));
        }
        let replica = world.running_replica(to)?;
        let client = *self.keys.get(&process)?;
        Some(match request {
            FileRequest::Put {
                anchor,
                root,
                block,
            } => {
                let mut anchors = replica.anchors_in(anchor).into_iter();
                match anchors.find(|it| it.file.root == *root) {
                    Some(found) => self.put(replica, (found.file, anchor), block.as_ref()),
                    None => FileReply::Refused(FileRefusal::NotYet),
                }
            }
            FileRequest::Get(file, index) => {
                let stored = self
                    .stored
                    .get(file)
                    .filter(|it| it.is_anchored(replica, file));
                match stored.and_then(|it| it.blocks.get(*index as usize)) {
                    Some(block) => FileReply::Block(block.clone()),
                    None => FileReply::Lacks(Lack::Absent),
                }
            }
            FileRequest::Pin => FileReply::Refused(FileRefusal::Forbidden),
            FileRequest::Report => FileReply::Report(FileReport {
                used_bytes: vec![(client, self.used(replica, client))],
                quota_bytes: self.quota_bytes,
                ..FileReport::default()
            }),
        })
    }

    fn put(
        &mut self,
        replica: &Replica,
        (file, anchor): (FileRef, &VersionId),
        block: Option<&(u64, Block)>,
    ) -> FileReply {
        let quota = self.quota_bytes;
        let is_charged = self
            .stored
            .get(&file)
            .is_some_and(|it| it.is_anchored(replica, &file));
        if !is_charged && self.used(replica, file.author) + file.root.charged_bytes() > quota {
            return FileReply::Refused(FileRefusal::QuotaFull { quota });
        }
        let chain = Chain::new(file.root);
        let stored = self.stored.entry(file).or_insert_with(|| Stored {
            chain,
            blocks: Vec::new(),
            anchors: Vec::new(),
        });
        if !stored.anchors.contains(anchor) {
            stored.anchors.push(anchor.clone());
        }
        if let Some((_, block)) = block.filter(|it| it.0 == stored.chain.index()) {
            let block = stored.chain.accept(block.clone());
            stored
                .blocks
                .push(block.expect("the client is correct").into_block());
        }
        match stored.chain.is_complete() {
            true => FileReply::Stored,
            false => FileReply::Has(stored.chain.index()),
        }
    }

    fn used(&self, replica: &Replica, client: PublicKey) -> u64 {
        let own = self.stored.iter().filter(|it| it.0.author == client);
        let charged = own.filter(|(file, it)| it.is_anchored(replica, file));
        charged.map(|it| it.0.root.charged_bytes()).sum()
    }
}

impl Stored {
    fn is_anchored(&self, replica: &Replica, file: &FileRef) -> bool {
        let mut anchors = self.anchors.iter().flat_map(|it| replica.anchors_in(it));
        anchors.any(|it| it.file == *file)
    }
}
