//! A search in a binary tree. Each operation claims one node, and commits its two children, or none
//! if the node is a leaf.

use bts_client::{Error, Field, Tuple};

use crate::error::BenchError;
use crate::tuples::{Tag, any_of, tuple};
use crate::worker::{Histogram, Worker};

/// The depth of a root. Half of the nodes of a tree are leaves, but a measurement may end before it
/// reaches them. The trees are therefore small, and the last leaf of each tree spawns the next root.
const DEPTH: u64 = 4;
/// The nodes are numbered as in a binary heap, from 1.
const ROOT: u64 = 1;
const FIRST_LEAF: u64 = 1 << DEPTH;
const LAST_LEAF: u64 = 2 * FIRST_LEAF - 1;

/// Adds one root, and expands the nodes of all workers.
pub(super) async fn search(worker: &Worker) -> Result<Histogram, BenchError> {
    worker.space.out(node(worker, ROOT)).await?;
    Ok(worker.repeat(|| expand(worker)).await?)
}

/// Removes the nodes that are left, so that the next load begins with its own roots.
pub(super) async fn clean(worker: &Worker) -> Result<(), Error> {
    let nodes = any_of(Tag::Node, 0);
    worker.space.take_up_to(usize::MAX, &nodes).await.map(drop)
}

async fn expand(worker: &Worker) -> Result<(), Error> {
    let claim = worker.space.claim(any_of(Tag::Node, 0)).await?;
    let number = match claim.tuple().0[2] {
        Field::Int(number) => u64::try_from(number).unwrap_or(FIRST_LEAF),
        _ => FIRST_LEAF,
    };
    let children = match number {
        ..FIRST_LEAF => vec![2 * number, 2 * number + 1],
        LAST_LEAF => vec![ROOT],
        _ => Vec::new(),
    };
    let children = children.into_iter().map(|child| node(worker, child));
    claim.commit(children).await
}

fn node(worker: &Worker, number: u64) -> Tuple {
    tuple(Tag::Node, 0, number, worker.common.size)
}
