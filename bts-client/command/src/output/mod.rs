//! Output to stdout and stderr, with protection against terminal injection. Control characters and
//! other misleading characters are escaped. On stdout this includes line feeds, so that data cannot
//! forge a line. Only a single value or a task's output is written unchanged, and only to a file or
//! pipe.

pub(crate) mod pipe;
pub(crate) mod printer;
pub(crate) mod table;

use std::io::{self, ErrorKind, IsTerminal, Write};

use bts_client::text::{escape, escape_json, escape_lines, show_tuple, show_tuple_as_json};
use bts_client::{Error, Field, Removal, ResultStream, Tuple};
use tokio::task::spawn_blocking;

use crate::exit::{Exit, Failure};
use crate::value;

#[derive(Clone, Copy)]
pub(crate) struct Output {
    pub(crate) json: bool,
    /// Whether it is an error if the reader of stdout has closed the pipe.
    needs_reader: bool,
    /// Whether a failed write repeats the output on stderr, which may be a public log.
    repeats: bool,
}

impl Output {
    pub(crate) fn new(json: bool) -> Self {
        Self {
            json,
            needs_reader: false,
            repeats: false,
        }
    }

    /// Returns the output for ids and counts, which no later command prints again.
    pub(crate) fn for_ids(&self) -> Self {
        Self {
            repeats: true,
            ..*self
        }
    }

    /// Returns the output for taken tuples. A closed pipe is an error, because the tuples exist
    /// nowhere else. A reader that exits after the write is not detected.
    pub(crate) fn for_taken_tuples(&self) -> Self {
        Self {
            needs_reader: true,
            ..*self
        }
    }

    /// Prints a single value, and returns the exit code for it. Text has no quotes, so that scripts
    /// can use it.
    pub(crate) fn value(&self, value: Option<Field>) -> Result<Exit, Failure> {
        let Some(value) = value else {
            return Ok(Exit::NotFound);
        };
        match (self.unchanged(&value), &value) {
            (Some(bytes), _) => drop(self.write(&[bytes, b"\n"].concat())?),
            (None, Field::Text(text)) if !self.json && escape(text) == *text => self.line(text)?,
            (None, other) => self.line(&self.show_value(Some(other)))?,
        }
        Ok(Exit::Done)
    }

    /// Prints how many items a command has removed or changed. Fails if it has left some, for this
    /// reason.
    pub(crate) fn removal(&self, removal: Removal, why: &str) -> Result<Exit, Failure> {
        let Removal { removed, left, .. } = removal;
        self.line(&if self.json {
            serde_json::json!({ "count": removed, "left": left }).to_string()
        } else {
            removed.to_string()
        })?;
        if left > 0 {
            let message = format!("left {left} of the matches: {why}");
            return Err(Failure::new(Exit::NotFound, message));
        }
        Ok(Exit::Done)
    }

    /// Returns the bytes of a text or bytes field, unless the output is JSON or goes to a terminal.
    pub(crate) fn unchanged<'a>(&self, field: &'a Field) -> Option<&'a [u8]> {
        match field {
            _ if self.json || io::stdout().is_terminal() => None,
            Field::Text(text) => Some(text.as_bytes()),
            Field::Bytes(bytes) => Some(bytes),
            Field::Int(_) | Field::Float(_) | Field::Bool(_) => None,
        }
    }

    /// Returns the bytes that show the output of a task. Text and bytes stay unchanged, except on a
    /// terminal.
    pub(crate) fn contents(&self, field: &Field) -> Vec<u8> {
        match (self.unchanged(field), field) {
            (Some(bytes), _) => bytes.into(),
            (None, Field::Text(text)) => for_terminal(text).into(),
            (None, Field::Bytes(bytes)) => for_terminal(&String::from_utf8_lossy(bytes)).into(),
            (None, other) => self.escaped(&value::show(other)).into(),
        }
    }

    /// Prints a line for each item, until the stream ends or the reader closes the pipe. The
    /// exit code reports an item that was unreadable.
    pub(crate) async fn stream<T>(
        &self,
        mut items: ResultStream<T>,
        line: impl Fn(T) -> String,
    ) -> Result<Exit, Failure> {
        let mut exit = Exit::Done;
        loop {
            let item = tokio::select! {
                biased;
                item = items.next() => match item {
                    // One malicious writer must not end the stream.
                    Some(Err(error @ Error::Unreadable { .. })) => {
                        self.message(&error.to_string());
                        exit = Exit::Failed;
                        continue;
                    }
                    item => item.transpose()?,
                },
                () = pipe::closed() => None,
            };
            let Some(item) = item else {
                return Ok(exit);
            };
            if !self.many_lines([line(item)]).await? {
                return Ok(exit);
            }
        }
    }

    /// Prints lines on another thread, so that Ctrl-C works even if the pipe is full. Returns false
    /// if the reader has closed the pipe.
    pub(crate) async fn many_lines(
        &self,
        lines: impl IntoIterator<Item = String>,
    ) -> Result<bool, Failure> {
        let text = self.text_of(lines);
        let output = *self;
        interruptible(move || output.write(text.as_bytes())).await
    }

    pub(crate) fn show_value(&self, value: Option<&Field>) -> String {
        if self.json {
            value.map_or_else(|| "null".into(), value::json)
        } else {
            value.map_or_else(|| "none".into(), value::show)
        }
    }

    pub(crate) fn show(&self, tuple: &Tuple) -> String {
        if self.json {
            show_tuple_as_json(tuple)
        } else {
            show_tuple(tuple)
        }
    }

    pub(crate) fn line(&self, line: &str) -> Result<(), Failure> {
        self.lines([line])
    }

    pub(crate) fn lines(&self, lines: impl IntoIterator<Item: AsRef<str>>) -> Result<(), Failure> {
        self.write(self.text_of(lines).as_bytes()).map(drop)
    }

    fn text_of(&self, lines: impl IntoIterator<Item: AsRef<str>>) -> String {
        let lines = lines.into_iter().map(|line| self.escaped(line.as_ref()));
        lines.collect()
    }

    fn escaped(&self, line: &str) -> String {
        if self.json {
            escape_json(line) + "\n"
        } else {
            escape(line) + "\n"
        }
    }

    /// Prints bytes without escapes. Returns false if the reader has closed the pipe.
    pub(crate) fn write(&self, bytes: &[u8]) -> Result<bool, Failure> {
        let mut stdout = io::stdout().lock();
        match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
            Err(error)
                if self.needs_reader
                    || (!self.repeats && error.kind() != ErrorKind::BrokenPipe) =>
            {
                Err(Failure::new(Exit::Failed, format!("cannot print: {error}")))
            }
            Err(error) if error.kind() != ErrorKind::BrokenPipe => {
                let text = String::from_utf8_lossy(bytes);
                let lost = format!("cannot print: {error}\nthe output was: {}", text.trim_end());
                Err(Failure::new(Exit::Failed, lost))
            }
            written => Ok(written.is_ok()),
        }
    }

    /// Prints a message to stderr. Ignores errors, because nothing can be done if stderr is closed.
    pub(crate) fn message(&self, message: &str) {
        let _ = Stderr.write_all(format!("bts: {message}\n").as_bytes());
    }
}

/// Runs [`Output::write`] on another thread, so that Ctrl-C works while a slow reader blocks it.
pub(crate) async fn interruptible(
    write: impl FnOnce() -> Result<bool, Failure> + Send + 'static,
) -> Result<bool, Failure> {
    let written = spawn_blocking(write).await;
    written.map_err(|error| Failure::new(Exit::Failed, error))?
}

/// Escapes the output of a program, except for line feeds and tabs, and ends its last line.
pub(crate) fn for_terminal(text: &str) -> String {
    text.lines().map(|line| escape_lines(line) + "\n").collect()
}

/// Standard error, with the same escapes as stdout, except for line feeds and tabs.
pub(crate) struct Stderr;

impl Write for Stderr {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(bytes);
        printer::print(escape_lines(&text).into());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
