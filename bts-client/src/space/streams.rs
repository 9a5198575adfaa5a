//! Streaming of values of any size, with little memory: values are uploaded from files, and
//! downloaded as streams.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use bts_core::file::BLOCK_BYTES;
use futures_util::future::BoxFuture;
use serde::Serialize;

use super::take::Taken;
use super::{Mode, Space, TupleId};
use crate::client::transfers::Progress;
use crate::entries::Entries;
use crate::error::Error;
use crate::large::reference::Reference;
use crate::large::source::Bytes;
use crate::large::transfer::{self, DownloadError, Reader};
use crate::runtime::calls;
use crate::template::{Query, Template};
use crate::tuple::{Field, Tuple, to_tuple};

/// The name of a temporary file in error messages.
const SPOOL: &str = "a temporary file";

/// A tuple with one text or bytes field that is read as a stream.
#[must_use = "dropping a taken tuple before the end of its stream puts it back"]
pub struct Streamed {
    /// The fields of the tuple. The streamed field is empty.
    pub tuple: Tuple,
    /// The length of the stream in bytes.
    pub length: u64,
    entries: Entries,
    rest: Rest,
    taken: Option<Box<dyn Undelivered>>,
}

/// The bytes that the program has not read yet.
enum Rest {
    Stored(Reader),
    /// From the block with this index on.
    Local(Arc<Bytes>, u64),
}

/// A taken tuple, which is put back into its space when this value is dropped.
trait Undelivered: Send + Sync {
    fn keep(self: Box<Self>);
    fn put_back(self: Box<Self>) -> BoxFuture<'static, Result<(), Error>>;
}

impl<M: Mode> Space<M> {
    /// Writes a tuple, with the contents of a file appended as the last field. The file must not
    /// change during the call. An interrupted upload resumes, even in a second call soon
    /// afterwards.
    ///
    /// ```no_run
    /// # async fn f(scans: bts_client::Space) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::io::Write;
    ///
    /// scans.out_file(("scan", 17), "scan.tiff").await?;
    /// let found = scans.read_stream(bts_client::template!["scan", 17, _], 2, true).await?;
    /// let mut found = found.expect("the call has waited for a match");
    /// let mut copy = std::fs::File::create("copy.tiff")?;
    /// while let Some(bytes) = found.next().await? {
    ///     copy.write_all(&bytes)?;
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails like [`out`](Self::out), with [`Error::File`] if the file cannot be read, or with
    /// [`Error::Invalid`] if it is too large or changes during the call.
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn out_file(
        &self,
        tuple: impl Serialize,
        path: impl AsRef<Path>,
    ) -> Result<TupleId, Error> {
        let path = path.as_ref().to_owned();
        let open = move || match fs::metadata(&path).map_err(Error::file("read", &path))? {
            metadata if metadata.is_file() => Ok(Bytes::Path(path)),
            _ => spooled(
                File::open(&path).map_err(Error::file("read", &path))?,
                &path,
            ),
        };
        self.out_with(to_tuple(&tuple)?, open).await
    }

    /// Works like [`out_file`](Self::out_file), with all bytes of a reader. The client first copies
    /// them to a temporary file.
    ///
    /// # Errors
    ///
    /// Fails like [`out_file`](Self::out_file). [`Error::File`] means that the reader failed, or
    /// that the temporary file cannot be written.
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn out_stream(
        &self,
        tuple: impl Serialize,
        reader: impl Read + Send + 'static,
    ) -> Result<TupleId, Error> {
        let open = || spooled(reader, Path::new("the stream"));
        self.out_with(to_tuple(&tuple)?, open).await
    }

    /// Reads a matching tuple, and returns its field at `position` as a stream, regardless of the
    /// size limit. Waits for a match if `wait` is set. Returns `None` if nothing matches. The
    /// stream fails if another client removes the tuple long before the end of the stream.
    ///
    /// # Errors
    ///
    /// Fails like [`rd`](Self::rd), or with [`Error::Invalid`] if the template has no field at
    /// `position`, which counts from 0.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn read_stream(
        &self,
        query: impl Query,
        position: usize,
        wait: bool,
    ) -> Result<Option<Streamed>, Error> {
        let (space, template) = self.streaming(query, position)?;
        let Some(found) = calls::run(space.find_and_decode::<Template>(template, wait)).await?
        else {
            return Ok(None);
        };
        let reference = space
            .streamed_reference(&found.tuple)
            .map(|streamed| streamed.1);
        let start = |reference: Reference| {
            Ok::<_, Error>(Rest::Stored(Reader::start(&self.entries, reference)?))
        };
        let rest = reference.map(start).transpose()?;
        Ok(Some(space.streamed(found.tuple, rest)))
    }

    /// Works like [`read_stream`](Self::read_stream), but takes the tuple. The client first copies
    /// a large field to a temporary file. If you drop the result before the end of its stream, the
    /// client puts the tuple back.
    ///
    /// # Errors
    ///
    /// Fails like [`take`](Self::take), with [`Error::Invalid`] if the template has no field at
    /// `position`, which counts from 0, or with [`Error::File`] if the temporary file cannot be
    /// written.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the client puts back what it has taken. Without the right to
    /// insert, it [saves](crate::guide::clients#cancelling) these tuples in a file.
    pub async fn take_stream(
        &self,
        query: impl Query,
        position: usize,
        wait: bool,
    ) -> Result<Option<Streamed>, Error> {
        let (space, template) = self.streaming(query, position)?;
        let Some(taken) = calls::run(space.take_one::<Template>(template, wait)).await? else {
            return Ok(None);
        };
        let rest = taken.stream.clone().map(|stream| Rest::Local(stream.1, 0));
        let mut streamed = space.streamed(taken.found().tuple.clone(), rest);
        streamed.taken = Some(Box::new(taken));
        Ok(Some(streamed))
    }

    /// Returns a handle that reports the progress of each transfer of a large value to `show`, as
    /// the bytes transferred and the total bytes. The function must not block.
    #[must_use]
    pub fn with_progress(&self, show: impl Fn(u64, u64) + Send + Sync + 'static) -> Self {
        let mut space = self.clone();
        space.entries.progress = Some(Progress(Arc::new(show)));
        space
    }

    async fn out_with(
        &self,
        mut tuple: Tuple,
        open: impl FnOnce() -> Result<Bytes, Error> + Send + 'static,
    ) -> Result<TupleId, Error> {
        let open = move || {
            let bytes = open()?;
            Ok::<_, Error>((bytes.block(0)?, bytes))
        };
        let writing = async {
            let (mut first, bytes) = self.entries.shared.blocking(open).await??;
            let is_long = first.len() == BLOCK_BYTES;
            let stream = is_long.then(|| (tuple.arity(), Arc::new(bytes)));
            first.retain(|_| !is_long);
            tuple.0.push(Field::Bytes(first));
            let new = self.entries.options.apply(tuple);
            self.encode_and_write(new, stream).await
        };
        calls::run(writing).await.map(TupleId)
    }

    fn streaming(&self, query: impl Query, position: usize) -> Result<(Self, Template), Error> {
        let template = query.template();
        let arity = template.arity();
        if position >= arity {
            let reason = format!(
                "the template has {arity} fields, counted from 0, so it has no field {position}"
            );
            return Err(Error::invalid("position")(reason));
        }
        let mut space = self.clone();
        space.streamed = Some(position);
        Ok((space, template))
    }

    /// `rest` has the bytes of the streamed field, unless they are inline in the tuple.
    fn streamed(&self, mut tuple: Tuple, rest: Option<Rest>) -> Streamed {
        let reference = self.streamed_reference(&tuple);
        let inline = match self.streamed.and_then(|position| tuple.0.get_mut(position)) {
            Some(Field::Text(text)) => std::mem::take(text).into_bytes(),
            Some(Field::Bytes(bytes)) => std::mem::take(bytes),
            _ => Vec::new(),
        };
        Streamed {
            tuple,
            length: reference.map_or(inline.len() as u64, |streamed| streamed.1.root.length),
            entries: self.entries.clone(),
            rest: rest.unwrap_or_else(|| Rest::Local(Arc::new(Bytes::Memory(inline)), 0)),
            taken: None,
        }
    }

    /// Downloads a stored file to a temporary file. Returns `None` if the stored file is missing.
    pub(super) async fn spool(&self, reference: Reference) -> Result<Option<Arc<Bytes>>, Error> {
        let name = Path::new(SPOOL);
        let file = tempfile::tempfile().map_err(Error::file("create", name))?;
        match transfer::save(&self.entries, reference, file, name, None).await {
            Ok((file, _)) => Ok(Some(Arc::new(Bytes::open(file, name)))),
            Err(DownloadError::Absent) => Ok(None),
            Err(DownloadError::Failed(error)) => Err(error),
        }
    }
}

/// Copies a reader to a temporary file. Performs blocking I/O.
fn spooled(mut reader: impl Read, name: &Path) -> Result<Bytes, Error> {
    let mut file = tempfile::tempfile().map_err(Error::file("create", Path::new(SPOOL)))?;
    io::copy(&mut reader, &mut file).map_err(Error::file("make a temporary copy of", name))?;
    Ok(Bytes::open(file, SPOOL))
}

impl Streamed {
    /// Returns the next bytes, or `None` at the end. All returned bytes are verified.
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads), with [`Error::BadValue`] if the tuple was removed
    /// before the end or its file is lost, or with [`Error::File`] if the temporary file of a take
    /// cannot be read.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses nothing: the next call continues the wait.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let bytes = match &mut self.rest {
            Rest::Stored(reader) => reader.next().await.map_err(|unread| match unread {
                DownloadError::Failed(error) => error,
                DownloadError::Absent => Error::BadValue {
                    name: "the stream".into(),
                    reason: "its tuple was removed before the end, or its file is lost".into(),
                },
            })?,
            Rest::Local(bytes, next) => {
                let bytes = Arc::clone(bytes);
                let index = *next;
                let block = match *bytes {
                    Bytes::Memory(_) => bytes.block(index)?,
                    _ => {
                        self.entries
                            .shared
                            .blocking(move || bytes.block(index))
                            .await??
                    }
                };
                *next += 1;
                Some(block).filter(|block| !block.is_empty())
            }
        };
        if let Some(taken) = self.taken.take_if(|_| bytes.is_none()) {
            taken.keep();
        }
        Ok(bytes)
    }

    /// Puts a taken tuple back, with its access lists and TTL, but without an author. This needs
    /// the right to insert. Does nothing after the end of the stream.
    ///
    /// # Errors
    ///
    /// Fails like a [write](crate::Error#writes). The tuple may still reappear after a timeout,
    /// because the write continues in the background.
    ///
    /// # Cancel safety
    ///
    /// Once the call has begun, it finishes in the background if the future is dropped.
    pub async fn put_back(mut self) -> Result<(), Error> {
        match self.taken.take() {
            Some(taken) => {
                let writing = self.entries.write_in_background(|_| taken.put_back());
                calls::run(writing).await.map_err(Error::after_write)
            }
            None => Ok(()),
        }
    }
}

impl fmt::Debug for Streamed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Streamed")
            .field("tuple", &self.tuple)
            .field("length", &self.length)
            .finish_non_exhaustive()
    }
}

impl<M: Mode> Undelivered for Taken<M> {
    fn keep(self: Box<Self>) {
        Self::keep(*self);
    }

    fn put_back(mut self: Box<Self>) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(Self::put_back(&mut self))
    }
}
