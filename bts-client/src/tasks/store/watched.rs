//! The digest of a program or a declared file, which is read again only after it has changed. These
//! functions block.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bts_link::durable::directory_of;
use sha2::{Digest, Sha256};
use walkdir::WalkDir;

use super::disk::{hash_of_file, is_executable, modified_ns};
use super::renames::Renames;
use super::stamp::{Sighting, Stamp, TIME_RESOLUTION};
use crate::mutex::lock;
use crate::tasks::record::Ancestors;

/// Linux follows at most this many links in one path.
const LINKS_MAX: usize = 40;

type Hash = [u8; 32];

/// A file, or a directory with all that it contains. Symbolic links are followed.
#[derive(Debug)]
pub(crate) struct Watched {
    pub(super) path: PathBuf,
    renames: Arc<Renames>,
    latest: Mutex<Option<Reading>>,
}

/// What a [`Watched`] path holds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Digests {
    /// The hash of the names, bytes and executable bits.
    pub(super) contents: Hash,
    /// A hash that differs after each change, also after one that was undone. It is the same on all
    /// hosts that share the file system.
    pub(super) stamps: Hash,
    pub(super) ancestors: Ancestors,
}

#[derive(Debug)]
struct Reading {
    began: Instant,
    digests: Digests,
    files: BTreeMap<PathBuf, (Sighting, Hash)>,
}

impl Digests {
    pub(super) fn is_untouched_since(&self, earlier: &Self) -> bool {
        self.stamps == earlier.stamps && !self.ancestors.were_renamed_since(earlier.ancestors)
    }
}

impl Watched {
    pub(super) fn new(path: PathBuf, renames: Arc<Renames>) -> Self {
        Self {
            path,
            renames,
            latest: Mutex::default(),
        }
    }

    /// Returns the digests as they were at some time after `since`. So callers that wait for each
    /// other share one reading.
    pub(super) fn digests(&self, since: Instant) -> io::Result<Digests> {
        let mut latest = lock(&self.latest);
        if let Some(reading) = latest.as_ref().filter(|reading| reading.began >= since) {
            return Ok(reading.digests);
        }
        let known = latest.take().map(|reading| reading.files);
        let reading = read(&self.path, &known.unwrap_or_default(), &self.renames)?;
        Ok(latest.insert(reading).digests)
    }
}

fn read(
    root: &Path,
    known: &BTreeMap<PathBuf, (Sighting, Hash)>,
    renames: &Renames,
) -> io::Result<Reading> {
    let began = Instant::now();
    let mut files = BTreeMap::new();
    let mut digest = Sha256::new();
    let mut stamps = Sha256::new();
    let mut ancestors = Ancestors::default();
    root.metadata()?;
    for entry in WalkDir::new(root).follow_links(true).sort_by_file_name() {
        let entry = match entry {
            Err(error) if leads_nowhere(&error) => continue,
            entry => entry?,
        };
        let name = entry.path().strip_prefix(root).map_err(io::Error::other)?;
        let metadata = entry.metadata()?;
        digest.update(name.as_os_str().as_encoded_bytes());
        digest.update([0, metadata.is_file().into()]);
        Stamp::of(&metadata).add_to(&mut stamps);
        if entry.depth() == 0 || entry.path_is_symlink() {
            ancestors.add(stamp_links(entry.path(), &mut stamps, renames)?);
        }
        if metadata.is_file() {
            let stamp = Stamp::of(&metadata);
            let earlier = known.get(name);
            let sighting = Sighting::new(stamp, Instant::now(), earlier.map(|file| file.0));
            let hash = match earlier {
                Some((earlier, hash)) if earlier.is_current(stamp, began) => *hash,
                _ => hash_of_file(entry.path())?,
            };
            digest.update([is_executable(&metadata).into()]);
            digest.update(hash);
            files.insert(name.into(), (sighting, hash));
        } else if !metadata.is_dir() && entry.depth() == 0 {
            let why = "it is neither a regular file nor a directory";
            return Err(io::Error::other(why));
        }
    }
    Ok(Reading {
        began,
        digests: Digests {
            contents: digest.finalize().into(),
            stamps: stamps.finalize().into(),
            ancestors,
        },
        files,
    })
}

/// Adds the stamps of all symbolic links on the way to a file, and returns the times of all
/// directories on it.
fn stamp_links(path: &Path, stamps: &mut Sha256, renames: &Renames) -> io::Result<Ancestors> {
    let mut ancestors = Ancestors::default();
    // A slash at the end would hide a link.
    let mut way: PathBuf = std::path::absolute(path)?.components().collect();
    for _ in 0..=LINKS_MAX {
        for directory in way.ancestors().skip(1) {
            ancestors.add(times_if_touched(directory).unwrap_or_default());
            let renamed = renames.latest(directory).unwrap_or(0);
            ancestors.add(Ancestors {
                touched: renamed,
                renamed,
            });
        }
        let Some(link) = way.ancestors().filter(|part| part.is_symlink()).last() else {
            return Ok(ancestors);
        };
        Stamp::of(&link.symlink_metadata()?).add_to(stamps);
        let rest = way.strip_prefix(link).map_err(io::Error::other)?;
        let next = directory_of(link).join(link.read_link()?).join(rest);
        way = next.components().collect();
    }
    Err(io::Error::other("it is behind too many symbolic links"))
}

/// Returns the times of a directory, unless its latest change has added or removed an entry.
fn times_if_touched(directory: &Path) -> Option<Ancestors> {
    let stamp = Stamp::of(&directory.metadata().ok()?);
    let touched = u64::try_from(stamp.changed.as_nanos()).ok()?;
    if touched == stamp.modified_ns {
        return None;
    }
    let parent = directory.join("..").metadata().ok()?;
    let parent_modified = Duration::from_nanos(modified_ns(&parent));
    let may_be_renamed = parent_modified + TIME_RESOLUTION >= stamp.changed;
    Some(Ancestors {
        touched,
        renamed: if may_be_renamed { touched } else { 0 },
    })
}

/// Returns whether a link is dangling, or leads to a directory that contains it. It then adds no
/// bytes to its tree.
fn leads_nowhere(error: &walkdir::Error) -> bool {
    let is_absent = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
    error.loop_ancestor().is_some() || error.io_error().is_some_and(is_absent)
}

#[cfg(all(test, unix))]
mod tests {
    use std::fs::{self, File};
    use std::os::unix::fs::symlink;
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn digest_notices_other_bytes_with_the_same_length_and_time() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let path = |name| directory.path().join(name);
        let write = |name, text| {
            fs::write(path(name), text)?;
            File::open(path(name))?.set_modified(UNIX_EPOCH + Duration::from_secs(1))
        };
        write("v1", "one")?;
        write("v2", "two")?;
        fs::create_dir(path("tree"))?;
        symlink("../v1", path("tree/tool"))?;
        symlink(".", path("tree/loop"))?;
        symlink("absent", path("tree/dangling"))?;
        let watched = Watched::new(path("tree"), Arc::default());
        watched.digests(Instant::now())?;
        std::thread::sleep(TIME_RESOLUTION + Duration::from_millis(50));
        let mut digests = vec![watched.digests(Instant::now())?];
        fs::remove_file(path("tree/tool"))?;
        symlink("../v2", path("tree/tool"))?;
        digests.push(watched.digests(Instant::now())?);
        write("v2", "one")?;
        digests.push(watched.digests(Instant::now())?);
        assert_ne!(digests[0].contents, digests[1].contents);
        assert_eq!(digests[0].contents, digests[2].contents);
        assert_ne!(digests[0].stamps, digests[2].stamps);
        Ok(())
    }

    #[test]
    fn stamps_show_undone_changes_of_directories_and_links() -> io::Result<()> {
        let cases = [
            ("v1", "touch v1/extra; rm v1/extra"),
            ("v1", "mv v1 away; mv away v1"),
            ("current/", "ln -sfn v2 current; ln -sfn v1 current"),
            ("current/model", "ln -sfn v2 current; ln -sfn v1 current"),
            ("alias/model", "ln -sfn v2 current; ln -sfn v1 current"),
            ("v1/model", "mv v1 away; mv away v1"),
            ("alias/model", "mv v1 v2/away; mv v2/away v1; touch other"),
            ("v2/link", "mv v2 away; mv away v2"),
            ("v2", "mv v1 away; mv away v1"),
            #[cfg(target_os = "linux")]
            ("v1/model", "mv v1 away; mv away v1; touch v1/other"),
        ];
        for (declared, change) in cases {
            assert!(!stays_untouched(declared, change)?, "{declared}: {change}");
        }
        Ok(())
    }

    #[test]
    fn stamps_ignore_work_beside_a_file() -> io::Result<()> {
        for change in [
            "touch other",
            "touch v1/other other",
            "touch v1/copy; touch -d @5 v1",
        ] {
            assert!(stays_untouched("v1/model", change)?, "{change}");
        }
        Ok(())
    }

    fn stays_untouched(declared: &str, change: &str) -> io::Result<bool> {
        let directory = tempfile::tempdir()?;
        let run = |script: &str| {
            let mut shell = std::process::Command::new("sh");
            shell.args(["-c", script]).current_dir(&directory).status()
        };
        run("mkdir v1 v2; touch v1/model; ln -s v1 current; ln -s current alias")?;
        // File systems take their times from a coarse clock.
        run("ln -s ../v1/model v2/link; touch -d @1 . v1; sleep 0.05")?;
        let watched = Watched::new(directory.path().join(declared), Arc::default());
        let before = watched.digests(Instant::now())?;
        run(change)?;
        let after = watched.digests(Instant::now())?;
        assert_eq!(before.contents, after.contents);
        Ok(after.is_untouched_since(&before))
    }
}
