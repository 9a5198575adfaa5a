//! The wire format: bincode 2 with its standard configuration (docs/wire.md). No other file uses
//! bincode. Decoders check the length first, and reject trailing bytes.

use std::fmt;
use std::marker::PhantomData;

use bincode::enc::write::SizeWriter;
use serde::de::{DeserializeOwned, Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use thiserror::Error;

use crate::limits::{CLIENT_FRAME_BYTES_MAX, PEER_FRAME_BYTES_MAX};

/// The format version of data directories, backups and evidence. Increase it when an older program
/// would misread the stored data (docs/compatibility.md).
pub const DATA_VERSION: u16 = 25;

/// The reason why bytes cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// The message exceeds the size limit of its kind.
    #[error("message too long: {bytes} bytes, but the limit is {limit}")]
    TooLong { bytes: usize, limit: usize },
    /// The bytes do not follow the format.
    #[error("invalid encoding: {0}")]
    Malformed(String),
    /// Bytes follow the end of the message.
    #[error("{0} trailing bytes after the end of the message")]
    Trailing(usize),
    /// The bytes are not the canonical encoding of their value.
    #[error("non-canonical encoding")]
    NotCanonical,
}

/// A type that can be the payload of a signed message.
pub trait Payload: Serialize + DeserializeOwned {}
impl<T: Serialize + DeserializeOwned> Payload for T {}

/// Initial size of the buffer of [`encode`]. It suffices for most ids, votes and short entries.
const INITIAL_CAPACITY: usize = 128;
/// A decoder preallocates memory for at most this many elements.
const INITIAL_ELEMENTS_MAX: usize = 16;

pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(INITIAL_CAPACITY);
    encode_into(value, &mut bytes);
    bytes
}

/// Returns the length of the encoding of a value.
pub fn encoded_len<T: Serialize>(value: &T) -> usize {
    let mut counter = SizeWriter::default();
    bincode::serde::encode_into_writer(value, &mut counter, bincode::config::standard())
        .expect("our own types have known lengths, the only thing that can fail");
    counter.bytes_written
}

/// Appends the encoding of a value to `bytes`.
pub fn encode_into<T: Serialize>(value: &T, bytes: &mut Vec<u8>) {
    bincode::serde::encode_into_std_write(value, bytes, bincode::config::standard())
        .expect("our own types have known lengths, the only thing that can fail");
}

/// Decodes a frame between a client and a replica.
pub fn decode_client<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    decode(bytes, CLIENT_FRAME_BYTES_MAX)
}

/// Decodes a frame between replicas.
pub fn decode_peer<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    decode(bytes, PEER_FRAME_BYTES_MAX)
}

/// Decodes the payload of a signed message.
pub fn decode_payload<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    decode_client(bytes)
}

/// Decodes a short value at the start of a message, and ignores the rest.
pub fn decode_start<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    Ok(decode_prefix::<T, SMALL>(bytes)?.0)
}

/// Decodes a list of at most `MAX` elements. Rejects a longer list before decoding any element. Use
/// this function with `serde(deserialize_with)` for elements that are much larger in memory than on
/// the wire.
pub fn at_most<'de, const MAX: usize, T, D>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    T: Deserialize<'de>,
    D: Deserializer<'de>,
{
    deserializer.deserialize_seq(AtMost::<MAX, T>(PhantomData))
}

/// Decodes an optional list of at most `MAX` elements.
pub fn at_most_if_any<'de, const MAX: usize, T, D>(
    deserializer: D,
) -> Result<Option<Vec<T>>, D::Error>
where
    T: Deserialize<'de>,
    D: Deserializer<'de>,
{
    let list = Option::<Limited<MAX, T>>::deserialize(deserializer)?;
    Ok(list.map(|Limited(list)| list))
}

#[derive(Deserialize)]
#[serde(bound = "T: Deserialize<'de>")]
struct Limited<const MAX: usize, T>(#[serde(deserialize_with = "at_most::<MAX, _, _>")] Vec<T>);

struct AtMost<const MAX: usize, T>(PhantomData<T>);

impl<'de, const MAX: usize, T: Deserialize<'de>> Visitor<'de> for AtMost<MAX, T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a list of at most {MAX}")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<T>, A::Error> {
        let length = list.size_hint().unwrap_or(0);
        if length > MAX {
            return Err(A::Error::invalid_length(length, &self));
        }
        let mut elements = Vec::with_capacity(length.min(INITIAL_ELEMENTS_MAX));
        while let Some(element) = list.next_element()? {
            // JSON does not announce the length.
            if elements.len() == MAX {
                return Err(A::Error::invalid_length(MAX + 1, &self));
            }
            elements.push(element);
        }
        Ok(elements)
    }
}

/// Decodes a value from at most `limit` bytes.
///
/// bincode needs a memory limit, because it allocates the declared length of a string before it
/// checks that the bytes are there. The limit must be a constant, so this function chooses among
/// several limits by the length of the frame.
fn decode<T: DeserializeOwned>(bytes: &[u8], limit: usize) -> Result<T, DecodeError> {
    match bytes.len() {
        length if length > limit => Err(DecodeError::TooLong {
            bytes: length,
            limit,
        }),
        0..SMALL => decode_within::<T, { DECODED_SIZE_RATIO * SMALL }>(bytes),
        SMALL..MIDDLE => decode_within::<T, { DECODED_SIZE_RATIO * MIDDLE }>(bytes),
        MIDDLE..LARGE => decode_within::<T, { DECODED_SIZE_RATIO * LARGE }>(bytes),
        _ => decode_within::<T, { DECODED_SIZE_RATIO * PEER_FRAME_BYTES_MAX }>(bytes),
    }
}

/// Largest ratio of decoded size, as bincode counts it, to encoded size. A small integer of a tuple
/// counts 4 bytes for its tag and 16 for its value. On the wire, both take one byte each.
const DECODED_SIZE_RATIO: usize = 10;
const SMALL: usize = 4 * 1024;
const MIDDLE: usize = 64 * 1024;
const LARGE: usize = 1024 * 1024;

/// Decodes a value. `MEMORY` limits its decoded size.
fn decode_within<T: DeserializeOwned, const MEMORY: usize>(bytes: &[u8]) -> Result<T, DecodeError> {
    let (value, used) = decode_prefix::<T, MEMORY>(bytes)?;
    match bytes.len() - used {
        0 => Ok(value),
        left => Err(DecodeError::Trailing(left)),
    }
}

/// Decodes the first value. Also returns the length of its encoding.
fn decode_prefix<T: DeserializeOwned, const MEMORY: usize>(
    bytes: &[u8],
) -> Result<(T, usize), DecodeError> {
    let config = bincode::config::standard().with_limit::<MEMORY>();
    bincode::serde::decode_from_slice(bytes, config)
        .map_err(|error| DecodeError::Malformed(error.to_string()))
}
