//! Writes the entries of a backup into one space.
//!
//! The client writes each tuple in two steps: it writes a placeholder, and swaps the placeholder for the tuple. A plain `out` of
//! a killed restore could take effect at any later time, because a faulty replica can hold it back. The tuple would then exist
//! twice. A delayed swap has no effect, because the next restore first removes the placeholders.

use std::collections::HashSet;
use std::pin::pin;

use bts_core::codec;
use bts_core::ids::PublicKey;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, TryStreamExt};

use super::entry::{Entry, EntryKind};
use super::outcome::Summary;
use super::scan::entry_of;
use crate::entries::{Entries, placeholder};
use crate::error::Error;
use crate::large;
use crate::space::{Sealed, Space};
use crate::tasks::backup as tasks;
use crate::tuple::Field;

/// Number of entries that the client writes at the same time.
const CONCURRENT: usize = 32;

/// The space to write into.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) raw: &'a Entries,
    /// The handle that seals the tuples, if they need that.
    pub(super) sealed: Option<&'a Space<Sealed>>,
}

/// The result of writing an entry.
enum Written {
    New(EntryKind),
    /// The key has this value already.
    Equal,
    /// The entry was not written, for this reason.
    Skipped(String),
}

/// The writes that are in progress.
pub(super) struct Writes<'a> {
    target: Target<'a>,
    running: FuturesUnordered<BoxFuture<'a, Result<Written, Error>>>,
    /// The hash of the name of the last log in which a value was skipped. The later values of this log must not be appended.
    broken_log: Option<PublicKey>,
    /// The queues and ids of the tasks so far. A backup has an id twice if a client has used it again during the backup.
    task_names: HashSet<Vec<u8>>,
}

impl<'a> Writes<'a> {
    pub(super) fn new(target: Target<'a>) -> Self {
        Self {
            target,
            running: FuturesUnordered::new(),
            broken_log: None,
            task_names: HashSet::new(),
        }
    }

    pub(super) async fn add(&mut self, entry: Entry, summary: &mut Summary) -> Result<(), Error> {
        if let (EntryKind::Log(_), Some(id)) = (entry.kind, entry.key_id()) {
            // Replicas accept a value of a log only after the previous one.
            let log = Some(*id.origin());
            if log != self.broken_log {
                let written = self.target.write(entry).await?;
                if matches!(written, Written::Skipped(_)) {
                    self.broken_log = log;
                }
                self.record(written, summary);
            }
            return Ok(());
        }
        if let Some([queue, id, _]) = entry.task()
            && !self.task_names.insert(codec::encode(&(queue, id)))
        {
            self.record(id_in_use(&entry), summary);
            return Ok(());
        }
        // Only one large tuple is in memory at a time.
        let limit = if entry.large.is_empty() {
            CONCURRENT
        } else {
            0
        };
        self.running.push(Box::pin(self.target.write(entry)));
        self.wait(limit, summary).await
    }

    /// Waits until at most `limit` writes are in progress.
    pub(super) async fn wait(&mut self, limit: usize, summary: &mut Summary) -> Result<(), Error> {
        while self.running.len() > limit
            && let Some(written) = self.running.next().await
        {
            self.record(written?, summary);
        }
        Ok(())
    }

    fn record(&self, written: Written, summary: &mut Summary) {
        match written {
            Written::New(kind) => summary.count(kind),
            Written::Equal => {}
            Written::Skipped(reason) => summary.problem(&self.target.raw.name, reason),
        }
    }
}

/// Removes the placeholders of this client. Afterwards, no swap of its interrupted restores can take effect in the space.
pub(super) async fn cancel_earlier_writes(space: &Entries) -> Result<(), Error> {
    let mut placeholders = pin!(space.list_with_placeholders(placeholder().into()));
    while let Some(found) = placeholders.try_next().await? {
        if found.author() == Some(space.shared.public_key()) {
            space.compare_and_swap(&found.id, found.hash, None).await?;
        }
    }
    Ok(())
}

impl Target<'_> {
    async fn write(self, entry: Entry) -> Result<Written, Error> {
        let written = match entry.kind {
            EntryKind::Tuple => self.write_tuple(entry).await,
            EntryKind::Key(_) | EntryKind::Log(_) => self.write_key(entry).await,
        };
        match written {
            // One entry of a malicious client must not stop the others.
            Err(error @ Error::Malformed(_)) => Ok(Written::Skipped(error.to_string())),
            written => written,
        }
    }

    async fn write_tuple(self, entry: Entry) -> Result<Written, Error> {
        if entry.is_task
            && let Some(same_id) = tasks::template_of(&entry.tuple)
            && self.raw.find(same_id, false).await?.is_some()
        {
            return Ok(id_in_use(&entry));
        }
        let (positions, readers) = (entry.large.clone(), entry.read.clone());
        let mut new = entry.into_content();
        if let Some(sealed) = self.sealed {
            let (new, uploads) = sealed.encode(new).await?;
            large::write_by_swap(&sealed.entries, new, uploads).await?;
            return Ok(Written::New(EntryKind::Tuple));
        }
        // Moves the same fields into pieces as in the old cluster, so that a task keeps room for the notes of its workers.
        let mut uploads = Vec::new();
        for position in positions {
            let field = &mut new.tuple.0[position];
            uploads.push(large::upload(self.raw, field, readers.clone()).await?);
        }
        large::write_by_swap(self.raw, tasks::revived(new), uploads).await?;
        Ok(Written::New(EntryKind::Tuple))
    }

    /// Sets a key, unless it has a value.
    async fn write_key(self, entry: Entry) -> Result<Written, Error> {
        let (Some(id), Some((name, _))) = (entry.key_id(), entry.key()) else {
            return Err(Error::Malformed("a key has no name or no value".into()));
        };
        let name: String = name.chars().take(100).collect();
        let (kind, fingerprint) = (entry.kind, entry.fingerprint());
        let mut new = Some(entry.into_content());
        loop {
            let current = self.raw.get(id.clone()).await?;
            let existing = entry_of(&current);
            if existing.as_ref().map(Entry::fingerprint) == Some(fingerprint) {
                return Ok(Written::Equal);
            }
            // A deleted key can have an access list too.
            let attributes = current.content.and_then(|it| it.attributes);
            let writers = attributes.and_then(|it| it.take);
            let may_write = writers.is_none_or(|it| it.contains(&self.raw.shared.public_key()));
            if existing.is_some() || !may_write || new.is_none() {
                let reason = format!("{name:?} has another value in the cluster, and keeps it");
                return Ok(Written::Skipped(reason));
            }
            // The write of an interrupted restore may win instead, so the client reads the key again if its swap fails.
            let swap = self
                .raw
                .compare_and_swap(&current.id, current.hash, new.take());
            if swap.await?.is_some() {
                return Ok(Written::New(kind));
            }
        }
    }
}

fn id_in_use(task: &Entry) -> Written {
    let name = match task.task() {
        Some([Field::Text(queue), Field::Text(id), _]) => format!("{id:?} in {queue:?}"),
        _ => "a task".into(),
    };
    Written::Skipped(format!(
        "the id of {name} belongs to another task in the cluster, which keeps it"
    ))
}
