//! Checks keys and logs. The versions of a key order its writes. So unlike the
//! checker of histories, this one needs no search to find a linearization.

use bts_core::client::{KeyVersion, Outcome};
use bts_core::content::{Attributes, TakeRequest};
use bts_core::ids::{ContentHash, PublicKey, Seq, VersionId};
use bts_core::key;
use bts_core::message::Refused;

use super::observer::SeenTake;
use crate::check::history::Moment;
use crate::sim::drivers::invocation::{Invocation, KeyCall};
use crate::sim::world::World;

impl World {
    /// Checks all decisions about keys, and all answers of `Get` and `CompareAndSwap`. The replicas
    /// must have applied the decisions behind these answers.
    pub fn check_keys(&mut self) {
        let mut wrong = Vec::new();
        for (id, take) in self.observer.decided() {
            if id.is_key()
                && let Err(why) = self.check_write(&take.payload)
            {
                wrong.push(format!("the write of {} {why}", id.next()));
            }
        }
        for invocation in &self.invocations {
            if let Err(why) = self.check_answer(invocation) {
                wrong.push(format!("{invocation} {why}: {:?}", invocation.ended));
            }
        }
        wrong.into_iter().for_each(|what| self.violation(what));
    }

    fn check_write(&self, take: &TakeRequest) -> Result<(), &'static str> {
        let (id, Seq(index)) = (&take.id, take.id.seq());
        let new = take.replacement.as_ref().ok_or("removes the key")?;
        let (name, value) = key::parse(&new.tuple).ok_or("is not the tuple of a key")?;
        let old = self.version(id).ok_or("skips a version")?;
        ensure(old.hash == take.content, "replaces another content")?;
        if take.is_expiry() {
            ensure(value.is_none(), "is an expiry with a value")?
        } else {
            ensure(
                takers(&old).is_none_or(|takers| takers.contains(&take.client)),
                "ignores the take list",
            )?
        }
        if !is_in_log(id) {
            return ensure(
                id.at(0) == key::id(id.space(), name, index),
                "has another name",
            );
        }
        ensure(
            new.attributes == Some(Attributes::PERMANENT),
            "is not permanent",
        )?;
        let previous = key::log_id(id.space(), name, index.saturating_sub(1));
        ensure(
            self.observer.decided_on(&previous).is_some(),
            "leaves a gap",
        )
    }

    fn check_answer(&self, invocation: &Invocation) -> Result<(), &'static str> {
        let (Some(call), Some((ended, outcome))) = (&invocation.key, &invocation.ended) else {
            return Ok(());
        };
        let me = self.clients[invocation.client].identity;
        let winner = self
            .writer_of(&call.id.next())
            .filter(|take| take.since < *ended);
        let is_own = |take: &SeenTake| {
            take.payload.taker() == me && take.payload.replacement == call.replacement
        };
        let found = match outcome {
            Outcome::Current(current) => {
                let written = self.version(&call.id.at(current.id.version()));
                ensure(written.as_ref() == Some(current), "reads what nobody wrote")?;
                &current.id
            }
            Outcome::Replaced(hash) => {
                let is_next = self
                    .version(&call.id.next())
                    .is_some_and(|next| next.hash == *hash);
                ensure(
                    is_next && winner.is_some_and(is_own),
                    "succeeds although it has not won",
                )?;
                &call.id
            }
            Outcome::None
                if winner.is_none() && self.configuration.generation().has_forgotten(&call.id) =>
            {
                let has_value = self
                    .version(&call.id)
                    .is_some_and(|version| version.value().is_some());
                return ensure(!has_value, "fails although the version has a value");
            }
            Outcome::None => {
                // Two operations of one client may have equal replacements.
                let equal_calls = self
                    .invocations
                    .iter()
                    .filter(|other| other.key == invocation.key);
                let winner = winner.ok_or("fails although the version is present")?;
                return ensure(
                    !is_own(winner) || equal_calls.count() > 1,
                    "fails although it has won",
                );
            }
            Outcome::Refused(Refused::Forbidden(_)) => {
                let old = self.version(&call.id);
                let list = old.as_ref().and_then(takers);
                return ensure(
                    list.is_some_and(|list| !list.contains(&me.key)),
                    "is refused despite its right",
                );
            }
            Outcome::Malformed(_) => return Err("is refused although it is well-formed"),
            _ => return Ok(()),
        };
        let mut known = self.invocations.iter().filter_map(proven_version);
        let is_stale = known.any(|(at, id)| at < invocation.started && supersedes(&id, found));
        ensure(!is_stale, "finds a version that was removed before")
    }

    /// Returns a version of a key, according to the decisions that the observer has seen.
    fn version(&self, id: &VersionId) -> Option<KeyVersion> {
        let previous = id
            .previous()
            .filter(|previous| self.observer.decided_on(previous).is_some());
        let Some(previous) = previous else {
            return self
                .may_be_unwritten(id)
                .then(|| KeyVersion::unwritten(id.clone()));
        };
        Some(KeyVersion {
            id: id.clone(),
            hash: ContentHash(self.observer.decided_on(&previous)?.0),
            signer: Some(self.writer_of(id)?.payload.client),
            content: self.writer_of(id)?.payload.replacement.clone(),
        })
    }

    /// Returns whether a key may begin at this version: it is a floor, and the key had no value
    /// before.
    fn may_be_unwritten(&self, id: &VersionId) -> bool {
        let earlier = self
            .observer
            .decided()
            .filter(|(decided, _)| (id.at(0)..id.clone()).contains(decided));
        let is_floor = if is_in_log(id) {
            id.version() == 0
        } else {
            self.changes.check.is_floor(id.version())
        };
        is_floor
            && earlier
                .last()
                .is_none_or(|(_, take)| take.payload.deletes_key())
    }

    fn writer_of(&self, id: &VersionId) -> Option<&SeenTake> {
        let previous = id.previous()?;
        Some(self.observer.decided().find(|(id, _)| **id == previous)?.1)
    }
}

/// Returns when an operation ended, and the version that its key had reached by then.
fn proven_version(invocation: &Invocation) -> Option<(Moment, VersionId)> {
    let KeyCall { id, .. } = invocation.key.as_ref()?;
    match invocation.ended.as_ref()? {
        (at, Outcome::Current(current)) => Some((*at, current.id.clone())),
        (at, Outcome::Replaced(_) | Outcome::None) => Some((*at, id.next())),
        _ => None,
    }
}

/// Returns whether `old` is removed once `new` exists. A value in a log proves that all earlier
/// indexes are written.
fn supersedes(new: &VersionId, old: &VersionId) -> bool {
    let name = |id: &VersionId| (id.space().clone(), *id.origin(), id.session());
    let covers = new.seq() == old.seq() || (is_in_log(new) && new.seq() > old.seq());
    name(new) == name(old) && covers && new.version() > old.version()
}

fn is_in_log(id: &VersionId) -> bool {
    id.session() == key::log_id(id.space(), "", 0).session()
}

fn takers(version: &KeyVersion) -> Option<&Vec<PublicKey>> {
    version.content.as_ref()?.attributes.as_ref()?.take.as_ref()
}

fn ensure(holds: bool, otherwise: &'static str) -> Result<(), &'static str> {
    holds.then_some(()).ok_or(otherwise)
}
