//! The tuples and templates of the benchmark. Each tuple has a tag, a queue, a unique number, and
//! padding up to the requested size.

use bts_client::template::Pattern;
use bts_client::tuple::FieldType;
use bts_client::{Field, Template, Tuple};
use bts_core::codec;

/// Minimum size of tuples, in encoded bytes. Every tuple without padding is shorter.
pub(crate) const SIZE_MIN: u32 = 48;

/// The purpose of a tuple. Workloads use different tags, so that they do not take each other's
/// tuples by accident.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tag {
    /// Stays in the space all the time.
    Live,
    /// Taken by the workload `inp`, and written by the workload `out` or in preparation for `inp`.
    Job,
    /// Written for a waiting worker.
    Worker,
    /// Replaced by the workload `swap`.
    Count,
    /// The single tuple for which all workers compete.
    Hot,
    /// Written by producers, and taken by other workers.
    Work,
    /// Written, taken and replaced by the workload `mixed`.
    Mixed,
    /// Claimed and committed by the workload `tree`.
    Node,
    /// Used by `--sweep`.
    Swept,
}

impl Tag {
    fn name(self) -> &'static str {
        match self {
            Self::Live => "bench-live",
            Self::Job => "bench-job",
            Self::Worker => "bench-worker",
            Self::Count => "bench-count",
            Self::Hot => "bench-lock",
            Self::Work => "bench-work",
            Self::Mixed => "bench-mixed",
            Self::Node => "bench-node",
            Self::Swept => "bench-swept",
        }
    }
}

/// Returns a tuple of `size` encoded bytes, or up to 2 less.
pub(crate) fn tuple(tag: Tag, queue: usize, number: u64, size: u32) -> Tuple {
    let of = |padding: usize| {
        Tuple(vec![
            tag.name().into(),
            (queue as u64).into(),
            number.into(),
            Field::Bytes(vec![7; padding]),
        ])
    };
    let size = size as usize;
    let bare = codec::encoded_len(&of(0));
    let tuple = of(size.saturating_sub(bare));
    // If the padding is long, its encoded length needs more bytes.
    match codec::encoded_len(&tuple).saturating_sub(size) {
        0 => tuple,
        excess => of(size.saturating_sub(bare + excess)),
    }
}

/// Returns a template for the tuple with this number.
pub(crate) fn with_number(tag: Tag, queue: usize, number: u64) -> Template {
    Template::new(vec![
        Pattern::Exact(tag.name().into()),
        Pattern::Exact((queue as u64).into()),
        Pattern::Exact(number.into()),
        Pattern::Typed(FieldType::Bytes),
    ])
}

/// Returns a template for all tuples of a queue.
pub(crate) fn any_of(tag: Tag, queue: usize) -> Template {
    Template::new(vec![
        Pattern::Exact(tag.name().into()),
        Pattern::Exact((queue as u64).into()),
        Pattern::Typed(FieldType::Uint),
        Pattern::Typed(FieldType::Bytes),
    ])
}

/// Returns a template for all tuples of the benchmark. It may match other tuples too.
pub(crate) fn everything() -> Template {
    Template::new(vec![Pattern::Any; 4])
}

/// Returns whether the first field looks like a tag of the benchmark.
pub(crate) fn is_ours(tuple: &Tuple) -> bool {
    matches!(tuple.fields().first(), Some(Field::Text(tag)) if tag.starts_with("bench-"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tuples_have_the_size_that_was_asked_for() {
        for size in [SIZE_MIN, 64, 250, 251, 252, 253, 300, 65_000] {
            for (queue, number) in [(0, 0), (300, 70_000), (262_144, u64::MAX)] {
                let tuple = tuple(Tag::Live, queue, number, size);
                let (found, size) = (codec::encoded_len(&tuple), size as usize);
                // Some sizes are impossible, because one more byte of padding may also make its
                // encoded length longer.
                assert!(found <= size && found + 2 >= size, "{found} is not {size}");
                assert!(with_number(Tag::Live, queue, number).matches(&tuple));
                assert!(any_of(Tag::Live, queue).matches(&tuple));
                assert!(everything().matches(&tuple));
                assert!(is_ours(&tuple));
                assert_eq!(tuple.fields()[2], number.into());
            }
        }
    }
}
