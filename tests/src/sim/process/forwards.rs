//! Carries the blocks that replicas forward, and checks: a correct replica forwards and
//! accepts blocks only while their writer is connected, forwards only those that it has got under
//! the same lease, and at most twice as many.

use bts_core::file::{FileReply, FileRequest, WINDOW_BLOCKS};
use bts_core::ids::{PublicKey, ReplicaId, VersionId};
use bts_core::replicator::{Connection, Forwarding, Input};

use crate::sim::world::World;

impl World {
    /// Ends a client's connection for files at all replicas.
    pub(crate) fn close_for_files(&mut self, connection: Connection) {
        self.replicators_mut().closed.insert(connection);
        let ids: Vec<_> = self.replicas.keys().copied().collect();
        for id in ids {
            self.tell_replicator(id, Input::Closed(connection));
        }
    }

    /// Notes a request that reaches a replica. Returns whether the replica may obey it, as far as
    /// says.
    pub(crate) fn note_upload(
        &mut self,
        id: ReplicaId,
        connection: Connection,
        from: PublicKey,
        request: &FileRequest,
    ) -> bool {
        match request {
            FileRequest::Put {
                anchor,
                block,
                predecessor,
                ..
            } => {
                let seen = self
                    .file_host(id)
                    .uploads
                    .entry(anchor.clone())
                    .or_default();
                seen.writer = Some(connection);
                seen.predecessors.extend(predecessor);
                seen.offered.extend(block.iter().map(|(index, _)| index));
                true
            }
            FileRequest::Forward { anchor, block, .. } => {
                let seen = self
                    .file_host(id)
                    .uploads
                    .entry(anchor.clone())
                    .or_default();
                seen.offered.push(block.0);
                seen.predecessors.contains(&from) && self.has_writer(id, anchor)
            }
            _ => true,
        }
    }

    pub(crate) fn forward_block(
        &mut self,
        id: ReplicaId,
        forwarding: Forwarding,
        request: FileRequest,
    ) {
        let queues = &mut self.file_host(id).forwards;
        let queue = queues.entry(forwarding.to).or_default();
        queue.push_back((forwarding, request.clone()));
        let open = queue.len();
        if let Err(what) = self.check_forward(id, &request, open) {
            self.violation(format!("{id} forwards {what}"));
        }
        if open == 1 {
            self.carry(id, forwarding, request);
        }
    }

    fn has_writer(&self, id: ReplicaId, anchor: &VersionId) -> bool {
        let replicators = self.replicators();
        let writer = replicators.hosts[&id].uploads[anchor].writer;
        writer.is_some_and(|writer| !replicators.closed.contains(&writer))
    }

    fn check_forward(
        &mut self,
        id: ReplicaId,
        request: &FileRequest,
        open: usize,
    ) -> Result<(), &'static str> {
        let FileRequest::Forward { anchor, block, .. } = request else {
            return Err("no block");
        };
        let seen = self
            .file_host(id)
            .uploads
            .entry(anchor.clone())
            .or_default();
        seen.forwarded += 1;
        if !seen.offered.contains(&block.0) {
            return Err("a block that it has not got under this lease");
        }
        if seen.forwarded > 2 * seen.offered.len() {
            return Err("more than twice the blocks that it has got");
        }
        if !self.has_writer(id, anchor) {
            return Err("a block whose writer has left");
        }
        if open > WINDOW_BLOCKS {
            return Err("more blocks than a window holds");
        }
        Ok(())
    }

    /// Brings the first request of a queue to the successor.
    fn carry(&mut self, id: ReplicaId, forwarding: Forwarding, mut request: FileRequest) {
        let mut delay_us = self.replicators().setup.block_us;
        if let Some(liar) = self.replicators().hosts[&id].forwarding_liar {
            delay_us += liar.spoil(&mut request);
        }
        let mut replicas = self.replicas.iter();
        let Some((&to, _)) = replicas.find(|(_, node)| node.host.key == forwarding.to) else {
            return self.violation(format!("{id} forwards a block to a client"));
        };
        let still_runs = self.process_of(id);
        self.after_in(id, delay_us, move |world| {
            let asker = (world.new_connection(), world.replicas[&id].host.key);
            world.ask_about_files(asker, to, request, move |world, reply| {
                if still_runs(world) {
                    world.after_in(id, 1, move |world| world.end_forward(id, forwarding, reply));
                }
            });
        });
    }

    fn end_forward(&mut self, id: ReplicaId, forwarding: Forwarding, reply: Option<FileReply>) {
        let queues = &mut self.file_host(id).forwards;
        let queue = queues.entry(forwarding.to).or_default();
        queue.pop_front();
        if let Some((next, request)) = queue.front().cloned() {
            self.carry(id, next, request);
        }
        self.tell_replicator(id, Input::Forwarded(forwarding, reply));
    }
}
