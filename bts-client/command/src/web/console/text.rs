//! Shortens text from the cluster, and escapes the characters that could mislead a reader.

use bts_client::text::{escape, escape_lines};

use crate::value::without_middle;

/// The page gets this many characters of a name or a tuple, and of an error or a report.
const LINE_CHARS_MAX: usize = 300;
pub(super) const LINES_CHARS_MAX: usize = 2000;

/// Returns a text as one line.
pub(super) fn shorten(text: &str) -> String {
    escape(&without_middle(text, LINE_CHARS_MAX))
}

/// Returns a text with its line breaks.
pub(super) fn shorten_lines(text: &str) -> String {
    escape_log(&without_middle(text.trim_end(), LINES_CHARS_MAX))
}

/// Returns the whole output of a program, whose lines may end with CRLF.
pub(super) fn escape_log(text: &str) -> String {
    escape_lines(&text.replace("\r\n", "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_keeps_both_ends_and_only_harmless_characters() {
        assert_eq!(without_middle("äbcd", 4), "äbcd");
        assert_eq!(without_middle("äbcdé", 4), "äb…dé");
        assert_eq!(shorten("a\n\u{202e}"), r"a\u{a}\u{202e}");
        assert_eq!(shorten_lines("a\r\n\u{202e}\n"), "a\n\\u{202e}");
    }
}
