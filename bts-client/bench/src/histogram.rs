//! A histogram of latencies. Its buckets are less than one percent wide, and its memory does not grow with the number of
//! operations.

use std::time::Duration;

/// Number of buckets for each power of two.
const BUCKETS: u64 = 128;
const BUCKET_BITS: u32 = BUCKETS.ilog2();

#[derive(Clone, Debug, Default)]
pub(crate) struct Histogram {
    counts: Vec<u64>,
    total: u64,
}

impl Histogram {
    pub(crate) fn add(&mut self, took: Duration) {
        let bucket = bucket_of(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX));
        if self.counts.len() <= bucket {
            self.counts.resize(bucket + 1, 0);
        }
        self.counts[bucket] += 1;
        self.total += 1;
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        if self.counts.len() < other.counts.len() {
            self.counts.resize(other.counts.len(), 0);
        }
        for (own, others) in self.counts.iter_mut().zip(&other.counts) {
            *own += others;
        }
        self.total += other.total;
    }

    pub(crate) fn total(&self) -> u64 {
        self.total
    }

    /// Returns the latency that `per_mille` of 1000 operations did not exceed. Returns `None` if there were no operations.
    pub(crate) fn per_mille(&self, per_mille: u64) -> Option<Duration> {
        self.of_rank((self.total * per_mille).div_ceil(1000))
    }

    /// Returns the latency that a share of the operations, from 0 to 1, did not exceed.
    pub(crate) fn quantile(&self, share: f64) -> Option<Duration> {
        self.of_rank(((self.total as f64 * share).ceil() as u64).min(self.total))
    }

    fn of_rank(&self, rank: u64) -> Option<Duration> {
        let rank = rank.max(1);
        let mut seen = 0;
        let bucket = self.counts.iter().position(|count| {
            seen += count;
            seen >= rank
        });
        bucket.map(|bucket| Duration::from_nanos(middle_of(bucket)))
    }
}

/// Returns the bucket of a value. Each value below [`BUCKETS`] has its own bucket.
fn bucket_of(nanos: u64) -> usize {
    let bucket = match nanos.checked_ilog2() {
        Some(log) if log >= BUCKET_BITS => {
            let shift = log - BUCKET_BITS;
            (u64::from(shift) + 1) * BUCKETS + (nanos >> shift) - BUCKETS
        }
        _ => nanos,
    };
    bucket as usize
}

fn middle_of(bucket: usize) -> u64 {
    let bucket = bucket as u64;
    match (bucket / BUCKETS).checked_sub(1) {
        Some(shift) => ((BUCKETS + bucket % BUCKETS) << shift) + ((1 << shift) / 2),
        None => bucket,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn histogram_without_samples_has_no_quantiles() {
        assert_eq!(Histogram::default().per_mille(500), None);
    }

    proptest! {
        #[test]
        fn histogram_has_the_documented_precision(
            nanos in prop::collection::vec(0..1u64 << 50, 1..300),
            cut in 0..300usize,
            per_mille in 0..=1000u64,
        ) {
            let cut = cut.min(nanos.len());
            let (mut one, mut other) = (Histogram::default(), Histogram::default());
            nanos[..cut].iter().for_each(|ns| one.add(Duration::from_nanos(*ns)));
            nanos[cut..].iter().for_each(|ns| other.add(Duration::from_nanos(*ns)));
            one.merge(&other);
            prop_assert_eq!(one.total(), nanos.len() as u64);
            let mut sorted = nanos;
            sorted.sort_unstable();
            let rank = (sorted.len() * per_mille as usize).div_ceil(1000).max(1);
            let exact = sorted[rank - 1] as f64;
            let found = one.per_mille(per_mille).expect("there are some").as_nanos() as f64;
            prop_assert!((found - exact).abs() <= exact / 100.0, "{} is not {}", found, exact);
        }
    }
}
