//! Asks Linux which directories have been renamed. The times of a directory show a rename only until
//! its next new entry.

use std::collections::BTreeMap;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::{LazyLock, Mutex};

use rustix::fs::inotify::{self, CreateFlags, Reader, WatchFlags};

use crate::mutex::lock;

/// All programs of a user share the watches, of which older kernels allow 8,192.
const DIRECTORIES_MAX: usize = 4096;

static RENAMES: LazyLock<Option<Mutex<Renames>>> = LazyLock::new(|| {
    let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok()?;
    let directories = BTreeMap::new();
    Some(Mutex::new(Renames {
        events,
        directories,
    }))
});

struct Renames {
    events: OwnedFd,
    /// By watch descriptor.
    directories: BTreeMap<i32, Rename>,
}

#[derive(Clone, Copy)]
enum Rename {
    None,
    Undated,
    At(u64),
}

/// Returns the time of the latest rename of a directory since the first call for it. Events have no
/// times, so the first call after a rename dates it with `changed`.
pub(super) fn latest(directory: &Path, changed: impl FnOnce() -> Option<u64>) -> Option<u64> {
    let mut renames = lock(RENAMES.as_ref()?);
    renames.read_events();
    let rename = renames.watch(directory)?;
    let time = match *rename {
        Rename::None => return None,
        Rename::Undated => changed()?,
        Rename::At(time) => time,
    };
    *rename = Rename::At(time);
    Some(time)
}

impl Renames {
    fn read_events(&mut self) {
        let mut buffer = [MaybeUninit::uninit(); 512];
        let mut reader = Reader::new(&self.events, &mut buffer);
        while let Ok(event) = reader.next() {
            if event.events().contains(inotify::ReadFlags::MOVE_SELF) {
                self.directories.insert(event.wd(), Rename::Undated);
            } else {
                self.directories.remove(&event.wd());
            }
        }
    }

    fn watch(&mut self, directory: &Path) -> Option<&mut Rename> {
        let watch = inotify::add_watch(&self.events, directory, WatchFlags::MOVE_SELF).ok()?;
        if self.directories.len() >= DIRECTORIES_MAX && !self.directories.contains_key(&watch) {
            let _ = inotify::remove_watch(&self.events, watch);
            return None;
        }
        Some(self.directories.entry(watch).or_insert(Rename::None))
    }
}
