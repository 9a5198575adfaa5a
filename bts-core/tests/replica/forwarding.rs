//! How the uploads of several authors share the links between replicas.

use std::collections::VecDeque;
use std::sync::Arc;

use bts_core::file::{
    Anchor, AnchorState, BLOCK_BYTES, Block, Chain, FileRef, FileRefusal, FileReply, FileRequest,
    Links, Successor, VerifiedBlock,
};
use bts_core::hash::Digest;
use bts_core::ids::{Lsn, PublicKey, Seq, Session, SpaceName, VersionId};
use bts_core::replica::EntryAnchors;
use bts_core::replicator::{Action, Connection, Disk, Held, Input, Limits, Listing, Replicator};
use bts_core::time::Time;
use bts_test_signing::{Keys, key, public};

const BLOCKS: u64 = 20;

#[test]
fn r821_author_with_many_uploads_gets_no_more_turns_than_another() {
    let uploads = [
        Upload::new(7, 1),
        Upload::new(7, 2),
        Upload::new(7, 3),
        Upload::new(8, 4),
    ];
    let mut fixture = Fixture::new(&uploads);
    for upload in &uploads {
        for index in 0..8 {
            fixture.put(upload, Some(index), None);
            fixture.run_disk();
        }
    }
    let successor = Successor {
        key: fixture.keys.key(2),
        blocks: 0,
    };
    for upload in &uploads {
        fixture.put(upload, None, Some(successor));
    }
    let numbers: Vec<_> = fixture
        .run_disk()
        .iter()
        .map(|anchor| anchor.seq().0)
        .collect();
    assert_eq!(numbers[..10], [1, 4, 1, 4, 2, 4, 3, 4, 1, 4]);
}

#[test]
fn r821_forwarded_block_never_waits_behind_many_writes_of_its_author() {
    let uploads = [Upload::new(7, 1)];
    let upload = &uploads[0];
    for (sender, writes_ahead, is_refused) in [(1, 1, false), (1, 10, true), (3, 1, true)] {
        let mut fixture = Fixture::new(&uploads);
        fixture.put(upload, None, None);
        fixture.run_disk();
        for index in 0..writes_ahead {
            fixture.put(upload, Some(index), None);
        }
        let forward = FileRequest::Forward {
            anchor: upload.entry.clone(),
            root: upload.links.root(),
            block: upload.block(writes_ahead),
        };
        fixture.request(fixture.keys.key(sender), forward);
        let refusal = matches!(
            fixture.actions.back(),
            Some(Action::Reply(_, FileReply::Refused(FileRefusal::NotYet)))
        );
        assert_eq!(refusal, is_refused, "from {sender}, behind {writes_ahead}");
    }
}

/// Replica 0, whose predecessor is replica 1.
struct Fixture {
    keys: Keys,
    replicator: Replicator,
    actions: VecDeque<Action>,
    connections: u64,
}

impl Fixture {
    fn new(uploads: &[Upload]) -> Self {
        let keys = Keys::new(0..4, 1);
        let configuration = Arc::clone(&keys.configuration);
        let limits = Limits {
            disk_bytes: 1 << 40,
            total_bytes: 1 << 38,
            client_bytes: 1 << 30,
        };
        let replicator =
            Replicator::new(key(0), Arc::clone(&configuration), Listing::new(), limits);
        let mut fixture = Self {
            keys,
            replicator,
            actions: VecDeque::new(),
            connections: 0,
        };
        fixture.handle(Input::Started(
            configuration,
            uploads.iter().map(Upload::lease).collect(),
        ));
        fixture
    }

    fn put(&mut self, upload: &Upload, index: Option<u64>, successor: Option<Successor>) {
        let put = FileRequest::Put {
            anchor: upload.entry.clone(),
            root: upload.links.root(),
            block: index.map(|index| upload.block(index)),
            predecessor: Some(self.keys.key(1)),
            successor,
        };
        self.request(upload.author, put);
    }

    fn request(&mut self, from: PublicKey, request: FileRequest) {
        self.connections += 1;
        self.handle(Input::Request(Connection(self.connections), from, request));
    }

    /// Returns the lease of each block that was forwarded.
    fn run_disk(&mut self) -> Vec<VersionId> {
        let mut forwarded = Vec::new();
        while let Some(action) = self.actions.pop_front() {
            match action {
                Action::Run(operation) => self.handle(Input::Done(operation.run(&NullDisk))),
                Action::Forward(_, FileRequest::Forward { anchor, .. }) => forwarded.push(anchor),
                _ => {}
            }
        }
        forwarded
    }

    fn handle(&mut self, input: Input) {
        let mut actions = Vec::new();
        self.replicator.handle(Time::ZERO, input, &mut actions);
        self.actions.extend(actions);
    }
}

/// A file whose bytes all equal its number.
struct Upload {
    author: PublicKey,
    number: u8,
    entry: VersionId,
    links: Links,
}

impl Upload {
    fn new(author: u8, number: u8) -> Self {
        let author = public(&key(author));
        let space = SpaceName::new("a").expect("a name").files();
        Self {
            author,
            number,
            entry: VersionId::written(space, author, Session(1), Seq(number.into())),
            links: Links::of(&vec![number; BLOCKS as usize * BLOCK_BYTES]),
        }
    }

    fn block(&self, index: u64) -> (u64, Block) {
        (
            index,
            self.links.block(index, vec![self.number; BLOCK_BYTES]),
        )
    }

    fn lease(&self) -> EntryAnchors {
        let file = FileRef {
            space: self.entry.space().clone(),
            author: self.author,
            root: self.links.root(),
        };
        let anchor = Anchor {
            file,
            readers: None,
            state: AnchorState::Provisional,
        };
        EntryAnchors {
            entry: self.entry.clone(),
            anchors: vec![anchor],
            lsn: Lsn(0),
        }
    }
}

/// Accepts all blocks, and returns empty ones.
struct NullDisk;

impl Disk for NullDisk {
    fn examine(&self, file: &FileRef) -> Result<Held, FileRefusal> {
        Ok(Held::Part(Chain::new(file.root)))
    }

    fn append(&self, _: &Digest, _: VerifiedBlock, chain: Chain) -> Result<Held, FileRefusal> {
        Ok(Held::Part(chain))
    }

    fn read(&self, file: &FileRef, _: u64) -> Result<Option<Block>, FileRefusal> {
        Ok(Some(Block {
            next: file.root.hash,
            bytes: Vec::new(),
        }))
    }

    fn delete(&self, _: &Digest) -> Result<(), FileRefusal> {
        Ok(())
    }
}
