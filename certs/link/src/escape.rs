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
    let mut previous = ' ';
    for c in text.chars() {
        if c.is_control() || (is_format(c) && !is_joiner_after(previous, c)) {
            shown.push_str(&escaped(c))
        } else {
            shown.push(c)
        }
        previous = c;
    }
    shown
}

/// Returns a text in double quotes, with Rust's escapes. Keeps the combining marks and joiners that
/// scripts such as Devanagari need.
pub fn quote(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    let mut previous = ' ';
    for c in text.chars() {
        let is_visible = !c.is_ascii() && !c.is_control() && !c.is_whitespace() && !is_format(c);
        if c == '\'' || is_joiner_after(previous, c) || (is_visible && !previous.is_ascii()) {
            quoted.push(c);
        } else {
            quoted.extend(c.escape_debug());
        }
        previous = c;
    }
    quoted + "\""
}

/// Persian and Indic scripts spell words with the zero-width joiner and non-joiner. They reorder
/// nothing.
fn is_joiner_after(previous: char, c: char) -> bool {
    matches!(c, '\u{200c}' | '\u{200d}') && !previous.is_ascii() && !is_format(previous)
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

    #[test]
    fn escape_finds_nothing_in_quoted_text() {
        let all = (0..=0x10_ffff).filter_map(char::from_u32);
        for c in all.filter(|c| c.is_control() || is_format(*c)) {
            let quoted = quote(&format!("a{c}é{c}"));
            assert_eq!(escape(&quoted), quoted);
        }
    }

    #[test]
    fn hindi_and_persian_have_no_escapes() {
        for text in ["हिन्दी क्\u{200d}ष", "می\u{200c}خواهم", "it's"] {
            assert_eq!(
                [escape(text), quote(text)],
                [text.into(), format!("\"{text}\"")]
            );
        }
        assert_eq!(quote("a\u{200c}\u{200c}"), r#""a\u{200c}\u{200c}""#);
    }
}
