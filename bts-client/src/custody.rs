//! Tracks the tuples that may exist only in this process, so that `bts` can save them in files.
//!
//! A tuple is in *custody* while its take is undecided and has no caller, and while the client puts
//! the tuple back. It is *stranded* if the client can do no more for it.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bts_core::client::Custody;
use bts_core::ids::SpaceName;
use bts_link::os::durable::{self, Existing, NewFile, Visibility};

use crate::access::now_us;
use crate::error::Error;
use crate::runtime::host;
use crate::runtime::mutex::lock;
use crate::text::show_tuple;
use crate::tuple::{Field, Tuple};

/// The tuples in custody. `None` until a [`Safekeeper`] exists, because nothing else would remove
/// the stranded ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Custodies(Arc<Mutex<Option<BTreeMap<Key, Item>>>>);

/// The bytes of a field that may not fit into memory.
pub(crate) trait Blocks: std::fmt::Debug + Send + Sync {
    /// Returns an empty block after the end. Blocks.
    fn read(&self, index: u64) -> Result<Vec<u8>, Error>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Operation(u64),
    Ticket(u64),
}

#[derive(Clone, Debug)]
struct Item {
    space: SpaceName,
    tuple: Arc<Tuple>,
    /// The position and the bytes of a field that the tuple only refers to.
    stream: Option<(usize, Arc<dyn Blocks>)>,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// A caller still waits for the tuple.
    Awaited,
    Since(Instant),
    Stranded,
}

/// Stands for a tuple in custody. Dropping the ticket strands the tuple.
pub(crate) struct Ticket(Option<(Custodies, Key)>);

/// Stands for a caller that waits for the tuple of a ticket.
pub(crate) struct Awaiting(Option<(Custodies, Key)>);

/// Saves the tuples that may exist only in this process.
#[derive(Debug)]
pub struct Safekeeper {
    custodies: Custodies,
    /// The saved tuples that may still return to their spaces, and their files.
    provisional: (Vec<Key>, Vec<PathBuf>),
    has_stranded: bool,
}

impl Custodies {
    pub(crate) fn safekeeper(&self) -> Safekeeper {
        lock(&self.0).get_or_insert_default();
        Safekeeper {
            custodies: self.clone(),
            provisional: Default::default(),
            has_stranded: false,
        }
    }

    pub(crate) fn begin(
        &self,
        space: &SpaceName,
        tuple: &Tuple,
        stream: Option<(usize, Arc<dyn Blocks>)>,
    ) -> Ticket {
        Ticket(lock(&self.0).as_mut().map(|items| {
            let key = Key::Ticket(host::random());
            items.insert(key, Item::new(space.clone(), tuple.clone(), stream));
            (self.clone(), key)
        }))
    }

    /// Applies the news of the state machine.
    pub(crate) fn follow(&self, news: impl Iterator<Item = (u64, Custody)>) {
        for (operation, news) in news {
            let key = Key::Operation(operation);
            match (lock(&self.0).as_mut(), news) {
                (Some(items), Custody::Began(space, tuple)) => {
                    items.insert(key, Item::new(space, tuple, None));
                }
                (Some(items), Custody::Ended) => drop(items.remove(&key)),
                (Some(items), Custody::Failed) => {
                    items.entry(key).and_modify(|it| it.state = State::Stranded);
                }
                (None, Custody::Failed) => {
                    tracing::warn!("cannot put back the tuple of a cancelled take");
                }
                (None, Custody::Began(..) | Custody::Ended) => {}
            }
        }
    }

    fn change(&self, key: Key, change: impl FnOnce(State) -> State) {
        if let Some(item) = lock(&self.0).as_mut().and_then(|all| all.get_mut(&key)) {
            item.state = change(item.state);
        }
    }
}

impl Ticket {
    /// Keeps the tuple from being saved until the result is dropped.
    pub(crate) fn awaited(&self) -> Awaiting {
        if let Some((custodies, key)) = &self.0 {
            custodies.change(*key, |_| State::Awaited);
        }
        Awaiting(self.0.clone())
    }

    /// Ends the custody, because the tuple is in its space, or has another holder.
    pub(crate) fn end(mut self) {
        if let Some((custodies, key)) = self.0.take()
            && let Some(items) = lock(&custodies.0).as_mut()
        {
            items.remove(&key);
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if let Some((custodies, key)) = &self.0 {
            custodies.change(*key, |_| State::Stranded);
        }
    }
}

impl Drop for Awaiting {
    fn drop(&mut self) {
        if let Some((custodies, key)) = &self.0 {
            custodies.change(*key, |state| match state {
                State::Awaited => State::Since(Instant::now()),
                other => other,
            });
        }
    }
}

impl Safekeeper {
    /// Saves the stranded tuples, and those that have been in custody for `age`. Deletes the files
    /// that are no longer needed. Returns messages for the user. Blocks.
    pub fn save(&mut self, age: Duration) -> Vec<String> {
        let mut locked = lock(&self.custodies.0);
        let items = locked.get_or_insert_default();
        let stranded = items.extract_if(.., |_, item| item.state == State::Stranded);
        let stranded: Vec<_> = stranded.map(|(_, item)| item).collect();
        let is_due = |item: &Item| matches!(item.state, State::Since(at) if at.elapsed() >= age);
        let due = items.iter().filter(|(_, item)| is_due(item));
        let (keys, due): (Vec<_>, Vec<_>) = due.map(|(key, item)| (*key, item.clone())).unzip();
        drop(locked);

        let mut messages = Vec::new();
        self.has_stranded |= !stranded.is_empty();
        save_all(stranded, &mut messages);
        if keys != self.provisional.0 {
            let files = save_all(due, &mut messages);
            for file in std::mem::replace(&mut self.provisional, (keys, files)).1 {
                let _ = durable::remove_file(&file);
                messages.push(format!("{} is no longer needed", file.display()));
            }
        }
        messages
    }

    /// Returns whether a saved tuple may be missing from its space.
    pub fn holds_any(&self) -> bool {
        self.has_stranded || !self.provisional.0.is_empty()
    }
}

impl Item {
    fn new(space: SpaceName, mut tuple: Tuple, stream: Option<(usize, Arc<dyn Blocks>)>) -> Self {
        if let Some((position, _)) = stream {
            tuple.0[position] = Field::Bytes(Vec::new());
        }
        Self {
            space,
            tuple: Arc::new(tuple),
            stream,
            state: State::Since(Instant::now()),
        }
    }
}

/// Writes a file for each space, and returns all new files.
fn save_all(mut items: Vec<Item>, messages: &mut Vec<String>) -> Vec<PathBuf> {
    items.sort_by(|one, other| one.space.cmp(&other.space));
    let mut files = Vec::new();
    for items in items.chunk_by(|one, other| one.space == other.space) {
        let lines = items.iter().map(|item| show_tuple(&item.tuple) + "\n");
        let lines: String = lines.collect();
        let mut message = format!(
            "tuples that were taken from the space {} may exist nowhere else. ",
            items[0].space
        );
        match save_file("tuples", |file| file.write_all(lines.as_bytes())) {
            Ok(path) => {
                message += &format!(
                    "`bts load` can write them again, without their access lists and TTLs, from {}",
                    path.display()
                );
                files.push(path);
            }
            // A leak is better than a loss.
            Err(error) => message += &format!("Cannot save them: {error}\n{lines}"),
        }
        for (line, item) in (1..).zip(items) {
            let Some((position, bytes)) = &item.stream else {
                continue;
            };
            message += &format!("\nfield {position} of line {line} ");
            match save_file("field", |file| copy(&**bytes, file)) {
                Ok(path) => {
                    message += &format!("is left empty, and its bytes are in {}", path.display());
                    files.push(path);
                }
                Err(error) => message += &format!("cannot be saved: {error}"),
            }
        }
        messages.push(message);
    }
    files
}

/// Writes a new file that only this user can read. Falls back to the temporary directory, because a
/// full disk may be why the tuple was not delivered.
fn save_file(
    extension: &str,
    write: impl Fn(&mut dyn Write) -> io::Result<()>,
) -> io::Result<PathBuf> {
    let name = format!(
        "bts-taken-{}-{:08x}.{extension}",
        now_us() / 1_000_000,
        host::random::<u32>()
    );
    let save_in = |directory: &Path| {
        durable::create_dir_all(directory, Visibility::Secret)?;
        let mut file = NewFile::create_in(directory, Visibility::Secret)?;
        write(file.file())?;
        let path = directory.join(&name);
        file.commit(&path, Existing::Keep).map(|()| path)
    };
    save_in(&host::state_dir().join("taken")).or_else(|_| save_in(&std::env::temp_dir()))
}

fn copy(bytes: &dyn Blocks, file: &mut dyn Write) -> io::Result<()> {
    for index in 0.. {
        match bytes.read(index).map_err(io::Error::other)? {
            block if block.is_empty() => break,
            block => file.write_all(&block)?,
        }
    }
    Ok(())
}
