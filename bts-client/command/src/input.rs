//! Reads the files that the command line names, whole or line by line.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, stdin};
use std::path::Path;

use bts_client::SIZE_LIMIT;
use bts_link::os::budget::Reservation;
use bts_link::text::{self, READ_BYTES};

use crate::exit::Failure;

/// Splits an input into the lines of a text, or at NUL bytes.
pub(crate) struct Lines<R> {
    input: BufReader<R>,
    separator: u8,
    size_limit: u64,
    /// The number of the latest line.
    pub(crate) number: u64,
}

/// Opens a file, or stdin if the name is `-`.
pub(crate) fn open(file: &Path) -> io::Result<Box<dyn Read + Send>> {
    if file == Path::new("-") {
        return Ok(Box::new(stdin()));
    }
    Ok(Box::new(File::open(file)?))
}

/// Reads a file, or stdin if the name is `-`.
pub(crate) fn read(file: &Path) -> Result<Vec<u8>, Failure> {
    let bytes = open(file).and_then(|input| text::read_at_most(input, SIZE_LIMIT));
    bytes.map_err(|error| Failure::cannot("read", file, error))
}

/// Reads a file like [`read`], and decodes its text.
pub(crate) fn read_text(file: &Path) -> Result<String, Failure> {
    let text = open(file).and_then(|input| text::read_text(input, SIZE_LIMIT));
    text.map_err(|error| Failure::cannot("read", file, error))
}

impl<R: Read> Lines<R> {
    /// With `null`, the bytes are passed unchanged.
    pub(crate) fn new(input: R, null: bool, size_limit: u64) -> Self {
        Self {
            input: BufReader::with_capacity(READ_BYTES, input),
            separator: if null { 0 } else { b'\n' },
            size_limit,
            number: 0,
        }
    }

    /// Returns whether a further line has arrived. It may be blank.
    pub(crate) fn has_arrived(&self) -> bool {
        self.input.buffer().contains(&self.separator)
    }

    /// Returns the next line, which is empty if it is blank. Returns `None` at the end.
    pub(crate) fn next_line(&mut self) -> io::Result<Option<Vec<u8>>> {
        let limit = self.size_limit;
        let mut line = Vec::new();
        let mut reservation = Reservation::default();
        loop {
            let mut part = (&mut self.input).take(READ_BYTES as u64);
            let is_short = part.read_until(self.separator, &mut line)? < READ_BYTES;
            if is_short || line.ends_with(&[self.separator]) || line.len() as u64 > limit {
                break;
            }
            reservation.extend(&mut line, READ_BYTES)?;
        }
        if line.is_empty() {
            return Ok(None);
        }
        line.pop_if(|last| *last == self.separator);
        self.number += 1;
        if line.len() as u64 > limit {
            let why = format!(
                "line {} exceeds the size limit of {limit} bytes",
                self.number
            );
            return Err(io::Error::other(why));
        }
        if self.separator != 0 {
            let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
            let text = text::decode_line(self.number, &line).map_err(invalid)?;
            let kept = text.and_then(|text| line.subslice_range(text.as_bytes()));
            let kept = kept.unwrap_or_default();
            line.truncate(kept.end);
            line.drain(..kept.start);
        }
        Ok(Some(line))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_line_is_refused_at_the_size_limit() {
        let error = Lines::new(io::repeat(b'a'), false, 9).next_line();
        assert!(error.is_err_and(|error| error.to_string().starts_with("line 1 exceeds")));
    }
}
