//! The computations of `bts bench --workers`. Each is a function from a node to its new tuples.

use std::hint::black_box;
use std::time::{Duration, Instant};

/// Whether the tuple is a node or an output, and the state of the search.
pub(crate) type Item = (bool, u64, u64, u64, u64);

const NODE: bool = true;
const OUTPUT: bool = false;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Problem {
    /// This many independent inputs, each with one output.
    Backlog(u64),
    /// A binary tree of this depth, with an output for each leaf.
    Tree(u64),
    /// The n-queens problem. Only the solutions with a queen in the first corner are outputs.
    Queens(u64),
    /// A binary tree with this many nodes, each of which costs this many rounds of arithmetic. One
    /// node in 4,096 has an output.
    Busy { nodes: u64, rounds: u64 },
}

impl Problem {
    /// Returns the tree whose nodes each take `each`, and together `total`.
    pub(crate) fn busy(each: Duration, total: Duration) -> Self {
        const SAMPLE: u32 = 20_000_000;
        let began = Instant::now();
        spin(SAMPLE.into());
        let rounds = (each * SAMPLE).div_duration_f64(began.elapsed()) as u64;
        let nodes = total.div_duration_f64(each) as u64;
        Self::Busy { nodes, rounds }
    }

    pub(crate) fn roots(self) -> Vec<Item> {
        match self {
            Self::Backlog(inputs) => (0..inputs).map(|input| (NODE, input, 0, 0, 0)).collect(),
            Self::Tree(_) | Self::Busy { .. } => vec![(NODE, 1, 0, 0, 0)],
            Self::Queens(_) => vec![(NODE, 0, 0, 0, 0)],
        }
    }

    /// The nodes of a tree are numbered as in a binary heap.
    pub(crate) fn step(self, node @ (_, number, ..): Item) -> Vec<Item> {
        let output = (OUTPUT, number, 0, 0, 0);
        let children = [0, 1].map(|bit| (NODE, 2 * number + bit, 0, 0, 0));
        match self {
            Self::Backlog(_) => vec![output],
            Self::Tree(depth) if number >> depth > 0 => vec![output],
            Self::Tree(_) => children.into(),
            Self::Queens(size) => place_queen(size, node),
            Self::Busy { nodes, rounds } => {
                spin(rounds);
                let children = children.into_iter().filter(|child| child.1 <= nodes);
                let output = number.is_multiple_of(4096).then_some(output);
                children.chain(output).collect()
            }
        }
    }

    /// Solves the problem on this thread, without doing the arithmetic. Returns the number of nodes,
    /// and the sorted outputs.
    pub(crate) fn solve(mut self) -> (u64, Vec<Item>) {
        if let Self::Busy { rounds, .. } = &mut self {
            *rounds = 0;
        }
        let (mut nodes, mut open, mut outputs) = (0, self.roots(), Vec::new());
        while let Some(node) = open.pop() {
            nodes += 1;
            for new in self.step(node) {
                (if new.0 { &mut open } else { &mut outputs }).push(new);
            }
        }
        outputs.sort_unstable();
        (nodes, outputs)
    }
}

/// The bits of the fields are the first queen, and the attacked columns and diagonals.
fn place_queen(size: u64, (_, first, columns, left, right): Item) -> Vec<Item> {
    let all = (1 << size) - 1;
    if columns == all {
        return Vec::from_iter((first == 1).then_some((OUTPUT, first, columns, left, right)));
    }
    let free = all & !(columns | left | right);
    let bits = (0..size).map(|column| 1 << column);
    let place = |bit| {
        let first = if first == 0 { bit } else { first };
        (
            NODE,
            first,
            columns | bit,
            (left | bit) << 1,
            (right | bit) >> 1,
        )
    };
    bits.filter(|bit| free & bit != 0).map(place).collect()
}

pub(crate) fn spin(rounds: u64) {
    let step = |state: u64, round| black_box(state.wrapping_mul(6_364_136_223_846_793_005) ^ round);
    black_box((0..rounds).fold(1, step));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_have_their_known_sizes() {
        let sizes = [Problem::Tree(3), Problem::Queens(8)].map(Problem::solve);
        assert_eq!(sizes.map(|it| (it.0, it.1.len())), [(15, 8), (2057, 4)]);
    }
}
