//! A single-pass, non-recursive parser of the plain syntax, such as `("task", 17, _)`. The parser
//! stops at the maximum number of fields.

use bts_core::limits::FIELDS_MAX;

use super::ParseError;
use super::field::{Role, TextField, type_named};
use crate::tuple::{Field, Int, IntOutOfRange, TupleError};

pub(super) fn fields(text: &str, role: Role) -> Result<Vec<TextField>, ParseError> {
    let mut scanner = Scanner { text, at: 0 };
    scanner.skip_space();
    scanner.expect('(', "a tuple starts with (")?;
    let mut fields = Vec::new();
    loop {
        scanner.skip_space();
        if scanner.take(')') {
            break;
        }
        let start = scanner.at;
        let field = scanner.field(role)?;
        if let Some(violation) = field.violation(role) {
            return Err(scanner.error_at(start, violation));
        }
        fields.push(field);
        if fields.len() > FIELDS_MAX {
            return Err(TupleError::TooManyFields {
                fields: fields.len(),
            }
            .into());
        }
        scanner.skip_space();
        if !scanner.take(',') && scanner.peek() != Some(')') {
            return Err(scanner.error("expected , or ) here"));
        }
    }
    scanner.skip_space();
    match scanner.peek() {
        None => Ok(fields),
        Some(_) => Err(scanner.error("nothing may follow the ) of a tuple")),
    }
}

struct Scanner<'a> {
    text: &'a str,
    /// Byte offset of the next character.
    at: usize,
}

impl<'a> Scanner<'a> {
    fn field(&mut self, role: Role) -> Result<TextField, ParseError> {
        if self.take('"') {
            let text = self.string()?;
            return Ok(if self.take('*') {
                TextField::Prefix(text)
            } else {
                TextField::Value(Field::Text(text))
            });
        }
        let start = self.at;
        if let Some(rest) = self.rest().strip_prefix(['\'', '‘', '“']) {
            let text = rest
                .split(['\'', '’', '”', ',', ')'])
                .next()
                .unwrap_or(rest);
            let shown: String = text.chars().take(40).collect();
            return Err(self.error(&format!("write text in double quotes: \"{shown}\"")));
        }
        let word = self.word();
        if word == "b" && self.peek() == Some('"')
            || word.starts_with("b'")
            || word.starts_with("x'")
        {
            return Err(self.error_at(start, "write bytes in hexadecimal, like x\"00ff\""));
        }
        if word == "x" && self.take('"') {
            return Ok(TextField::Value(Field::Bytes(self.bytes()?)));
        }
        classify(word, role).map_err(|reason| self.error_at(start, &reason))
    }

    /// Parses the rest of a string, after its first quote.
    fn string(&mut self) -> Result<String, ParseError> {
        let start = self.at;
        // A growing string would copy itself.
        let mut is_escaped = false;
        let is_inside = |byte: &u8| {
            let is_end = *byte == b'"' && !is_escaped;
            is_escaped = *byte == b'\\' && !is_escaped;
            !is_end
        };
        let mut string = String::with_capacity(self.rest().bytes().take_while(is_inside).count());
        loop {
            match self.next() {
                Some('"') => return Ok(string),
                Some('\\') => string.push(self.escape()?),
                Some(other) => string.push(other),
                None => return Err(self.error_at(start, "unterminated string: add \"")),
            }
        }
    }

    fn escape(&mut self) -> Result<char, ParseError> {
        let start = self.at;
        let escaped = match self.next() {
            Some('n') => Some('\n'),
            Some('r') => Some('\r'),
            Some('t') => Some('\t'),
            Some('0') => Some('\0'),
            Some('u') => self.code_point(),
            Some(same @ ('"' | '\\' | '\'')) => Some(same),
            _ => None,
        };
        let escapes = r#"expected one of " \ n r t 0 u{hexadecimal} after \"#;
        escaped.ok_or_else(|| self.error_at(start, escapes))
    }

    fn code_point(&mut self) -> Option<char> {
        let rest = self.rest().strip_prefix('{')?;
        let (digits, _) = rest.split_once('}')?;
        let is_hex =
            (1..=6).contains(&digits.len()) && digits.bytes().all(|b| b.is_ascii_hexdigit());
        let code = is_hex.then(|| u32::from_str_radix(digits, 16).ok())??;
        self.at += digits.len() + 2;
        char::from_u32(code)
    }

    /// Parses the rest of `x"..."`, after its first quote.
    fn bytes(&mut self) -> Result<Vec<u8>, ParseError> {
        let start = self.at;
        let Some((digits, _)) = self.rest().split_once('"') else {
            return Err(self.error("unterminated bytes: add \""));
        };
        self.at += digits.len() + 1;
        from_hex(digits).map_err(|reason| self.error_at(start, reason))
    }

    fn word(&mut self) -> &'a str {
        let rest = self.rest();
        let ends = |c: char| c.is_whitespace() || matches!(c, ',' | '(' | ')' | '"');
        let (word, _) = rest.split_at(rest.find(ends).unwrap_or(rest.len()));
        self.at += word.len();
        word
    }

    fn skip_space(&mut self) {
        let rest = self.rest();
        self.at += rest.len() - rest.trim_start().len();
    }

    fn expect(&mut self, wanted: char, reason: &str) -> Result<(), ParseError> {
        if self.take(wanted) {
            return Ok(());
        }
        Err(self.error(reason))
    }

    fn take(&mut self, wanted: char) -> bool {
        let found = self.peek() == Some(wanted);
        if found {
            self.at += wanted.len_utf8();
        }
        found
    }

    fn next(&mut self) -> Option<char> {
        let next = self.peek()?;
        self.at += next.len_utf8();
        Some(next)
    }

    fn peek(&self) -> Option<char> {
        self.rest().chars().next()
    }

    fn rest(&self) -> &'a str {
        self.text.get(self.at..).unwrap_or_default()
    }

    fn error(&self, reason: &str) -> ParseError {
        self.error_at(self.at, reason)
    }

    fn error_at(&self, at: usize, reason: &str) -> ParseError {
        let before = self.text.get(..at).unwrap_or(self.text);
        ParseError::Syntax {
            column: before.chars().count() + 1,
            reason: reason.into(),
        }
    }
}

/// Parses a word without quotes.
fn classify(word: &str, role: Role) -> Result<TextField, String> {
    let field = match word {
        "" => return Err("a value is missing here".into()),
        "_" => TextField::Any,
        "true" => TextField::Value(true.into()),
        "false" => TextField::Value(false.into()),
        _ => {
            if let Some(field_type) = type_named(word) {
                return Ok(TextField::Typed(field_type));
            }
            if let Some(index) = word.strip_prefix('$') {
                let index = index.parse().map_err(|_| "expected a number after $")?;
                return Ok(TextField::Taken(index));
            }
            if let Some((meant, field)) = suggestion(word) {
                return Err(match field.violation(role) {
                    Some(violation) => format!("{word} is not a value: {violation}"),
                    None => format!("{word} is not known here: did you mean {meant}?"),
                });
            }
            return number(word).map(TextField::Value);
        }
    };
    Ok(field)
}

/// For a keyword of other languages, such as `str`, returns the BTS keyword and its meaning.
fn suggestion(word: &str) -> Option<(&'static str, TextField)> {
    let lower = word.to_ascii_lowercase();
    let meant = match lower.strip_prefix('?').unwrap_or(&lower) {
        "" | "*" | "..." | "…" | "any" | "none" | "null" | "nil" => "_",
        "true" => "true",
        "false" => "false",
        "str" | "string" | "text" => "string",
        "int" | "integer" | "i32" | "i64" | "long" => "int",
        "uint" | "u32" | "u64" => "uint",
        "float" | "double" | "f32" | "f64" => "float",
        "bool" | "boolean" => "bool",
        "bytes" | "blob" | "vec<u8>" => "bytes",
        _ => return None,
    };
    Some((meant, classify(meant, Role::Template).ok()?))
}

pub(super) fn number(word: &str) -> Result<Field, String> {
    if let Some(float) = special_float(word) {
        return Ok(Field::Float(float.into()));
    }
    let shown: String = word.chars().take(40).collect();
    let unsigned = word.strip_prefix('-').unwrap_or(word);
    if !unsigned.starts_with(|c: char| c.is_ascii_digit()) {
        return Err(format!(
            "{shown} is not a value; write text in quotes: \"{shown}\""
        ));
    }
    if !unsigned.bytes().all(|b| b.is_ascii_digit()) {
        return float(word).ok_or_else(|| format!("{shown} is not a number that a float can hold"));
    }
    let value = word.parse::<i128>().ok();
    let value = value.and_then(|value| Int::try_from(value).ok());
    let value = value.ok_or_else(|| format!("{shown} is too large: {IntOutOfRange}"))?;
    Ok(Field::Int(value))
}

fn float(word: &str) -> Option<Field> {
    let is_decimal = |b| matches!(b, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-');
    let value = word.parse::<f64>().ok()?;
    let mut digits = word.bytes().take_while(|b| !b.eq_ignore_ascii_case(&b'e'));
    let has_underflow = value == 0.0 && digits.any(|b| matches!(b, b'1'..=b'9'));
    (value.is_finite() && !has_underflow && word.bytes().all(is_decimal)).then(|| value.into())
}

/// Parses an infinity or a NaN. The bits of a NaN may follow in hexadecimal.
pub(super) fn special_float(word: &str) -> Option<f64> {
    match word {
        "nan" => Some(f64::NAN),
        "inf" => Some(f64::INFINITY),
        "-inf" => Some(f64::NEG_INFINITY),
        _ => {
            let digits = word.strip_prefix("nan:")?;
            let is_hex = digits.len() == 16 && digits.bytes().all(|b| b.is_ascii_hexdigit());
            let bits = is_hex.then(|| u64::from_str_radix(digits, 16).ok())??;
            Some(f64::from_bits(bits)).filter(|float| float.is_nan())
        }
    }
}

pub(super) fn from_hex(digits: &str) -> Result<Vec<u8>, &'static str> {
    if !digits.chars().all(|c| c.is_ascii_hexdigit()) {
        return Err("write bytes in hexadecimal digits");
    }
    data_encoding::HEXLOWER_PERMISSIVE
        .decode(digits.as_bytes())
        .or(Err("write two hexadecimal digits for each byte"))
}

#[cfg(test)]
mod tests {
    use crate::text::{parse_replacement, parse_template, parse_tuple};
    use crate::tuple::{Field, Tuple};

    #[test]
    fn text_values_of_every_type() {
        let text = r#" ( "a\"\\\n\u{e9}" ,17,-3, 18446744073709551615, 0.5,-1e3, true ,false,x"00fF", inf, nan, ) "#;
        let fields: Vec<Field> = vec![
            "a\"\\\né".into(),
            17i64.into(),
            (-3i64).into(),
            u64::MAX.into(),
            0.5.into(),
            (-1000.0).into(),
            true.into(),
            false.into(),
            Field::Bytes(vec![0, 255]),
            f64::INFINITY.into(),
            f64::NAN.into(),
        ];
        assert_eq!(parse_tuple(text), Ok(Tuple(fields)));
        assert_eq!(parse_tuple("()"), Ok(Tuple(Vec::new())));
    }

    #[test]
    fn text_errors_say_where_and_what_to_write() {
        for (text, message) in [
            ("", "column 1: a tuple starts with ("),
            ("task, 17", "column 1: a tuple starts with ("),
            (
                "(task, 17)",
                "column 2: task is not a value; write text in quotes: \"task\"",
            ),
            ("(\"é\", 17", "column 9: expected , or ) here"),
            ("(\"a\" 17)", "column 6: expected , or ) here"),
            ("(\"a", "column 3: unterminated string: add \""),
            (
                "(\"a\\q\")",
                "column 5: expected one of \" \\ n r t 0 u{hexadecimal} after \\",
            ),
            ("(\"\\u{d800}\")", "column 4: expected one of"),
            ("(1, , 2)", "column 5: a value is missing here"),
            ("(1) x", "column 5: nothing may follow the ) of a tuple"),
            ("((1))", "column 2: a value is missing here"),
            (
                "(x\"0\")",
                "column 4: write two hexadecimal digits for each byte",
            ),
            ("(x\"0g\")", "column 4: write bytes in hexadecimal digits"),
            (
                "(18446744073709551616)",
                "column 2: 18446744073709551616 is too large: integers range from -9223372036854775808 to 18446744073709551615",
            ),
            ("(17u)", "column 2: 17u is not a number"),
            ("(1e999)", "column 2: 1e999 is not a number"),
            ("(1.2.3)", "column 2: 1.2.3 is not a number"),
            ("(1x)", "column 2: 1x is not a number"),
            (
                "(int)",
                "column 2: only templates can contain types; write text in quotes",
            ),
            ("(1, _)", "column 5: only templates can contain wildcards"),
            (
                "($0)",
                "column 2: only the new tuple of a swap can refer to fields of the old one",
            ),
            (
                &format!("({})", "1,".repeat(65)),
                "too large: 65 fields, but at most 64 are allowed",
            ),
        ] {
            let found = parse_tuple(text).expect_err(text).to_string();
            assert!(
                found.starts_with(message),
                "{found:?} should say {message:?}"
            );
        }
    }

    #[test]
    fn text_errors_suggest_what_the_user_meant() {
        for (text, message) in [
            ("(\"a\", *)", "did you mean _?"),
            ("(...)", "did you mean _?"),
            ("(str)", "did you mean string?"),
            ("(?u64)", "did you mean uint?"),
            ("(True)", "did you mean true?"),
            ("('a b', 1)", "write text in double quotes: \"a b\""),
            ("(b'ab')", "write bytes in hexadecimal, like x\"00ff\""),
        ] {
            let found = parse_template(text).expect_err(text).to_string();
            assert!(found.ends_with(message), "{found}");
        }
        let found = parse_tuple("(*)").expect_err("a wildcard").to_string();
        assert!(
            found.ends_with("only templates can contain wildcards"),
            "{found}"
        );
    }

    #[test]
    fn text_replacement_takes_fields_of_the_taken_tuple() {
        let taken = parse_tuple(r#"("task", 17, x"00")"#).expect("a tuple");
        let replacement = parse_replacement(r#"("done", $1, $2, $1)"#).expect("a replacement");
        let filled = replacement.fill(&taken).expect("all fields are there");
        assert_eq!(Ok(filled), parse_tuple(r#"("done", 17, x"00", 17)"#));
        let message = replacement.check(2).expect_err("no $2").to_string();
        assert_eq!(
            message,
            "the new tuple refers to $2, but the old one has 2 fields, of which $0 is the first"
        );
        assert!(parse_replacement("(_)").is_err() && parse_template("($1)").is_err());
        assert!(parse_replacement("($-1)").is_err());
    }
}
