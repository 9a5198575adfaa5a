//! Tests which batches at the end of a write-ahead log are cut off, and which are reported as
//! damaged, byte by byte.

use std::ops::Range;

use super::*;

/// A log of one file that was not closed.
struct Log {
    lock: tempfile::TempDir,
    name: String,
    bytes: Vec<u8>,
    /// The position of each batch, and all records up to it.
    batches: Vec<(Range<usize>, Vec<u64>)>,
}

/// Creates a log. Its first batch has one record, the second has two, and so on.
fn log(batches: u64, length: usize) -> Log {
    let (lock, sim) = (directory(), Sim::default());
    let mut store = open_in(&sim, lock.path()).expect("a new store");
    let (mut next, mut begin, mut written) = (1, store.end(), Vec::new());
    for count in 1..=batches {
        let batch = batch(next..next + count, length);
        store.write(batch).expect("it fits");
        next += count;
        let end = store.end();
        written.push((begin..end, (1..next).collect()));
        begin = end;
    }
    drop(store);
    let (name, bytes) = sim.files().pop_first().expect("one file");
    Log {
        lock,
        name,
        bytes,
        batches: written,
    }
}

impl Log {
    /// Returns the records of the log if its file has these bytes.
    fn read(&self, bytes: &[u8]) -> Result<Vec<u64>, StoreError> {
        let sim = Sim::of([(self.name.clone(), bytes.to_vec())]);
        let mut store = open_in(&sim, self.lock.path())?;
        let found = numbers(&mut store)?;
        // The log continues where it was cut off.
        let next = found.last().map_or(1, |last| last + 1);
        store.write(batch([next], 100)).expect("it fits");
        drop(store);
        let mut store = open_in(&sim, self.lock.path())?;
        let grown = numbers(&mut store)?;
        assert_eq!(grown, [&found[..], &[next]].concat());
        Ok(found)
    }

    fn before(&self, index: usize) -> Vec<u64> {
        let before = index.checked_sub(1).map(|before| &self.batches[before].1);
        before.cloned().unwrap_or_default()
    }
}

/// From each position on, the bytes are missing, zero, or garbage.
#[test]
fn torn_tail_is_cut_off_at_the_last_whole_batch() {
    let log = log(3, 100);
    for (index, (range, whole)) in log.batches.iter().enumerate() {
        for at in range.clone() {
            let cut = &log.bytes[..at];
            let mut zeros = log.bytes.clone();
            zeros[at..].fill(0);
            let mut garbage = log.bytes.clone();
            garbage[at..].iter_mut().for_each(|byte| *byte ^= 0xa5);
            for bytes in [cut, &zeros, &garbage] {
                let found = log.read(bytes).expect("a torn batch is not damage");
                // The last bytes of a batch may be zeros anyway.
                let is_whole =
                    bytes == zeros && log.bytes[at..range.end].iter().all(|byte| *byte == 0);
                let is_pad = at >= range.end - 7 && found == *whole;
                assert!(
                    found == log.before(index) || is_whole || is_pad,
                    "at {at}: {found:?}"
                );
            }
        }
    }
}

#[test]
fn torn_batch_before_later_batches_is_damage() {
    let log = log(4, 120);
    let (mut refused, mut cut) = (0, 0);
    for (index, (range, whole)) in log.batches.iter().enumerate() {
        let is_last = index + 1 == log.batches.len();
        for at in range.clone() {
            let mut bytes = log.bytes.clone();
            bytes[at] ^= 1 << (at % 8);
            match log.read(&bytes) {
                Err(StoreError::Damaged { path, what }) => {
                    assert!(!is_last, "damage in the last batch looks like a torn write");
                    assert!(path.ends_with(&log.name), "{path:?}");
                    let said = format!("byte {} is damaged", range.start);
                    assert!(what.contains(&said), "{what}");
                    refused += 1;
                }
                Err(other) => panic!("{other}"),
                Ok(found) if is_last && found == log.before(index) => cut += 1,
                // The changed byte is in the padding.
                Ok(found) => assert!(
                    found == log.batches[3].1 && at >= range.end - 7,
                    "{whole:?}"
                ),
            }
        }
    }
    assert!(refused > 900 && cut > 600, "{refused}, {cut}");
}

/// Any subset of the sectors of the last write may be missing.
#[test]
fn torn_sectors_are_no_damage() {
    let log = log(6, 900);
    let (range, whole) = log.batches.last().expect("six");
    let before = log.before(log.batches.len() - 1);
    let first = range.start / 512;
    let last = range.end.div_ceil(512);
    for seed in 0..400_u64 {
        let mut bytes = log.bytes.clone();
        let mut is_whole = true;
        for sector in first..last {
            if (seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (sector - first)) & 1 == 1 {
                let from = (sector * 512).max(range.start);
                let to = ((sector + 1) * 512).min(bytes.len());
                is_whole &= bytes[from..to.min(range.end)].iter().all(|byte| *byte == 0);
                bytes[from..to].fill(0);
            }
        }
        let found = log.read(&bytes).expect("a torn write is no damage");
        assert_eq!(
            found,
            if is_whole {
                whole.clone()
            } else {
                before.clone()
            }
        );
    }
}
