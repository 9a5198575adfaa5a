//! Asks Linux which directories have been renamed. The times of a directory show a rename only until
//! its next new entry.

use std::collections::BTreeMap;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Mutex, OnceLock};

use rustix::fs::inotify::{self, CreateFlags, Reader, WatchFlags};

use crate::mutex::lock;

/// All programs of a user share the watches, of which older kernels allow 8,192.
const DIRECTORIES_MAX: usize = 4096;

/// The directories that one run of a job or one worker watches, until it is dropped.
#[derive(Debug, Default)]
pub(super) struct Renames(OnceLock<Option<Mutex<Watches>>>);

#[derive(Debug)]
struct Watches {
    events: OwnedFd,
    /// By watch descriptor.
    directories: BTreeMap<i32, Rename>,
}

#[derive(Clone, Copy, Debug)]
enum Rename {
    None,
    Undated,
    At(u64),
}

impl Renames {
    /// Returns the time of the latest rename of a directory since the first call for it. Events
    /// have no times, so the first call after a rename dates it with the directory's `ctime`.
    pub(super) fn latest(&self, directory: &Path) -> Option<u64> {
        let watches = self.0.get_or_init(|| Watches::new().map(Mutex::new));
        let mut watches = lock(watches.as_ref()?);
        watches.read_events();
        let rename = watches.watch(directory)?;
        let time = match *rename {
            Rename::None => return None,
            Rename::Undated => changed_ns(directory)?,
            Rename::At(time) => time,
        };
        *rename = Rename::At(time);
        Some(time)
    }
}

impl Watches {
    fn new() -> Option<Self> {
        Some(Self {
            events: inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok()?,
            directories: BTreeMap::new(),
        })
    }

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

fn changed_ns(directory: &Path) -> Option<u64> {
    let metadata = directory.metadata().ok()?;
    let time = i128::from(metadata.ctime()) * 1_000_000_000 + i128::from(metadata.ctime_nsec());
    time.try_into().ok()
}
