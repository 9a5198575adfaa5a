//! Decodes the text that people save, type or paste.

use std::io::{self, ErrorKind, Read};

use crate::os::budget::Reservation;

/// The pipe capacity on Linux, so that one read drains a pipe.
pub const READ_BYTES: usize = 64 << 10;

/// Why bytes are not text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} {problem}")]
pub struct TextError {
    line: u64,
    problem: &'static str,
}

/// Reads all bytes, but fails as soon as there are more than `limit`. A pipe has no length to check first.
pub fn read_at_most(input: impl Read, limit: u64) -> io::Result<Vec<u8>> {
    let mut input = input.take(limit.saturating_add(1));
    let mut bytes = Vec::new();
    let mut reservation = Reservation::default();
    while (&mut input)
        .take(READ_BYTES as u64)
        .read_to_end(&mut bytes)?
        == READ_BYTES
    {
        reservation.extend(&mut bytes, READ_BYTES)?;
    }
    if bytes.len() as u64 > limit {
        let why = format!("it exceeds the limit of {limit} bytes");
        return Err(io::Error::new(ErrorKind::FileTooLarge, why));
    }
    Ok(bytes)
}

/// Works like [`read_at_most`], and [decodes](decode) the bytes.
pub fn read_text(input: impl Read, limit: u64) -> io::Result<String> {
    let text = decode(&read_at_most(input, limit)?).map(String::from);
    text.map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
}

/// Returns the text of a file in UTF-8, without a byte-order mark.
pub fn decode(bytes: &[u8]) -> Result<&str, TextError> {
    decode_from(1, bytes)
}

/// Returns a line without its line end, trailing spaces and a byte-order mark, or `None` if the line is blank. Each
/// line may have a mark, because people concatenate files.
pub fn decode_line(number: u64, bytes: &[u8]) -> Result<Option<&str>, TextError> {
    let line = decode_from(number, bytes)?.trim_end_matches(['\r', '\n', ' ']);
    if line.contains('\r') {
        return Err(TextError {
            line: number,
            problem: "contains a carriage return: end each line with LF or CRLF",
        });
    }
    Ok(Some(line).filter(|line| !line.trim().is_empty()))
}

/// Removes what e-mail and chat add to a single word: white space, line breaks and quotation marks.
pub fn unwrap_word(text: &str) -> String {
    let is_added = |c: char| c.is_whitespace() || ">`\u{ad}\u{200b}\u{feff}".contains(c);
    text.replace(is_added, "")
}

fn decode_from(first_line: u64, bytes: &[u8]) -> Result<&str, TextError> {
    let error_at = |offset: usize, problem| TextError {
        line: first_line + bytes[..offset].iter().filter(|it| **it == b'\n').count() as u64,
        problem,
    };
    let text = str::from_utf8(bytes)
        .map_err(|error| error_at(error.valid_up_to(), "is not UTF-8: save the text as UTF-8"))?;
    match text.find('\0') {
        Some(offset) => Err(error_at(
            offset,
            "contains a NUL byte: save the text as UTF-8",
        )),
        None => Ok(text.trim_start_matches('\u{feff}')),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_windows_equal_clean_lines() {
        let read = |bytes: &'static [u8]| {
            let lines = (1..).zip(bytes.split(|byte| *byte == b'\n'));
            let lines = lines.filter_map(|(number, line)| decode_line(number, line).transpose());
            lines.collect::<Result<Vec<_>, _>>()
        };
        let saved = "\u{feff}a b \r\n\r\n \n\u{feff}ä".as_bytes();
        assert_eq!(read(saved), Ok(vec!["a b", "ä"]));
        for (bytes, message) in [
            (&b"a\n\xe4\n"[..], "line 2 is not UTF-8"),
            (b"a\0\n\0", "line 1 contains a NUL"),
            (b"\na\rb\r", "line 2 contains a carriage return"),
        ] {
            let error = read(bytes).expect_err(message).to_string();
            assert!(error.starts_with(message), "{error}");
        }
        assert_eq!(decode(b"a\n\n\xff").map_err(|error| error.line), Err(3));
    }
}
