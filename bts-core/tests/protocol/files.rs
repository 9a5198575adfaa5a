//! Chains of blocks, anchors, and an exhaustive check of the rule by which a replica calls a file absent.

use bts_core::configuration::{Configuration, Policy};
use bts_core::file::{
    BLOCK_BYTES, Block, Chain, ChainBuilder, FileRef, FileRefusal, FileReply, FileReport,
    FileRequest, Inheritance, Lack, Lacking, Root, is_absent,
};
use bts_core::ids::{ClusterId, PublicKey};

use crate::samples::{Named, Samples};

impl Samples {
    pub(crate) fn file_requests(&self) -> Vec<Named<FileRequest>> {
        let (root, mut blocks) = file(3);
        let anchor = self.entry.id.clone();
        let file = FileRef {
            space: anchor.space().files(),
            author: *anchor.origin(),
            root,
        };
        let block = blocks.pop().map(|it| (0, it));
        vec![
            (
                "file.put",
                FileRequest::Put {
                    anchor,
                    root,
                    block,
                },
            ),
            ("file.get", FileRequest::Get(file, 0)),
            ("file.pin", FileRequest::Pin),
            ("file.ask_report", FileRequest::Report),
        ]
    }

    pub(crate) fn file_replies(&self) -> Vec<Named<FileReply>> {
        let report = FileReport {
            used_bytes: vec![(*self.entry.id.origin(), 70_000)],
            quota_bytes: 1 << 30,
            has_files: true,
            uncopied_bytes: 9,
        };
        vec![
            ("file.has", FileReply::Has(2)),
            ("file.stored", FileReply::Stored),
            ("file.block", FileReply::Block(file(3).1.remove(0))),
            ("file.lacks", FileReply::Lacks(Lack::Absent)),
            ("file.pinned", FileReply::Pinned(7)),
            ("file.report", FileReply::Report(report)),
            (
                "file.refused",
                FileReply::Refused(FileRefusal::QuotaFull { quota: 1 << 30 }),
            ),
        ]
    }
}

fn file(length: usize) -> (Root, Vec<Block>) {
    let bytes = Vec::from_iter((0..length).map(|it| (it % 251) as u8));
    let mut builder = ChainBuilder::default();
    bytes.chunks(BLOCK_BYTES).for_each(|it| builder.push(it));
    let links = builder.finish();
    let block = |(bytes, index): (&[u8], u64)| links.block(index, bytes.into());
    let blocks = bytes.chunks(BLOCK_BYTES).zip(0..).map(block).collect();
    (links.root(), blocks)
}

fn accepts(root: Root, blocks: &[Block]) -> bool {
    let mut chain = Chain::new(root);
    blocks.iter().all(|it| chain.accept(it.clone()).is_some()) && chain.is_complete()
}

#[test]
fn r813_chain_accepts_only_the_blocks_of_its_file() {
    for length in [0, 1, BLOCK_BYTES, BLOCK_BYTES + 1, 3 * BLOCK_BYTES] {
        let (root, blocks) = file(length);
        assert!(accepts(root, &blocks), "{length}");
    }
    let (root, blocks) = file(2 * BLOCK_BYTES + 9);
    let changes: [fn(&mut Vec<Block>); 5] = [
        |it| it[1].bytes[7] ^= 1,
        |it| it[0].next.0[0] ^= 1,
        |it| it.swap(0, 1),
        |it| it[2].bytes.push(0),
        |it| it.push(it[2].clone()),
    ];
    for change in changes {
        let mut changed = blocks.clone();
        change(&mut changed);
        assert!(!accepts(root, &changed));
    }
    let length = 2 * BLOCK_BYTES as u64;
    assert!(!accepts(Root { length, ..root }, &blocks[..2]), "a prefix");
}

fn key(number: u32) -> PublicKey {
    PublicKey([number as u8; 32])
}

fn configuration(first: u32) -> Configuration {
    let keys = (first..first + 4).map(key).collect();
    Configuration::new(ClusterId([0; 32]), 0, keys, 1, Policy::default()).expect("a configuration")
}

/// Returns all answers that may have arrived when the replicas in `correct_holders` have a file. Only liars call it absent.
fn answers(replicas: u32, correct_holders: u32, liars: u32) -> impl Iterator<Item = Lacking> {
    let sets = (0..1u32 << replicas).filter(move |it| it & correct_holders == 0);
    sets.map(move |set| {
        let answer = |it: u32| match liars >> it & 1 {
            1 => (key(it), Lack::Absent),
            _ => (key(it), Lack::Unsettled),
        };
        (0..replicas)
            .filter(|it| set >> it & 1 == 1)
            .map(answer)
            .collect()
    })
}

/// Replicas 0 to 3 have acknowledged a file, and then 0 to 4 of them are replaced. Each configuration has up to one liar.
#[test]
fn r815_no_correct_replica_calls_an_acknowledged_file_absent() {
    let previous = configuration(0);
    for replaced in 0..=4 {
        let current = configuration(replaced);
        let inherited = match replaced {
            0 => Inheritance::Copied,
            _ => Inheritance::From(&previous),
        };
        let is_tolerated = |liars: &u32| {
            (liars & 0b1111).count_ones() <= 1 && (liars >> replaced).count_ones() <= 1
        };
        for liars in (0..1 << (replaced + 4)).filter(is_tolerated) {
            for acknowledged in (0..16u32).filter(|it| it.count_ones() >= 3) {
                let mut all = answers(replaced + 4, acknowledged & !liars, liars);
                assert_eq!(all.find(|it| is_absent(it, &current, inherited)), None);
            }
        }
    }
    let mut after_restore = answers(4, 0b0001, 0b0010);
    assert!(!after_restore.any(|it| is_absent(&it, &previous, Inheritance::Unknown)));
}

#[test]
fn r815_correct_replicas_suffice_to_call_a_file_absent() {
    let (previous, current) = (configuration(0), configuration(2));
    let from = Inheritance::From(&previous);
    let mut lacking = Lacking::from([1, 2, 3, 4].map(|it| (key(it), Lack::Unsettled)));
    assert!(is_absent(&lacking, &current, from));
    // The replaced replicas are gone, but others have asked them before.
    lacking.remove(&key(1));
    assert!(!is_absent(&lacking, &current, from));
    lacking.extend([3, 4].map(|it| (key(it), Lack::Absent)));
    assert!(is_absent(&lacking, &current, from));
}
