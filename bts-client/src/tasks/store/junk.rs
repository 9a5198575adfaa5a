//! Searches and counts that junk cannot disturb.
//!
//! Any client that may write to a space can write tuples that match the templates of a queue, with
//! fields of any length. *Junk* is each such tuple that no client has [submitted](super::trust). It
//! never makes a call fail, and hides no task. Readers skip it, and say how much they have skipped.
//! Workers remove the junk that they would otherwise claim.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::future::ready;
use std::pin::pin;

use bts_core::ids::PublicKey;
use bts_core::message::FoundVersion;
use bts_core::template::Template;
use futures_util::{Stream, TryStreamExt};

use crate::calls;
use crate::entries::Entries;
use crate::error::Error;
use crate::tasks::record::tuple::Junk;
use crate::tuple::Field;

/// The number of tuples that have these values in some fields.
pub(crate) type Groups = Vec<(Vec<Field>, u64)>;

/// Counts the tuples that one call skips. Warns when it is dropped, unless the client has already
/// warned of as many in this space.
#[derive(Debug)]
pub(crate) struct Skipped {
    entries: Entries,
    number: u64,
    /// Describes the first tuple.
    example: Option<String>,
}

impl Skipped {
    pub(crate) fn new(entries: &Entries) -> Self {
        Self {
            entries: entries.clone(),
            number: 0,
            example: None,
        }
    }

    /// Counts a tuple of this writer.
    pub(crate) fn add(&mut self, writer: PublicKey, why: impl Display) {
        self.number += 1;
        self.example.get_or_insert_with(|| {
            let name = self.entries.shared.name_of(writer);
            let name = name.unwrap_or_else(|| writer.to_string());
            format!("for example a tuple by {name}: {why}")
        });
    }

    /// Counts tuples that the client has not seen.
    pub(crate) fn add_unseen(&mut self, number: u64) {
        self.number = self.number.saturating_add(number);
    }

    /// Returns what a tuple holds, or counts it as junk.
    pub(crate) fn sift<T>(&mut self, writer: PublicKey, read: Result<T, Junk>) -> Option<T> {
        read.map_err(|junk| self.add(writer, junk)).ok()
    }
}

impl Drop for Skipped {
    fn drop(&mut self) {
        if self.number > 0 && self.entries.is_news("junk", self.number) {
            let example = self.example.as_ref().map(|text| format!(", {text}"));
            tracing::warn!(
                skipped = self.number,
                "skipping junk among the tasks{}",
                example.unwrap_or_default()
            );
        }
    }
}

/// Lists what `read` makes of the matches, in the order of their ranks.
pub(crate) fn list<T, R>(
    entries: &Entries,
    template: Template,
    read: R,
) -> impl Stream<Item = Result<T, Error>> + Send + use<T, R>
where
    T: Send,
    R: Fn(&FoundVersion) -> Result<T, Junk> + Send,
{
    let mut skipped = Skipped::new(entries);
    let sift = move |found: FoundVersion| ready(Ok(skipped.sift(found.signer, read(&found))));
    entries.list(template).try_filter_map(sift)
}

/// Returns a match that is no junk, and that the caller wants. Needs one read, unless its match is
/// of no use.
pub(crate) async fn find<T: Send>(
    entries: &Entries,
    template: Template,
    read: impl Fn(&FoundVersion) -> Result<T, Junk> + Send,
    is_wanted: impl Fn(&T) -> bool,
) -> Result<Option<T>, Error> {
    let Some(first) = entries.find(template.clone(), false).await? else {
        return Ok(None);
    };
    if let Some(wanted) = read(&first).ok().filter(&is_wanted) {
        return Ok(Some(wanted));
    }
    let all = list(entries, template, read);
    let mut wanted = Box::pin(all.try_filter(|item| ready(is_wanted(item))));
    wanted.try_next().await
}

/// Counts the matches by the values at some positions. The replicas do this, and include junk. But
/// junk can have more values than they may send, or can send in time. Then the client lists the
/// matches, and counts those that pass `verify`.
pub(crate) async fn count(
    entries: &Entries,
    template: Template,
    by: &[u8],
    verify: impl Fn(&FoundVersion) -> Result<(), Junk> + Send,
) -> Result<Groups, Error> {
    match entries.count(template.clone(), by.into()).await {
        // The listing fails too if the client lacks a right.
        Err(Error::Refused { .. } | Error::Timeout { .. }) => calls::note_progress(),
        counted => return Ok(counted?.groups),
    }
    let values_of = move |found: &FoundVersion| {
        verify(found)?;
        let value = |position: &u8| found.tuple.0[usize::from(*position)].clone();
        Ok(by.iter().map(value).collect::<Vec<_>>())
    };
    let mut listed = pin!(list(entries, template, values_of));
    let mut groups = BTreeMap::<_, u64>::new();
    while let Some(values) = listed.try_next().await? {
        *groups.entry(values).or_default() += 1;
    }
    Ok(groups.into_iter().collect())
}
