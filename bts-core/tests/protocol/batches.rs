//! Compares Merkle batches of any size, and the proposers of ballots, with their definitions.

use bts_core::codec;
use bts_core::consensus::ballot::proposer;
use bts_core::crypto::batch::{PathStep, build, root};
use bts_core::hash::{Digest, Domain, Hasher};
use bts_core::ids::{Ballot, ReplicaId};
use bts_core::limits::MERKLE_PATH_MAX;
use bts_core::quorum::ClusterSize;
use proptest::prelude::*;
use proptest::sample::Index;

use crate::support::{WRITER, check_property, edited, id_in};

fn pair(left: Digest, right: Digest) -> Digest {
    Hasher::new(Domain::Node)
        .part(&left.0)
        .part(&right.0)
        .finish()
}

/// Returns the root as docs/wire.md defines it: nodes are paired from the left, and a single last
/// one moves up.
fn literal_root(mut level: Vec<Digest>) -> Digest {
    while level.len() > 1 {
        let pairs = level.chunks(2);
        level = pairs
            .map(|nodes| match nodes {
                [left, right] => pair(*left, *right),
                single => single[0],
            })
            .collect();
    }
    level[0]
}

#[test]
fn batch_altered_merkle_paths_are_invalid() {
    let digests =
        prop::collection::vec(prop::array::uniform32(any::<u8>()).prop_map(Digest), 1..70);
    let strategy = (digests, any::<Index>(), any::<Index>(), 0..256_usize);
    let test = |(leaves, at, step, bit): (Vec<Digest>, Index, Index, usize)| {
        let (top, paths) = build(&leaves);
        prop_assert_eq!(top, literal_root(leaves.clone()));
        for (leaf, path) in leaves.iter().zip(&paths) {
            prop_assert!(path.len() <= 7 && path.len() <= MERKLE_PATH_MAX);
            prop_assert_eq!(root(*leaf, path), Some(top));
        }
        let (leaf, path) = (*at.get(&leaves), at.get(&paths).clone());
        let mut other_leaf = leaf;
        other_leaf.0[bit / 8] ^= 1 << (bit % 8);
        prop_assert_ne!(root(other_leaf, &path), Some(top));
        let longer = edited(&path, |path| {
            path.push(PathStep {
                left: false,
                sibling: leaf,
            })
        });
        prop_assert_ne!(root(leaf, &longer), Some(top));
        if !path.is_empty() {
            let step = step.index(path.len());
            let mut altered = path.clone();
            altered[step].sibling.0[bit / 8] ^= 1 << (bit % 8);
            prop_assert_ne!(root(leaf, &altered), Some(top));
            let mut shorter = path;
            shorter.remove(step);
            prop_assert_ne!(root(leaf, &shorter), Some(top));
        }
        Ok(())
    };
    check_property(128, 1, &strategy, test);
}

/// An inner node of a batch cannot pass for a message, nor a message for an inner node.
#[test]
fn batch_inner_nodes_and_messages_have_different_hashes() {
    let [one, two] = [Digest([1; 32]), Digest([2; 32])];
    let (top, _) = build(&[one, two]);
    assert_eq!(top, pair(one, two));
    assert_ne!(top, pair(two, one));
    let as_leaf = Hasher::new(Domain::Leaf).part(&one.0).part(&two.0).finish();
    assert_ne!(top, as_leaf);
}

/// The proposer of ballot `b` is replica `((h(id) mod n) + (b-1) mod (f+1)) mod n`. The test
/// computes this with 128 bits, so that nothing overflows.
#[test]
fn ballot_proposer_is_as_defined() {
    for (n, f) in [(1, 0), (4, 1), (6, 1), (7, 2), (40, 13)] {
        let size = ClusterSize::new(n, f).unwrap();
        for seq in 0..20 {
            let id = id_in("jobs", WRITER, seq);
            let hash = Hasher::new(Domain::Proposer).part(&codec::encode(&id));
            let hash = hash.finish();
            for ballot in [1, 2, 3, 4, u32::MAX] {
                let turn = u128::from(ballot - 1) % (f as u128 + 1);
                let expected = (u128::from(hash.head()) + turn) % n as u128;
                let built = proposer(size, &id, Ballot(ballot));
                assert_eq!(built, ReplicaId(expected as u16));
            }
        }
    }
}
