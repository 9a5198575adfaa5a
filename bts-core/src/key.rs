//! Keys and logs. A key is an entry whose id follows from its name. Its version 0 exists before anybody writes
//! it, and every write is a swap. So the first write needs consensus, like all later ones.

use crate::configuration::Access;
use crate::forgery::IllFormed;
use crate::hash::{Digest, Domain, Hasher};
use crate::ids::{ContentHash, EntryId, PublicKey, Seq, Session, SpaceName};
use crate::template::{Pattern, Template};
use crate::tuple::{Field, Tuple};

/// The hash by which a Take names version 0 of a key, which has no content.
pub const UNWRITTEN: ContentHash = ContentHash(Digest([0; 32]));

/// No session writes version 0 of a key. So this part of the id says whether the key belongs to a log.
const PLAIN: Session = Session(0);
const LOG: Session = Session(1);

/// Returns the id of version 0 of a key. Keys that belong together, such as the permits of a semaphore, differ only in `index`.
pub fn id(space: &SpaceName, name: &str, index: u64) -> EntryId {
    EntryId::written(space.keys(), hash_of(name), PLAIN, Seq(index))
}

/// Returns the id of version 0 of the key at this index of a log.
pub fn log_id(space: &SpaceName, name: &str, index: u64) -> EntryId {
    EntryId::written(space.keys(), hash_of(name), LOG, Seq(index))
}

/// Returns the tuple that stores a key: `(name, true, value)`, or `(name, false, false)` if the key was deleted.
pub fn tuple(name: &str, value: Option<Field>) -> Tuple {
    let has_value = value.is_some().into();
    Tuple(vec![name.into(), has_value, value.unwrap_or(false.into())])
}

/// Returns the name and the value in the tuple of a key, or `None` if the tuple has another form.
pub fn parse(tuple: &Tuple) -> Option<(&str, Option<&Field>)> {
    match tuple.fields() {
        [Field::Text(name), Field::Bool(true), value] => Some((name, Some(value))),
        [Field::Text(name), Field::Bool(false), Field::Bool(false)] => Some((name, None)),
        _ => None,
    }
}

/// Returns the template that matches all keys with this name.
pub fn template(name: &str) -> Template {
    Template(vec![
        Pattern::Exact(name.into()),
        Pattern::Any,
        Pattern::Any,
    ])
}

/// Returns whether this is version 0 of a key.
pub fn is_unwritten(id: &EntryId) -> bool {
    id.version() == 0 && id.space().holds_keys()
}

/// Returns version 0 of the key that is `offset` places after this one in its log, or `None` if there is no such place.
pub(crate) fn neighbor_in_log(id: &EntryId, offset: i64) -> Option<EntryId> {
    let is_in_log = id.space().holds_keys() && id.session() == LOG;
    let index = id
        .seq()
        .0
        .checked_add_signed(offset)
        .filter(|_| is_in_log)?;
    Some(EntryId::written(
        id.space().clone(),
        *id.writer(),
        LOG,
        Seq(index),
    ))
}

/// Checks the content that a swap writes to a key.
pub(crate) fn check(id: &EntryId, tuple: &Tuple, access: Option<&Access>) -> Result<(), IllFormed> {
    let (name, value) = parse(tuple).ok_or(IllFormed::NotThisKey)?;
    if hash_of(name) != *id.writer() {
        return Err(IllFormed::NotThisKey);
    }
    // Readers need the decision as the proof of a version, and the decision contains the value.
    if access.is_some_and(|access| access.read.is_some()) {
        return Err(IllFormed::KeyWithReadList);
    }
    match id.session() {
        PLAIN => Ok(()),
        LOG if value.is_some() && access.is_some_and(Access::is_permanent) => Ok(()),
        LOG => Err(IllFormed::LogNotPermanent),
        _ => Err(IllFormed::NotThisKey),
    }
}

/// Returns the hash of a name, which takes the place of the writer in the id.
fn hash_of(name: &str) -> PublicKey {
    PublicKey(
        Hasher::new(Domain::KeyName)
            .part(name.as_bytes())
            .finish()
            .0,
    )
}
