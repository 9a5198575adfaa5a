//! The bytes of a file that the client uploads, with their hashes.

use std::fmt::Debug;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use bts_core::file::{BLOCK_BYTES, Block, ChainBuilder, FILE_BYTES_MAX, Links, Root};
use chacha20::ChaCha20;
use chacha20::cipher::{KeyIvInit, StreamCipher};
use tokio::runtime::Handle;

use crate::error::Error;
use crate::runtime::host;
use crate::runtime::mutex::lock;

/// The encryption key of one file. The file needs no authentication tag, because its root hash is
/// always stored with this key in an authenticated value.
pub(crate) type FileKey = [u8; 32];

/// Where the bytes are.
#[derive(Debug)]
pub(crate) enum Bytes {
    Memory(Vec<u8>),
    /// The client opens the file for each block, so that many waiting tasks need no file
    /// descriptors.
    Path(PathBuf),
    /// An open file, and its name for error messages.
    Open(Mutex<File>, PathBuf),
    /// Like `Path`, but the name is opened within this directory.
    Within(Arc<dyn Directory>, PathBuf),
    /// The concatenation of parts, each shorter than a block.
    Joined(Vec<Part>),
}

/// A part of [`Bytes::Joined`].
#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) bytes: Bytes,
    /// For error messages.
    pub(crate) name: PathBuf,
    pub(crate) range: Range<usize>,
}

/// A directory with a custom way to open its files.
pub(crate) trait Directory: Debug + Send + Sync {
    /// Opens a file. Performs blocking I/O.
    fn open(&self, name: &Path) -> io::Result<File>;
}

#[derive(Debug)]
pub(crate) struct Source {
    bytes: Arc<Bytes>,
    pub(crate) key: Option<FileKey>,
    links: Links,
    /// Whether an upload has succeeded. The first upload holds the lock, so that the bytes are sent
    /// only once.
    pub(super) was_sent: tokio::sync::Mutex<bool>,
}

impl Bytes {
    pub(crate) fn open(file: File, name: impl Into<PathBuf>) -> Self {
        Self::Open(Mutex::new(file), name.into())
    }

    /// Returns the block with this index, which is short or empty at the end. Performs blocking
    /// I/O.
    pub(crate) fn block(&self, index: u64) -> Result<Vec<u8>, Error> {
        let offset = index * BLOCK_BYTES as u64;
        let read = |mut file: &File| {
            let mut block = Vec::with_capacity(BLOCK_BYTES);
            file.seek(SeekFrom::Start(offset))?;
            file.take(BLOCK_BYTES as u64).read_to_end(&mut block)?;
            io::Result::Ok(block)
        };
        match self {
            Self::Memory(bytes) => {
                let rest = bytes.get(offset as usize..).unwrap_or_default();
                Ok(rest[..rest.len().min(BLOCK_BYTES)].into())
            }
            Self::Path(path) => File::open(path)
                .and_then(|file| read(&file))
                .map_err(Error::file("read", path)),
            Self::Open(file, name) => read(&lock(file)).map_err(Error::file("read", name)),
            Self::Within(directory, name) => directory
                .open(name)
                .and_then(|file| read(&file))
                .map_err(Error::file("read", name)),
            Self::Joined(parts) => join(parts, offset as usize..offset as usize + BLOCK_BYTES),
        }
    }
}

/// Returns this range of the concatenation of `parts`.
fn join(parts: &[Part], wanted: Range<usize>) -> Result<Vec<u8>, Error> {
    let first = parts.partition_point(|part| part.range.end <= wanted.start);
    let mut joined = Vec::new();
    for Part { bytes, name, range } in &parts[first..] {
        if range.start >= wanted.end {
            break;
        }
        let bytes = bytes.block(0)?;
        if bytes.len() != range.len() {
            return Err(Error::file("read", name)("its size has changed"));
        }
        let end = range.end.min(wanted.end) - range.start;
        joined.extend(&bytes[wanted.start.saturating_sub(range.start)..end]);
    }
    Ok(joined)
}

impl Source {
    /// Reads and hashes all bytes, and also passes them to `observe`. With a key, the replicas get
    /// only ciphertext. Performs blocking I/O.
    pub(crate) fn scan(
        bytes: impl Into<Arc<Bytes>>,
        key: Option<FileKey>,
        mut observe: impl FnMut(&[u8]),
    ) -> Result<Arc<Self>, Error> {
        let bytes = bytes.into();
        let mut builder = ChainBuilder::default();
        for index in 0.. {
            let mut block = bytes.block(index)?;
            if block.is_empty() {
                break;
            }
            if index * BLOCK_BYTES as u64 >= FILE_BYTES_MAX {
                let reason = format!("larger than {FILE_BYTES_MAX} bytes");
                return Err(Error::invalid("file")(reason));
            }
            observe(&block);
            apply_key(key.as_ref(), index, &mut block);
            builder.push(&block);
            if block.len() < BLOCK_BYTES {
                break;
            }
        }
        Ok(Arc::new(Self {
            bytes,
            key,
            links: builder.finish(),
            was_sent: tokio::sync::Mutex::new(false),
        }))
    }

    pub(crate) fn root(&self) -> Root {
        self.links.root()
    }

    /// Returns a block as the replicas store it. Must be called within a tokio runtime.
    pub(super) async fn block(self: &Arc<Self>, index: u64) -> Result<Block, Error> {
        let source = Arc::clone(self);
        let read = move || {
            let mut bytes = source.bytes.block(index)?;
            apply_key(source.key.as_ref(), index, &mut bytes);
            Ok(source.links.block(index, bytes))
        };
        match *self.bytes {
            Bytes::Memory(_) => read(),
            _ => host::blocking(&Handle::current(), read)
                .await
                .unwrap_or(Err(Error::Closed)),
        }
    }
}

/// Encrypts or decrypts the block with this index.
pub(super) fn apply_key(key: Option<&FileKey>, index: u64, block: &mut [u8]) {
    if let Some(key) = key {
        let mut nonce = [0; 12];
        nonce[..8].copy_from_slice(&index.to_le_bytes());
        ChaCha20::new(key.into(), &nonce.into()).apply_keystream(block);
    }
}
