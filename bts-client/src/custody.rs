//! Tracks the tuples that may exist only in this process, and saves them in files.
//!
//! A tuple is in *custody* while its take is undecided and has no caller, and while the client puts
//! the tuple back. It is *stranded* if the client can do no more for it. The client saves stranded
//! tuples at once, and all others when it ends. A [`Safekeeper`] takes over this job.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bts_core::client::Custody;
use bts_core::ids::SpaceName;
use bts_link::os::durable::{self, Existing, NewFile, Visibility};
use tokio::runtime::Handle;
use tokio::sync::Notify;

use crate::access::now_us;
use crate::error::Error;
use crate::runtime::host;
use crate::runtime::mutex::lock;
use crate::text::show_tuple;
use crate::tuple::{Field, Tuple};

/// The tuples in custody.
#[derive(Clone, Debug, Default)]
pub(crate) struct Custodies(Arc<Held>);

#[derive(Debug, Default)]
struct Held {
    items: Mutex<BTreeMap<Key, Item>>,
    next_ticket: AtomicU64,
    /// Wakes [`Custodies::save_stranded`].
    stranded: Notify,
    /// Is locked while the client writes files, so that `close` waits for them.
    saving: Mutex<()>,
    has_safekeeper: AtomicBool,
}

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
pub(crate) struct Ticket(Custodies, Key);

/// Stands for a caller that waits for the tuple of a ticket.
pub(crate) struct Awaiting(Custodies, Key);

/// Saves the tuples that may exist only in this process, for a program that a user may kill while
/// the client still puts them back.
#[derive(Debug)]
pub struct Safekeeper {
    custodies: Custodies,
    /// The saved tuples that may still return to their spaces, and their files.
    provisional: (Vec<Key>, Vec<PathBuf>),
    has_stranded: bool,
}

impl Custodies {
    pub(crate) fn safekeeper(&self) -> Safekeeper {
        self.0.has_safekeeper.store(true, Ordering::Relaxed);
        Safekeeper {
            custodies: self.clone(),
            provisional: Default::default(),
            has_stranded: false,
        }
    }

    pub(crate) fn begin(
        &self,
        space: &SpaceName,
        tuple: Arc<Tuple>,
        stream: Option<(usize, Arc<dyn Blocks>)>,
    ) -> Ticket {
        let key = Key::Ticket(self.0.next_ticket.fetch_add(1, Ordering::Relaxed));
        lock(&self.0.items).insert(key, Item::new(space.clone(), tuple, stream));
        Ticket(self.clone(), key)
    }

    /// Applies the news of the state machine.
    pub(crate) fn follow(&self, news: impl Iterator<Item = (u64, Custody)>) {
        for (operation, news) in news {
            let key = Key::Operation(operation);
            match news {
                Custody::Began(space, tuple) => {
                    lock(&self.0.items).insert(key, Item::new(space, tuple.into(), None));
                }
                Custody::Ended => drop(lock(&self.0.items).remove(&key)),
                Custody::Failed => self.change(key, |_| State::Stranded),
            }
        }
    }

    /// Saves each tuple when it is stranded. Never returns.
    pub(crate) async fn save_stranded(self) {
        loop {
            self.0.stranded.notified().await;
            let held = Arc::clone(&self.0);
            let save = move || held.save(|item| item.state == State::Stranded);
            let _ = host::blocking(&Handle::current(), save).await;
        }
    }

    /// Saves the tuples that a closed client could not put back. Blocks.
    pub(crate) fn save_rest(&self) {
        self.0.save(|_| true);
    }

    fn change(&self, key: Key, change: impl FnOnce(State) -> State) {
        if let Some(item) = lock(&self.0.items).get_mut(&key) {
            item.state = change(item.state);
            if item.state == State::Stranded {
                self.0.stranded.notify_one();
            }
        }
    }
}

impl Held {
    fn save(&self, is_due: impl Fn(&Item) -> bool) {
        if self.has_safekeeper.load(Ordering::Relaxed) {
            return;
        }
        let _saving = lock(&self.saving);
        let mut messages = Vec::new();
        save_all(self.remove(is_due), &mut messages);
        for message in messages {
            tracing::error!("{message}");
        }
    }

    fn remove(&self, is_due: impl Fn(&Item) -> bool) -> Vec<Item> {
        let mut items = lock(&self.items);
        let due = items.extract_if(.., |_, item| is_due(item));
        due.map(|(_, item)| item).collect()
    }
}

impl Ticket {
    /// Keeps a [`Safekeeper`] from saving the tuple until the result is dropped.
    pub(crate) fn awaited(&self) -> Awaiting {
        self.0.change(self.1, |_| State::Awaited);
        Awaiting(self.0.clone(), self.1)
    }

    /// Ends the custody, because the tuple is in its space, or has another holder.
    pub(crate) fn end(self) {
        lock(&self.0.0.items).remove(&self.1);
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.0.change(self.1, |_| State::Stranded);
    }
}

impl Drop for Awaiting {
    fn drop(&mut self) {
        self.0.change(self.1, |state| match state {
            State::Awaited => State::Since(Instant::now()),
            other => other,
        });
    }
}

impl Safekeeper {
    /// Saves the stranded tuples, and those that have been in custody for `age`. Deletes the files
    /// that are no longer needed. Returns messages for the user. Blocks.
    pub fn save(&mut self, age: Duration) -> Vec<String> {
        let held = &self.custodies.0;
        let stranded = held.remove(|item| item.state == State::Stranded);
        let items = lock(&held.items);
        let is_due = |item: &Item| matches!(item.state, State::Since(at) if at.elapsed() >= age);
        let due = items.iter().filter(|(_, item)| is_due(item));
        let (keys, due): (Vec<_>, Vec<_>) = due.map(|(key, item)| (*key, item.clone())).unzip();
        drop(items);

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
    fn new(space: SpaceName, tuple: Arc<Tuple>, stream: Option<(usize, Arc<dyn Blocks>)>) -> Self {
        Self {
            space,
            tuple,
            stream,
            state: State::Since(Instant::now()),
        }
    }

    /// Returns the line for `bts load`. A streamed field gets a file of its own.
    fn line(&self) -> String {
        let mut tuple = Arc::clone(&self.tuple);
        if let Some((position, _)) = self.stream {
            Arc::make_mut(&mut tuple).0[position] = Field::Bytes(Vec::new());
        }
        show_tuple(&tuple) + "\n"
    }
}

/// Writes a file for each space, and returns all new files.
fn save_all(mut items: Vec<Item>, messages: &mut Vec<String>) -> Vec<PathBuf> {
    items.sort_by(|one, other| one.space.cmp(&other.space));
    let mut files = Vec::new();
    for items in items.chunk_by(|one, other| one.space == other.space) {
        let lines: String = items.iter().map(Item::line).collect();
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
