//! Joins the wait queue of a key. This operation is the read phase of a blocking swap. The
//! caller then replaces the version with a compare-and-swap.

use super::read::{ReadState, Reading};
use super::{Cancelled, Operation};
use crate::client::candidates::view::Required;
use crate::client::op::{KeyVersion, Outcome};
use crate::client::step::Step;
use crate::client::timer::Wake;
use crate::content::NewTuple;
use crate::ids::{EntryKind, ReplicaId, VersionId};
use crate::message::Reply;
use crate::template::Template;

#[derive(Debug)]
pub(super) struct Turn {
    reading: Reading,
    /// The first of the keys that the caller can use, and their number.
    first: VersionId,
    keys: u64,
}

impl Turn {
    pub(super) fn begin(
        step: &mut Step<'_>,
        first: VersionId,
        keys: u64,
        template: Template,
        since_us: u64,
    ) -> Self {
        let reading = Reading::queued(step, first.space().clone(), template, since_us);
        Self {
            reading,
            first,
            keys,
        }
    }

    /// Returns whether this is one of the caller's keys. Other clients can write further keys that
    /// match the template.
    fn is_wanted(&self, id: &VersionId) -> bool {
        let (EntryKind::Key(first), EntryKind::Key(key)) = (self.first.kind(), id.kind()) else {
            return false;
        };
        let offset = key.index.checked_sub(first.index);
        (key.name_hash, key.is_log) == (first.name_hash, first.is_log)
            && offset.is_some_and(|offset| offset < self.keys)
    }
}

impl Operation for Turn {
    fn on_reply(&mut self, step: &mut Step<'_>, from: ReplicaId, reply: Reply) -> Option<Outcome> {
        self.reading.on_reply(step, from, reply);
        None
    }

    fn advance(&mut self, step: &mut Step<'_>, wake: &mut Wake) -> Option<Outcome> {
        let outcome = loop {
            match self
                .reading
                .candidates
                .choose(step, Required::Present, wake)
            {
                Some(found) if self.is_wanted(&found.id) => {
                    let (tuple, attributes) = (found.tuple, found.attributes);
                    break Outcome::Current(KeyVersion {
                        id: found.id,
                        hash: found.hash,
                        signer: Some(found.signer),
                        content: Some(NewTuple { tuple, attributes }),
                    });
                }
                Some(other) => self.reading.candidates.drop_refused(step, &other.id),
                None => match self.reading.advance(step, wake) {
                    ReadState::Refused(refused) => break Outcome::Refused(refused),
                    ReadState::Pending | ReadState::Absent => return None,
                },
            }
        };
        self.reading.close(step);
        Some(outcome)
    }

    fn restart(&mut self, step: &mut Step<'_>) {
        self.reading.restart(step);
    }

    fn cancel(&mut self, step: &mut Step<'_>) -> Cancelled {
        self.reading.close(step);
        Cancelled::Ended(Outcome::Cancelled)
    }
}
