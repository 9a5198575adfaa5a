//! Fuzzes the decoders. A decoded value is encoded and decoded again, and must stay the same. The
//! new encoding may be shorter, because numbers can be encoded longer than necessary.

use std::fmt::Debug;

use bts_core::codec::{self, DecodeError};
use bts_core::consensus::certificate::{Statement, VoteKind};
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::{EntryPayload, TakeRequest};
use bts_core::file::{FileReply, FileRequest, StorageCertificate};
use bts_core::ids::{PublicKey, VersionId};
use bts_core::message::{Hello, HelloReply};
use bts_core::replica::Record;
use bts_core::template::Template;
use bts_core::tuple::Tuple;
use bts_link::{FrameDecoder, FrameError};

use crate::kit::node::Message;
use crate::kit::rng::Rng;

/// Decodes a stream of frames. The first bytes determine the maximum length of a frame, and the
/// size of the pieces in which the stream arrives. This size must not change the frames.
pub fn frames(bytes: &[u8]) {
    let mut rng = Rng::from_input(bytes);
    let limit = 1 << rng.index(25);
    let cut = 1 + rng.index(64);
    let stream = &rng.rest()[..];
    let (frames, end) = decode_frames(limit, [stream]);
    assert!(frames.iter().all(|f| (1..=limit).contains(&f.len())));
    let taken: usize = frames.iter().map(|frame| 4 + frame.len()).sum();
    assert!(taken <= stream.len());

    assert_eq!((frames, end), decode_frames(limit, stream.chunks(cut)));
}

/// Returns the frames in the pieces of a stream, and how the stream ends.
fn decode_frames<'a>(
    limit: usize,
    pieces: impl IntoIterator<Item = &'a [u8]>,
) -> (Vec<Vec<u8>>, Result<(), FrameError>) {
    let (mut decoder, mut frames) = (FrameDecoder::new(limit), Vec::new());
    for mut piece in pieces {
        loop {
            match decoder.decode(&mut piece) {
                Ok(Some(frame)) => frames.push(frame.to_vec()),
                Ok(None) => break,
                Err(error) => return (frames, Err(error)),
            }
        }
    }
    (frames, decoder.finish())
}

/// Decodes a request of a client.
pub fn request(bytes: &[u8]) {
    if let Some(request) = round_trip(bytes, codec::decode_client) {
        assert_printable(&Message::Request(request));
    }
}

/// Decodes a reply to a client.
pub fn reply(bytes: &[u8]) {
    if let Some(reply) = round_trip(bytes, codec::decode_client) {
        assert_printable(&Message::Reply(reply));
    }
}

/// Decodes a message between replicas.
pub fn peer(bytes: &[u8]) {
    if let Some(message) = round_trip(bytes, codec::decode_peer) {
        assert_printable(&Message::Peer(message));
    }
}

/// Decodes a request and a reply about files, and the certificate of a stored file.
pub fn file_message(bytes: &[u8]) {
    round_trip::<FileRequest>(bytes, codec::decode_client);
    round_trip::<FileReply>(bytes, codec::decode_client);
    round_trip::<StorageCertificate>(bytes, codec::decode_payload);
}

/// Decodes the Hello of a connection, and the reply to it.
pub fn hello(bytes: &[u8]) {
    round_trip::<Hello>(bytes, codec::decode_client);
    round_trip::<HelloReply>(bytes, codec::decode_client);
}

/// Decodes something that is signed, stored or matched. The first byte determines the type.
pub fn payload(bytes: &[u8]) {
    let mut rng = Rng::from_input(bytes);
    let kind = rng.index(7);
    let bytes = &rng.rest()[..];
    match kind {
        0 => of_entry(bytes),
        1 => of_take(bytes),
        2 => of_statement(bytes),
        3 => {
            if let Some(promise) = round_trip::<PromisePayload>(bytes, codec::decode_payload) {
                check_versions(&promise.id);
            }
        }
        4 => drop(round_trip::<Record>(bytes, codec::decode_payload)),
        5 => {
            if let Some(tuple) = round_trip::<Tuple>(bytes, codec::decode_payload)
                && tuple.check().is_ok()
            {
                assert!(Template::from(tuple.clone()).matches(&tuple));
            }
        }
        _ => {
            if let Some(template) = round_trip::<Template>(bytes, codec::decode_payload) {
                let _ = template.check();
            }
        }
    }
}

fn of_entry(bytes: &[u8]) {
    if let Some(entry) = round_trip::<EntryPayload>(bytes, codec::decode_payload) {
        check_versions(&entry.id);
        let _ = entry.well_formed(&PublicKey([0; 32]));
    }
}

fn of_take(bytes: &[u8]) {
    if let Some(take) = round_trip::<TakeRequest>(bytes, codec::decode_payload) {
        check_versions(&take.id);
        if take.well_formed(&take.client).is_ok() {
            let _ = take.id.next();
        }
    }
}

fn of_statement(bytes: &[u8]) {
    let Some((statement, _)) = round_trip::<(Statement, u64)>(bytes, codec::decode_payload) else {
        return;
    };
    check_versions(&statement.id);
    let kinds = [VoteKind::First, VoteKind::Prepare, VoteKind::Commit];
    for kind in kinds {
        let _ = statement.well_formed(kind);
    }
    assert!(!statement.conflicts_with(&statement));
}

/// Asserts that `next` and `previous` undo each other.
fn check_versions(id: &VersionId) {
    if id.version() < u64::MAX {
        assert_eq!(id.next().previous().as_ref(), Some(id));
    }
    if let Some(previous) = id.previous() {
        assert_eq!(previous.next(), *id);
    }
}

/// Decodes a value. Asserts that it is the same after it is encoded and decoded again.
pub(super) fn round_trip<T: codec::Payload + PartialEq + Debug>(
    bytes: &[u8],
    decode: fn(&[u8]) -> Result<T, DecodeError>,
) -> Option<T> {
    let value = decode(bytes).ok()?;
    let encoded = codec::encode(&value);
    assert!(encoded.len() <= bytes.len(), "{value:?} grew");
    let again = decode(&encoded).expect("our own encoding");
    assert_eq!(again, value);
    assert_eq!(codec::encode(&again), encoded);
    Some(value)
}

/// Asserts that a message can be displayed, because logs and traces contain received messages.
fn assert_printable(message: &Message) {
    assert!(!message.to_string().is_empty() && !format!("{message:?}").is_empty());
}
