//! Makes the data directory of a replica. The replica itself never does, because an empty
//! directory may be the mount point of a missing disk. Its package describes the other files in the
//! directory.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use bts_core::codec::DATA_VERSION;
use bts_core::ids::DiskId;
use bts_core::reconfiguration::Preparation;

/// The file that says how to read everything else in the directory.
pub const VERSION: &str = "version";
/// The file that says why the directory has no write-ahead log yet. The replica deletes it before
/// its first vote.
pub const PREPARED: &str = "prepared";
/// All that [`prepare`] leaves in a directory, even if it is interrupted.
pub const FIRST_FILES: [&str; 4] = [VERSION, "version.new", PREPARED, "prepared.new"];

const FIRST_START: &str = "first start";
const REPAIR: &str = "repair ";
const RESTORING: &str = "restoring";
const RESTORED: &str = "restored ";

/// Turns a missing or empty directory into a data directory, durably. Fails with
/// [`io::ErrorKind::DirectoryNotEmpty`] if it has other files than those of an earlier call. A
/// replica deletes files by their names, so it must not share a directory.
pub fn prepare(dir: &Path, purpose: Preparation) -> io::Result<()> {
    create_private(dir)?;
    if let Some(name) = other_file(dir)? {
        let why = format!(
            "it is not empty, but contains `{name}`: move its contents aside, and keep them"
        );
        return Err(io::Error::new(io::ErrorKind::DirectoryNotEmpty, why));
    }
    set_preparation(dir, purpose)?;
    write_version(dir)
}

/// Returns the purpose of a prepared directory, or `None` if it has no intact mark.
pub fn preparation(dir: &Path) -> io::Result<Option<Preparation>> {
    let bytes = match fs::read(dir.join(PREPARED)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read?,
    };
    let text = String::from_utf8_lossy(&bytes);
    Ok(parse_preparation(text.trim()))
}

fn parse_preparation(text: &str) -> Option<Preparation> {
    if let Some(id) = text.strip_prefix(REPAIR) {
        return id.parse().ok().map(DiskId).map(Preparation::Repair);
    }
    if let Some(number) = text.strip_prefix(RESTORED) {
        return number
            .parse()
            .ok()
            .map(|number| Preparation::Restored { number });
    }
    match text {
        FIRST_START => Some(Preparation::FirstStart),
        RESTORING => Some(Preparation::Restoring),
        _ => None,
    }
}

/// Stores the purpose of a directory without a log.
pub fn set_preparation(dir: &Path, purpose: Preparation) -> io::Result<()> {
    let text = match purpose {
        Preparation::FirstStart => format!("{FIRST_START}\n"),
        Preparation::Repair(DiskId(id)) => format!("{REPAIR}{id}\n"),
        Preparation::Restoring => format!("{RESTORING}\n"),
        Preparation::Restored { number } => format!("{RESTORED}{number}\n"),
    };
    write_whole(&dir.join(PREPARED), text.as_bytes())?;
    sync_dir(dir)
}

/// Stores the version of this release.
pub fn write_version(dir: &Path) -> io::Result<()> {
    write_whole(&dir.join(VERSION), format!("{DATA_VERSION}\n").as_bytes())?;
    sync_dir(dir)
}

/// Returns the name of a file that neither [`prepare`] nor the file system has made, if there is
/// one.
pub fn other_file(dir: &Path) -> io::Result<Option<String>> {
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if !is_of_file_system(&name) && !FIRST_FILES.contains(&name.as_str()) {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Returns whether a directory with this name in it still counts as empty. A replica never uses
/// such a name.
pub fn is_of_file_system(name: &str) -> bool {
    name.starts_with('.') || name == "lost+found"
}

/// Writes a file without secrets, which is either whole or missing after a crash.
pub fn write_whole(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = path.with_extension("new");
    let written = File::create(&new).and_then(|mut file| {
        // Root may prepare the directory for the user of a service. Some file systems have no
        // permissions.
        #[cfg(unix)]
        let _ = file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o644));
        file.write_all(bytes)?;
        file.sync_all()
    });
    let done = written.and_then(|()| fs::rename(&new, path));
    if done.is_err() {
        // It does no harm if the file stays.
        let _ = fs::remove_file(&new);
    }
    done
}

/// Creates a directory that only its owner may enter, unless it exists.
pub fn create_private(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true);
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.create(dir)?;
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.map_or(Ok(()), sync_dir)
}

/// Makes created, renamed and removed names in a directory durable. Windows cannot open a
/// directory, so BTS relies on its file system.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    if cfg!(unix) {
        File::open(path)?.sync_all()?;
    }
    Ok(())
}
