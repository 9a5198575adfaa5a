//! Large values. The client stores such a value as signed pieces in the space `NAME#pieces`, and leaves a reference in
//! the tuple.
//!
//! No client has to clean up, because the TTL of an entry can start when another entry, its *parent*, is removed. The parent of
//! the pieces is a small tuple, the *anchor*. During the upload, the anchor is a lease, which expires if the writer dies.
//! Afterwards, the parent of the anchor is the tuple with the reference.

pub(crate) mod reference;

use std::sync::Arc;
use std::time::Duration;

use bts_core::client::TakeCallback;
use bts_core::content::NewTuple;
use bts_core::ids::{ContentHash, PublicKey, VersionId};
use bts_core::key;
use futures_util::{StreamExt, TryStreamExt, stream};
use sha2::{Digest, Sha256};

use crate::access::{Access, WriteOptions};
use crate::calls;
use crate::entries::{Entries, placeholder};
use crate::error::Error;
use crate::lease::Lease;
use crate::template;
use crate::template::Query;
use crate::tuple::{Field, Tuple, TupleError};
use reference::{Reference, bytes_of, is_reference, referenced_bytes};

/// The length of all pieces of a value but the last.
const PIECE_BYTES: usize = 60 * 1024;
/// Number of pieces of one value that the client writes or reads at the same time.
const CONCURRENT: usize = 16;
/// How long the replicas keep pieces after their writer has died or their tuple was removed, unless the handle has its own TTL for
/// leases. Placeholders have the same TTL.
const PIECES_TTL: Duration = Duration::from_secs(30);

/// The pieces of a value to which no tuple refers yet. Dropping the upload removes the pieces.
#[derive(Debug)]
pub(crate) struct Upload {
    /// The space of the pieces.
    space: Entries,
    anchor: Tuple,
    lease: Lease,
}

/// An upload whose anchor has a parent. The pieces stay until this parent is removed.
#[derive(Debug)]
pub(crate) struct Attached {
    space: Entries,
    anchor: Tuple,
}

/// Stores a text or bytes field in pieces that these clients may read. Replaces the field by a reference.
pub(crate) async fn upload(
    entries: &Entries,
    field: &mut Field,
    readers: Option<Vec<PublicKey>>,
) -> Result<Upload, Error> {
    let value = bytes_of(field);
    let reference = Reference {
        size: value.len() as u64,
        upload: crate::host::random(),
        author: entries.shared.public_key(),
        hash: calls::outside(|| Sha256::digest(value).into()),
    };
    let (space, name) = (pieces_of(entries), Field::Bytes(reference.upload.into()));
    let anchor = Tuple(vec!["anchor".into(), name.clone()]);
    let (anchor_id, lease) = Lease::write(&space, anchor.clone())
        .await
        .map_err(stalled)?;
    let options = WriteOptions {
        access: Access {
            read: readers,
            take: Some(Vec::new()),
        },
        ttl: Some(Duration::ZERO),
        parent: Some(anchor_id.at(u64::MAX)),
    };
    let write = |index: usize| {
        let rest = &value[index * PIECE_BYTES..];
        let piece = Field::Bytes(rest[..rest.len().min(PIECE_BYTES)].into());
        let piece = Tuple(vec![
            label(&reference).into(),
            name.clone(),
            (index as u64).into(),
            piece,
        ]);
        space.write(options.apply(piece))
    };
    let writes = stream::iter(0..value.len().div_ceil(PIECE_BYTES)).map(write);
    let writes = writes
        .buffer_unordered(CONCURRENT)
        .inspect_ok(|_| calls::note_progress());
    tokio::select! {
        written = writes.try_for_each(|_| async { Ok(()) }) => written?,
        () = lease.lost() => return Err(Error::UploadStalled),
    }
    *field = reference.to_field(field);
    Ok(Upload {
        space,
        anchor,
        lease,
    })
}

/// Replaces the references among these fields by their values. The inner error says why a value cannot be read, for example
/// because the values exceed `limit` bytes.
pub(crate) async fn download(
    entries: &Entries,
    fields: &mut [Field],
    limit: u64,
) -> Result<Result<(), String>, Error> {
    let size = referenced_bytes(fields);
    if size > limit {
        return Ok(Err(format!(
            "it has {size} bytes, but the size limit of this reader is {limit}"
        )));
    }
    for field in fields.iter_mut().filter(|field| is_reference(field)) {
        let Some(reference) = Reference::parse(field) else {
            return Ok(Err("a reference to a large value is malformed".into()));
        };
        let Some(value) = join_pieces(&pieces_of(entries), reference).await? else {
            return Ok(Err("pieces of a large value are missing or altered".into()));
        };
        *field = match field {
            Field::Text(_) => match String::from_utf8(value) {
                Ok(text) => Field::Text(text),
                Err(_) => return Ok(Err("a large text is not UTF-8".into())),
            },
            _ => Field::Bytes(value),
        };
    }
    Ok(Ok(()))
}

/// Writes a tuple that refers to these uploads. The pieces stay until the last version of the entry is removed, because the swaps
/// of a task queue keep the references.
pub(crate) async fn write(
    entries: &Entries,
    new: NewTuple,
    uploads: Vec<Upload>,
) -> Result<VersionId, Error> {
    if uploads.is_empty() {
        return Ok(entries.write(new).await?.0);
    }
    // The anchors need a parent before the tuple exists. A placeholder serves as this parent, and expires if the client dies.
    let me = Some(vec![entries.shared.public_key()]);
    let options = WriteOptions {
        access: Access {
            read: me.clone(),
            take: me,
        },
        ttl: pieces_of(entries).lease_ttl,
        parent: None,
    };
    let (id, hash) = entries.write(options.apply(placeholder())).await?;
    match Box::pin(swap(entries, (&id, hash), new, uploads, id.at(u64::MAX))).await? {
        true => Ok(id.next()),
        false => Err(Error::UploadStalled),
    }
}

/// Replaces a version by a tuple that refers to these uploads. Their pieces then stay until the version `parent` is removed.
/// Returns false if another client was faster.
pub(crate) async fn swap(
    entries: &Entries,
    (id, hash): (&VersionId, ContentHash),
    new: NewTuple,
    uploads: Vec<Upload>,
    parent: VersionId,
) -> Result<bool, Error> {
    let mut attached = Vec::new();
    for upload in uploads {
        attached.push(Box::pin(upload.attach(parent.clone())).await?);
    }
    let has_won = entries
        .compare_and_swap(id, hash, Some(new))
        .await?
        .is_some();
    if !has_won {
        Box::pin(stream::iter(attached).for_each(Attached::discard)).await;
    }
    Ok(has_won)
}

/// Returns the first field of the pieces of a value. Only their author can write it, so readers never see false pieces.
fn label(reference: &Reference) -> String {
    key::owned(&reference.author, "piece")
}

/// Returns a handle for the pieces and anchors of a space.
fn pieces_of(entries: &Entries) -> Entries {
    let mut space = entries.unrestricted(entries.name.pieces());
    space.lease_ttl.get_or_insert(PIECES_TTL);
    space
}

/// Returns the value, unless a piece is missing or the hash is wrong.
async fn join_pieces(pieces: &Entries, reference: Reference) -> Result<Option<Vec<u8>>, Error> {
    let indexes = stream::iter(0..reference.size.div_ceil(PIECE_BYTES as u64));
    let mut arriving = indexes
        .map(|index| piece(pieces, reference, index))
        .buffered(CONCURRENT);
    // The value grows piece by piece, because its size may be a lie.
    let (mut value, mut hash) = (Vec::new(), Sha256::new());
    while let Some(piece) = arriving.next().await {
        let Some(piece) = piece? else {
            return Ok(None);
        };
        calls::note_progress();
        hash.update(&piece);
        value.extend(piece);
    }
    let is_intact = value.len() as u64 == reference.size && hash.finalize() == reference.hash;
    Ok(is_intact.then_some(value))
}

async fn piece(
    pieces: &Entries,
    reference: Reference,
    index: u64,
) -> Result<Option<Vec<u8>>, Error> {
    let template = template![
        label(&reference),
        reference.upload.to_vec(),
        index,
        ?Vec<u8>
    ];
    let found = pieces.find(template.template(), false).await?;
    Ok(match found.and_then(|mut it| it.tuple.0.pop()) {
        Some(Field::Bytes(piece)) => Some(piece),
        _ => None,
    })
}

impl Upload {
    /// Keeps the pieces until this version of an entry is removed. Success proves that no piece has expired.
    pub(crate) async fn attach(self, parent: VersionId) -> Result<Attached, Error> {
        let Self {
            space,
            anchor,
            lease,
        } = self;
        let options = WriteOptions {
            access: Access {
                read: None,
                take: Some(vec![space.shared.public_key()]),
            },
            ttl: space.lease_ttl,
            parent: Some(parent),
        };
        lease
            .end(Some(options.apply(anchor.clone())), space.timeout)
            .await
            .map_err(stalled)?;
        Ok(Attached { space, anchor })
    }
}

impl Attached {
    /// Works like [`discard`](Self::discard). A closing client waits for it.
    pub(crate) fn discard_in_background(self) {
        let client = Arc::clone(&self.space.shared);
        let closing = client.closing.subscribe();
        let _ = client.spawn(async move { (self.discard().await, closing).0 });
    }

    /// Removes pieces to which no tuple will refer. If this fails, they disappear with their parent.
    pub(crate) async fn discard(self) {
        let _ = self
            .space
            .take(self.anchor.into(), false, TakeCallback::any())
            .await;
    }
}

/// Returns the position of the next field to store in pieces: the longest field while the tuple is too large, and then those that
/// look like references. Skips the positions in `moved`.
pub(crate) fn next_field_to_move(tuple: &Tuple, moved: &[usize]) -> Option<usize> {
    let others = tuple
        .fields()
        .iter()
        .enumerate()
        .filter(|(position, _)| !moved.contains(position));
    let is_too_long = tuple.check_arity().is_ok() && tuple.check().is_err();
    let movable = others.filter(|(_, field)| is_too_long || is_reference(field));
    movable
        .max_by_key(|(_, field)| bytes_of(field).len())
        .map(|(position, _)| position)
}

/// Returns the size of a tuple if it exceeds the 64 KiB that replicas accept, and otherwise 0.
pub(crate) fn large_bytes(tuple: &Tuple) -> u64 {
    match tuple.check() {
        Err(TupleError::TooLong { bytes }) => bytes as u64,
        _ => 0,
    }
}

fn stalled(error: Error) -> Error {
    match error {
        Error::LeaseLost => Error::UploadStalled,
        other => other,
    }
}
