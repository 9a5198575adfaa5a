//! Crash recovery: examines a write-ahead log at startup without changing it. Also creates new
//! logs.
//!
//! An invalid batch at the end of the log is truncated, because the store assumes a torn write.
//! Damage to the last batch can look the same. If a later batch follows, the invalid batch was
//! durable, and was damaged afterwards.

use bts_core::codec;
use bts_core::ids::{Incarnation, Lsn};
use bts_core::peer_wals::Peers;

use super::StoreError;
use super::compression;
use super::directory::OpenMode;
use super::format::{
    self, CompleteFile, Kind, MetadataUpdate, SegmentId, State, StoreIdentity, Tail,
};
use super::frame::{
    self, Binding, FILE_HEADER_BYTES, FRAME_HEADER_BYTES, Frame, FrameReader, Salt,
};
use super::segments::{PAGE_BYTES, RECYCLED_PREFIX, WalDir};

/// The name of a new log while it is incomplete.
const UNFINISHED: &str = "log.new";

/// The result of examining a log.
#[derive(Debug)]
pub(super) struct Examined {
    pub(super) salt: Salt,
    pub(super) state: State,
    /// Where the last batch ends, and where it begins.
    pub(super) last: Tail,
    pub(super) last_begins: u64,
    /// Where an incomplete batch begins.
    pub(super) torn: Option<Tail>,
    /// Files of the store that the log no longer needs.
    pub(super) others: Vec<String>,
}

/// A file that begins with an intact batch.
struct NewestFile {
    reader: FrameReader,
    salt: Salt,
    first: Frame,
}

/// A finished segment: its records, and the next file, which its last batch names.
struct Rotation {
    next: SegmentId,
    records: RecordSummary,
}

/// The number of records in a file, and the numbers of the first and the last record.
#[derive(Default)]
struct RecordSummary {
    count: u64,
    first: Lsn,
    last: Lsn,
}

impl RecordSummary {
    fn add(&mut self, lsn: u64) {
        if self.count == 0 {
            self.first = Lsn(lsn);
        }
        self.count += 1;
        self.last = Lsn(lsn);
    }

    /// Returns the tail of this state as a complete file, if it has records.
    fn complete_file(&self, state: &State) -> Option<CompleteFile> {
        let Self { count, first, last } = *self;
        let Tail { file, end } = state.tail;
        (count > 0).then_some(CompleteFile {
            file,
            end,
            hash: state.hash,
            saved: state.tail_saved,
            records: count,
            first,
            last,
        })
    }
}

/// Examines the log. Returns `None` if there is none.
pub(super) fn examine(wal_dir: &WalDir) -> Result<Option<Examined>, StoreError> {
    let names = wal_dir.dir.names().map_err(wal_dir.error("", "list"))?;
    let files: Vec<SegmentId> = names
        .iter()
        .filter_map(|name| SegmentId::of_name(name))
        .collect();
    let Some(newest) = newest(wal_dir, &files)? else {
        let rest = names.iter().find(|name| is_of_log(name));
        return match rest {
            Some(name) => Err(wal_dir.damaged(
                name,
                "no file of the write-ahead log begins with an intact batch",
            )),
            None => Ok(None),
        };
    };
    let (mut examined, rotation) = read_batches(wal_dir, newest)?;
    if let Some(rotation) = rotation {
        follow_rotation(wal_dir, &files, &mut examined, rotation)?;
    }
    let State {
        complete_files,
        tail,
        ..
    } = &examined.state;
    for complete in complete_files {
        if !files.contains(&complete.file) {
            return Err(wal_dir.damaged(complete.file, "the file is missing"));
        }
        let opened = wal_dir.dir.open(&complete.file.to_string(), OpenMode::Read);
        let length = opened.and_then(|blob| blob.length());
        if length.map_err(wal_dir.error(complete.file, "open"))? < complete.end {
            return Err(wal_dir.damaged(complete.file, "the file is truncated"));
        }
    }
    let last = examined.last.file;
    let is_used = |file: &SegmentId| {
        [tail.file, last].contains(file)
            || complete_files.iter().any(|complete| complete.file == *file)
    };
    let is_ours = |name: &String| name.starts_with(RECYCLED_PREFIX) || *name == UNFINISHED;
    let others = names
        .into_iter()
        .filter(|name| match SegmentId::of_name(name) {
            Some(file) => !is_used(&file),
            None => is_ours(name),
        });
    examined.others = others.collect();
    Ok(Some(examined))
}

/// Returns whether a file of this name proves that the directory has had a log.
fn is_of_log(name: &str) -> bool {
    name.starts_with(RECYCLED_PREFIX) || SegmentId::of_name(name).is_some()
}

/// Returns the segment whose first batch has the highest number. Ignores files that do not begin
/// with an intact batch.
fn newest(wal_dir: &WalDir, files: &[SegmentId]) -> Result<Option<NewestFile>, StoreError> {
    let mut newest: Option<NewestFile> = None;
    for file in files.iter().filter(|file| file.kind == Kind::Segment) {
        let mut reader = wal_dir.reader(*file, Salt::default())?;
        let read_error = wal_dir.error(file, "read");
        let Some(header) = reader.header().map_err(read_error.clone())? else {
            continue;
        };
        let Some(salt) = frame::salt_of(&header) else {
            continue;
        };
        reader.set_salt(salt);
        let Some(first) = reader.read().map_err(read_error)? else {
            continue;
        };
        // Otherwise the files of the shorter log would be mistaken for leftover files, and deleted.
        if newest.as_ref().is_some_and(|other| other.salt != salt) {
            return Err(
                wal_dir.damaged(file, "the directory has the files of two write-ahead logs")
            );
        }
        let is_newer = |newest: &NewestFile| first.number > newest.first.number;
        if newest.as_ref().is_none_or(is_newer) {
            newest = Some(NewestFile {
                reader,
                salt,
                first,
            });
        }
    }
    Ok(newest)
}

/// Reads all batches of a file. The result contains the state after the last batch.
fn read_batches(
    wal_dir: &WalDir,
    newest: NewestFile,
) -> Result<(Examined, Option<Rotation>), StoreError> {
    let NewestFile {
        mut reader,
        salt,
        first,
    } = newest;
    let file = reader.file();
    let read_error = wal_dir.error(file, "read");
    let mut records = RecordSummary::default();
    let changes = read_changes(wal_dir, &reader, &first, &mut records)?;
    let mut next_file = changes.next_file;
    let mut state = first_state(changes, &first, file).ok_or_else(|| {
        wal_dir.damaged(
            file,
            "its first batch does not describe the write-ahead log",
        )
    })?;
    let mut last_begins = first.at;
    while let Some(frame) = reader.read().map_err(read_error.clone())? {
        let follows = (frame.number, frame.previous) == (state.batches + 1, state.hash);
        if next_file.is_some() || !follows {
            let what = format!("the batch at byte {} is out of order", frame.at);
            return Err(wal_dir.damaged(file, what));
        }
        let changes = read_changes(wal_dir, &reader, &frame, &mut records)?;
        (next_file, last_begins) = (changes.next_file, frame.at);
        state.add_batch(frame.hash, frame.end, changes);
    }
    check_no_later_batch(wal_dir, &mut reader, state.batches)?;
    let last = state.tail;
    let is_torn = next_file.is_none() && reader.is_torn(PAGE_BYTES).map_err(read_error)?;
    let rotation = next_file.map(|next| Rotation { next, records });
    let examined = Examined {
        salt,
        torn: is_torn.then_some(last),
        state,
        last,
        last_begins,
        others: Vec::new(),
    };
    Ok((examined, rotation))
}

/// Returns the state that the first batch of a segment describes, or `None` if a part is missing.
fn first_state(changes: MetadataUpdate, first: &Frame, file: SegmentId) -> Option<State> {
    let (identity, incarnation) = changes.identity?;
    Some(State {
        identity,
        incarnation,
        batches: first.number,
        hash: first.hash,
        last: changes.last,
        written_at_ms: changes.written_at_ms,
        accepted: changes.accepted,
        peers: changes.peers?,
        runs: changes.runs?,
        witnessed: changes.witnessed.unwrap_or_default(),
        complete_files: changes.complete_files?,
        tail: Tail {
            file,
            end: first.end,
        },
        tail_saved: changes.saved,
    })
}

/// Moves the tail to the next segment, which the last batch names and which has no batch yet.
fn follow_rotation(
    wal_dir: &WalDir,
    files: &[SegmentId],
    examined: &mut Examined,
    rotation: Rotation,
) -> Result<(), StoreError> {
    let Rotation { next, records } = rotation;
    if !files.contains(&next) {
        return Err(wal_dir.damaged(next, "the file is missing"));
    }
    let mut reader = wal_dir.reader(next, examined.salt)?;
    check_no_later_batch(wal_dir, &mut reader, examined.state.batches)?;
    let end = FILE_HEADER_BYTES as u64;
    let tail = Tail { file: next, end };
    // A reused file contains stale bytes, so only an intact header shows that a batch is
    // incomplete.
    let is_torn = reader.is_torn(1).map_err(wal_dir.error(next, "read"))?;
    examined.torn = is_torn.then_some(tail);
    let state = &mut examined.state;
    let complete = records.complete_file(state);
    state.complete_files.extend(complete);
    state.tail = tail;
    state.tail_saved = 0;
    Ok(())
}

/// Fails if a later batch follows the position of the reader, because the batch at this position is
/// then damaged.
fn check_no_later_batch(
    wal_dir: &WalDir,
    reader: &mut FrameReader,
    batches: u64,
) -> Result<(), StoreError> {
    let (file, bad) = (reader.file(), reader.at());
    match reader
        .find_later_batch(batches)
        .map_err(wal_dir.error(file, "read"))?
    {
        Some(at) => {
            let what =
                format!("the batch at byte {bad} is damaged, but a later one follows at byte {at}");
            Err(wal_dir.damaged(file, what))
        }
        None => Ok(()),
    }
}

/// Counts the records of a batch, and returns its other contents.
fn read_changes(
    wal_dir: &WalDir,
    reader: &FrameReader,
    frame: &Frame,
    records: &mut RecordSummary,
) -> Result<MetadataUpdate, StoreError> {
    let mut read = || {
        let (all, changes) = compression::unpack(reader.body(frame))?;
        let mut rest = all.as_slice();
        while !rest.is_empty() {
            let (lsn, _, after) = format::split_record(rest)?;
            records.add(lsn);
            rest = after;
        }
        codec::decode_peer(changes).ok()
    };
    read().ok_or_else(|| {
        let what = format!("the batch at byte {} is invalid", frame.at);
        wal_dir.damaged(reader.file(), what)
    })
}

/// Creates a log under a temporary name first, so that a crash leaves no incomplete log.
pub(super) fn create(wal_dir: &WalDir, identity: &StoreIdentity) -> Result<(), StoreError> {
    let failed = |doing| wal_dir.error(UNFINISHED, doing);
    let changes = MetadataUpdate {
        identity: Some((identity.clone(), Incarnation(bts_link::random()))),
        complete_files: Some(Vec::new()),
        peers: Some(Peers::new()),
        runs: Some(Vec::new()),
        witnessed: Some(Vec::new()),
        ..MetadataUpdate::default()
    };
    let (salt, file) = (bts_link::random(), SegmentId::random(Kind::Segment));
    let mut frame = vec![0; FRAME_HEADER_BYTES];
    compression::pack(&[], &mut frame);
    frame.extend(codec::encode(&changes));
    let binding = Binding { salt, file };
    frame::finish(&mut frame, 0, &binding, FILE_HEADER_BYTES as u64, 1, 0);
    let mut bytes = frame::header(&salt).to_vec();
    bytes.extend(frame);
    bytes.resize(bytes.len().next_multiple_of(PAGE_BYTES as usize), 0);
    let mut blob = wal_dir.dir.create(UNFINISHED).map_err(failed("create"))?;
    blob.write(0, &bytes)
        .and_then(|()| blob.sync())
        .map_err(failed("create"))?;
    let renamed = wal_dir.dir.rename(UNFINISHED, &file.to_string());
    renamed
        .and_then(|()| wal_dir.dir.sync())
        .map_err(failed("rename"))
}
