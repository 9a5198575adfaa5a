//! The migration of the tasks of format 23, whose signatures only their submitters can renew.
//!
//! 1. Offline, `convert` *holds* each task: the task gets a version that no worker claims, and
//!    loses its timer. Only its submitter may read and take it.
//! 2. Each submitter verifies the old signatures of its held tasks, and [signs them anew](migrate).
//!
//! No other module accepts an old signature.

mod guard;
mod record;
mod renew;

use bts_core::codec;
use bts_core::content::NewTuple;
use bts_core::ids::{ClusterId, PublicKey, VersionId};

pub(crate) use guard::{Name, check_not_held};
use record::OldTask;
pub use renew::{Choices, Renewed, migrate};

use super::checked;
use super::record::Parent;
use super::record::log::{LOG, Page};
use super::record::tuple::{self, CHARGE, HELD_VERSION, Position, TASK};
use crate::access::Access;
use crate::tuple::{Field, Tuple};

/// The version of all task records of format 23.
const OLD_VERSION: u64 = 1;

/// Returns the new form of a content, and its author, if the content belongs to a task queue and
/// must change.
pub(crate) fn convert(
    cluster: ClusterId,
    entry: &VersionId,
    (signer, old): &(PublicKey, NewTuple),
) -> Option<(PublicKey, NewTuple)> {
    let [Field::Text(kind), version, ..] = old.tuple.fields() else {
        return None;
    };
    let mut new = old.clone();
    if kind == LOG {
        // A page has gained a signature.
        new.tuple.0.push("".into());
        return Page::parse(&new.tuple).is_some().then_some((*signer, new));
    }
    if *version != OLD_VERSION.into() {
        return None;
    }
    let attributes = new.attributes.as_mut()?;
    if kind == CHARGE {
        // A large result expires with this charge. Nobody may take it, because a submitter now
        // takes all charges of a task when it has saved the files.
        attributes.take = Some(Vec::new());
        let is_of_result = old.tuple.0.get(Position::State as usize)? == &"result".into();
        return (is_of_result && old.tuple.arity() == tuple::FIELDS).then_some((*signer, new));
    }
    let access = Access {
        read: attributes.read.clone(),
        take: attributes.take.clone(),
    };
    let task = OldTask::verify(cluster, entry, &old.tuple, &access)?;
    // A restore ends all heartbeats, and with them their tasks.
    if let Some(Parent::Heartbeat(_)) = task.terms().parent {
        return None;
    }
    let submitter = *entry.origin();
    if kind == checked::CHECKED {
        // Only the submitter changes a checked task.
        (*signer == submitter).then_some(())?;
    } else {
        let writer = (!attributes.state.is_anonymous()).then_some(*signer);
        let lists = codec::encode(&(access.read, access.take, writer));
        new.tuple.0[Position::Reserve as usize] = Field::Bytes(lists);
        attributes.read = Some(vec![submitter]);
        attributes.take = Some(vec![submitter]);
    }
    (attributes.expiry, attributes.patch) = (None, None);
    attributes.state = Default::default();
    new.tuple.0[Position::Version as usize] = HELD_VERSION.into();
    Some((submitter, new))
}

/// Returns whether a converted tuple is a task that users see, and not one of its runs or parts.
pub(crate) fn is_held(tuple: &Tuple) -> bool {
    matches!(&tuple.0[0], Field::Text(kind) if kind == TASK || kind == checked::CHECKED)
}
