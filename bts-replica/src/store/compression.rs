//! Compresses the records of a file's frames with LZ4. A decision repeats its take request, and the signatures of a batch repeat their
//! Merkle paths, so a log shrinks to about a quarter.
//!
//! A frame may refer to the last [`HISTORY_BYTES`] of the records before it, so a file is read from its beginning. But the
//! writer begins a new history after each [`RESTART_BYTES`], so that a rescue loses few frames after a damaged one.
//!
//! All limits and reports count the records at their plain length. So the limit of a store also bounds its snapshots and its memory,
//! and no client learns from a status report how well its guesses compress beside a secret tuple.

use lz4_flex::block;

/// Enough for the earlier steps of a small task. Each frame pays for indexing these bytes.
const HISTORY_BYTES: usize = 8 << 10;
const RESTART_BYTES: usize = if cfg!(test) { 4 << 10 } else { 64 << 10 };
/// LZ4 cannot shrink data by more than this factor.
const RATIO_MAX: usize = 256;
/// Bytes of the two lengths before the records.
pub(super) const LENGTHS_BYTES: usize = 8;

/// The end of the records that a file has so far. A writer may begin with an empty history at any frame.
#[derive(Debug, Default)]
pub(super) struct History {
    last_bytes: Vec<u8>,
    /// The bytes that were packed since the history was empty.
    packed: usize,
}

impl History {
    /// Appends the part of a frame's body that holds these records. Returns how many bytes the compression has saved.
    pub(super) fn pack(&mut self, records: &[u8], frame: &mut Vec<u8>) -> u64 {
        if self.packed >= RESTART_BYTES {
            *self = Self::default();
        }
        self.packed += records.len();
        let compressed = block::compress_with_dict(records, &self.last_bytes);
        let stored = match compressed.len() < records.len() {
            true => &compressed,
            false => records,
        };
        for length in [stored.len(), records.len()] {
            let length = u32::try_from(length).expect("frames are shorter than 4 GiB");
            frame.extend(length.to_le_bytes());
        }
        frame.extend(stored);
        self.add(records);
        (records.len() - stored.len()) as u64
    }

    /// Splits the body of the next frame into its records and the rest. Returns `None` if it is malformed.
    pub(super) fn unpack<'a>(&mut self, body: &'a [u8]) -> Option<(Vec<u8>, &'a [u8])> {
        let (stored_length, rest) = split_length(body)?;
        let (length, rest) = split_length(rest)?;
        let (stored, rest) = rest.split_at_checked(stored_length)?;
        let records = match length {
            _ if length == stored_length => stored.to_vec(),
            _ if length / RATIO_MAX > stored_length => return None,
            _ => block::decompress_with_dict(stored, length, &self.last_bytes).ok()?,
        };
        self.add(&records);
        (records.len() == length).then_some((records, rest))
    }

    fn add(&mut self, records: &[u8]) {
        self.last_bytes
            .extend(&records[records.len().saturating_sub(HISTORY_BYTES)..]);
        self.last_bytes
            .drain(..self.last_bytes.len().saturating_sub(HISTORY_BYTES));
    }
}

fn split_length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    Some((u32::from_le_bytes(*length).try_into().ok()?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compression_refers_to_earlier_frames_also_after_a_restart() {
        let records: [u8; 1000] = std::array::from_fn(|_| rand::random());
        let mut reader = History::default();
        for _restart in 0..2 {
            let mut writer = History::default();
            for least_saved in [0, 980] {
                let mut frame = Vec::new();
                assert!(writer.pack(&records, &mut frame) >= least_saved);
                frame.push(7);
                assert_eq!(reader.unpack(&frame), Some((records.into(), &[7][..])));
            }
        }
    }

    #[test]
    fn compression_believes_no_impossible_length() {
        let mut frame = Vec::new();
        History::default().pack(&[0; 1 << 20], &mut frame);
        assert!(History::default().unpack(&frame).is_some());
        frame[4..8].fill(255);
        assert_eq!(History::default().unpack(&frame), None);
    }
}
