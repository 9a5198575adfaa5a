//! Escaping of terminal output. Tuples and messages from other processes may contain characters
//! that erase, hide or reorder the surrounding text.

/// Maximum number of characters to keep of a peer's text.
const REASON_CHARS_MAX: usize = 500;

/// Escapes control and format characters as `\u{202e}`. Format characters include the bidirectional
/// overrides. The result is one line.
pub fn escape(text: &str) -> String {
    escape_with(text, |c| c.escape_unicode().collect())
}

/// Works like [`escape`], but keeps line feeds and tabs.
pub fn escape_lines(text: &str) -> String {
    escape_with(text, |c| match c {
        '\n' | '\t' => c.into(),
        _ => c.escape_unicode().collect(),
    })
}

/// Truncates and [escapes](escape) the reason that a peer has given.
pub fn printable(reason: impl AsRef<[u8]>) -> String {
    let text = String::from_utf8_lossy(reason.as_ref());
    if text.is_empty() {
        return "no reason given".into();
    }
    escape(&text.chars().take(REASON_CHARS_MAX).collect::<String>())
}

/// Escapes the same characters in JSON as `\u202e`. In JSON, these characters occur only in
/// strings, except for line feeds, which are not escaped.
pub fn escape_json(json: &str) -> String {
    let escaped = |c: char| {
        let units = c.encode_utf16(&mut [0; 2]).to_vec();
        units.iter().map(|unit| format!("\\u{unit:04x}")).collect()
    };
    let lines = json.split('\n').map(|line| escape_with(line, escaped));
    lines.collect::<Vec<_>>().join("\n")
}

fn escape_with(text: &str, escaped: impl Fn(char) -> String) -> String {
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() || is_format(c) {
            shown.push_str(&escaped(c))
        } else {
            shown.push(c)
        }
    }
    shown
}

/// Returns whether Unicode calls this a format character, or a separator of lines or paragraphs
/// (categories Cf, Zl and Zp).
fn is_format(c: char) -> bool {
    matches!(
        u32::from(c),
        0xad | 0x600..=0x605
            | 0x61c
            | 0x6dd
            | 0x70f
            | 0x890..=0x891
            | 0x8e2
            | 0x180e
            | 0x200b..=0x200f
            | 0x2028..=0x202e
            | 0x2060..=0x2064
            | 0x2066..=0x206f
            | 0xfeff
            | 0xfff9..=0xfffb
            | 0x110bd
            | 0x110cd
            | 0x13430..=0x1343f
            | 0x1bca0..=0x1bca3
            | 0x1d173..=0x1d17a
            | 0xe0001
            | 0xe0020..=0xe007f
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escape_reveals_misleading_characters() {
        let text = "a\u{9b}2J\u{202e}\u{e0041}\r\u{7f}\né";
        let shown = "a\\u{9b}2J\\u{202e}\\u{e0041}\\u{d}\\u{7f}\\u{a}é";
        assert_eq!(escape(text), shown);
        assert_eq!(escape_lines("a\n\t\r\x1b"), "a\n\t\\u{d}\\u{1b}");
        assert_eq!(printable(b"\xff\x1b"), "\u{fffd}\\u{1b}");
        assert_eq!(printable([b'x'; 5000]).len(), REASON_CHARS_MAX);
        let json = "[\n\"\u{9b}\u{202e}\u{e0041}\u{7f}é\"]";
        let escaped = escape_json(json);
        assert_eq!(
            escaped,
            r#"[."\u009b\u202e\udb40\udc41\u007fé"]"#.replace('.', "\n")
        );
    }

    /// `show_tuple` writes text as Rust's `Debug` does, which must escape at least the same
    /// characters.
    #[test]
    fn escape_finds_nothing_in_quoted_text() {
        let all = (0..=0x10_ffff).filter_map(char::from_u32);
        for c in all.filter(|c| c.is_control() || is_format(*c)) {
            let quoted = format!("{:?}", format!("a{c}"));
            assert_eq!(escape(&quoted), quoted);
        }
    }
}
