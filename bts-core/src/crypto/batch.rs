//! Merkle trees. The signature of a root covers all messages in the tree. The leaf of a single message is its own root.

use serde::{Deserialize, Serialize};

use crate::hash::{Digest, Domain, Hasher};
use crate::limits::MERKLE_PATH_MAX;

/// One step on the path from a leaf to the root.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathStep {
    /// Whether the sibling is on the left.
    pub left: bool,
    pub sibling: Digest,
}

/// Returns the root of the tree over these leaves, and the path of each leaf. There must be at least one leaf. A node without a
/// sibling moves up unchanged.
pub fn build(leaves: &[Digest]) -> (Digest, Vec<Vec<PathStep>>) {
    let depth = leaves.len().next_power_of_two().trailing_zeros() as usize;
    let mut paths: Vec<_> = leaves.iter().map(|_| Vec::with_capacity(depth)).collect();
    let mut level = leaves.to_vec();
    for height in 0..depth {
        for (leaf, path) in paths.iter_mut().enumerate() {
            let own = leaf >> height;
            path.extend(level.get(own ^ 1).map(|&sibling| PathStep {
                left: own % 2 == 1,
                sibling,
            }));
        }
        let join = |pair: &[Digest]| pair.iter().copied().reduce(node);
        level = level.chunks(2).filter_map(join).collect();
    }
    let root = level.first().expect("a batch has at least one message");
    (*root, paths)
}

/// Returns the root that follows from a leaf and its path, or `None` if the path is longer than allowed.
pub fn root(leaf: Digest, path: &[PathStep]) -> Option<Digest> {
    if path.len() > MERKLE_PATH_MAX {
        return None;
    }
    Some(path.iter().fold(leaf, |hash, step| match step.left {
        true => node(step.sibling, hash),
        false => node(hash, step.sibling),
    }))
}

fn node(left: Digest, right: Digest) -> Digest {
    Hasher::new(Domain::Node)
        .part(&left.0)
        .part(&right.0)
        .finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leaf(number: u64) -> Digest {
        Hasher::new(Domain::Leaf).number(number).finish()
    }

    #[test]
    fn batch_every_leaf_leads_to_the_root() {
        for size in 1..=33 {
            let leaves: Vec<_> = (0..size).map(leaf).collect();
            let (top, paths) = build(&leaves);
            for (leaf, path) in leaves.iter().zip(&paths) {
                assert_eq!(root(*leaf, path), Some(top), "size {size}");
            }
            assert_ne!(root(leaf(99), &paths[0]), Some(top));
        }
    }

    #[test]
    fn batch_of_one_is_its_leaf() {
        assert_eq!(build(&[leaf(1)]), (leaf(1), vec![vec![]]));
    }
}
