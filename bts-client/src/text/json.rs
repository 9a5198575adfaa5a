//! Tuples and templates as JSON lists. Bytes and non-finite floats, which JSON does not support,
//! are written as objects.

use bts_core::limits::FIELDS_MAX;
use serde_json::value::RawValue;
use serde_json::{Deserializer, Value, json};

use super::ParseError;
use super::escape_json;
use super::field::{self, Role, TextField, type_named};
use super::parse::{from_hex, number, special_float};
use super::show::show_special_float;
use crate::tuple::{Field, Tuple, TupleError};

/// A long string is unescaped in pieces of about this size, because serde_json copies it twice.
const PIECE_BYTES: usize = 1 << 16;
const OBJECTS: &str = r#"an object is one of {"float": "nan"}, {"bytes": "00ff"}, {"type": "int"}, {"prefix": "a"}, {"taken": 0}"#;

pub(super) fn fields(text: &str, role: Role) -> Result<Vec<TextField>, ParseError> {
    let parse = |(index, element): (usize, Result<&str, ParseError>)| {
        if index == FIELDS_MAX {
            return Err(TupleError::TooManyFields { fields: index + 1 }.into());
        }
        let fits = parse_field(element?).and_then(|field| match field.violation(role) {
            Some(violation) => Err(violation.into()),
            None => Ok(field),
        });
        fits.map_err(|reason| ParseError::Field { index, reason })
    };
    elements(text).enumerate().map(parse).collect()
}

/// Parses several tuples, written as a JSON list of lists.
///
/// # Errors
///
/// [`ParseError::Json`] if the text is not a JSON list of lists. [`ParseError::Tuple`] names the
/// first invalid tuple.
pub fn parse_tuples(text: &str) -> Result<Vec<Tuple>, ParseError> {
    tuples(text).collect()
}

/// Works like [`parse_tuples`], but parses each tuple on demand.
pub fn tuples(text: &str) -> impl Iterator<Item = Result<Tuple, ParseError>> {
    elements(text).enumerate().map(|(index, element)| {
        let tuple = fields(element?, Role::Tuple).and_then(field::tuple);
        tuple.map_err(|source| match source {
            ParseError::Json(_) => source,
            _ => ParseError::Tuple {
                index,
                source: Box::new(source),
            },
        })
    })
}

/// Parses one field of a tuple.
pub fn parse_value(text: &str) -> Result<Field, ParseError> {
    let reason = match parse_field(text) {
        Ok(TextField::Value(field)) => return Ok(field),
        Ok(other) => other.violation(Role::Tuple).unwrap_or_default().into(),
        Err(reason) => reason,
    };
    Err(ParseError::Field { index: 0, reason })
}

/// Returns a tuple as a JSON list, which [`super::parse_tuple`] reads.
pub fn show_tuple_as_json(tuple: &Tuple) -> String {
    escape_json(&Value::Array(tuple_values(tuple)).to_string())
}

/// Returns the elements of the JSON list for a tuple.
pub fn tuple_values(tuple: &Tuple) -> Vec<Value> {
    tuple.fields().iter().map(field_value).collect()
}

/// Returns the texts of the elements of a JSON list. A `Value` would need many times their memory, and
/// would turn large integers into floats.
fn elements(text: &str) -> impl Iterator<Item = Result<&str, ParseError>> {
    // A vector of zero-sized elements checks the syntax without memory.
    let checked = serde_json::from_str::<Vec<serde::de::IgnoredAny>>(text);
    let mut rest = text.trim_start().get(1..).unwrap_or_default();
    let count = checked.as_ref().map_or(0, Vec::len);
    let error = checked.err().map(|error| Err(not_json(error)));
    error.into_iter().chain((0..count).map(move |_| {
        let mut values = Deserializer::from_str(rest).into_iter::<&RawValue>();
        let element = values.next().transpose().map_err(not_json)?;
        rest = &rest[values.byte_offset()..].trim_start()[1..];
        Ok(element.map_or("", RawValue::get))
    }))
}

fn not_json(error: serde_json::Error) -> ParseError {
    ParseError::Json(format!("{:.200}", error.to_string()))
}

/// `text` is valid JSON.
fn parse_field(text: &str) -> Result<TextField, String> {
    let field = match text.as_bytes() {
        b"null" => return Ok(TextField::Any),
        b"true" => true.into(),
        b"false" => false.into(),
        [b'"', ..] => Field::Text(string(text)?),
        [b'[', ..] => return Err("a tuple cannot contain a list".into()),
        [b'{', ..] => return parse_object(text),
        _ => number(text)?,
    };
    Ok(TextField::Value(field))
}

fn string(text: &str) -> Result<String, String> {
    let mut rest = unquoted(text).ok_or(OBJECTS)?;
    let mut string = String::with_capacity(rest.len());
    while !rest.is_empty() {
        let piece;
        (piece, rest) = rest.split_at(end_of_piece(rest));
        let piece = serde_json::from_str::<String>(&format!("\"{piece}\""));
        string += &piece.map_err(|error| error.to_string())?;
    }
    Ok(string)
}

/// Returns a position that splits no character, no escape and no surrogate pair.
fn end_of_piece(escaped: &str) -> usize {
    let mut end = 0;
    while end < escaped.len().min(PIECE_BYTES) {
        end += match escaped.as_bytes()[end..] {
            [
                b'\\',
                b'u',
                b'd' | b'D',
                b'8' | b'9' | b'a' | b'b' | b'A' | b'B',
                ..,
            ] => 12,
            [b'\\', b'u', ..] => 6,
            [b'\\', ..] => 2,
            _ => 1,
        };
    }
    escaped.ceil_char_boundary(end)
}

fn unquoted(text: &str) -> Option<&str> {
    text.strip_prefix('"')?.strip_suffix('"')
}

fn parse_object(text: &str) -> Result<TextField, String> {
    /// serde refuses a second member of an externally tagged enum.
    #[derive(serde::Deserialize)]
    #[serde(rename_all = "lowercase")]
    enum Object<'a> {
        Float(String),
        Bytes(#[serde(borrow)] &'a RawValue),
        Type(String),
        Prefix(String),
        Taken(usize),
    }
    let field = match serde_json::from_str(text).or(Err(OBJECTS))? {
        Object::Float(text) => special_float(&text).map(|float| TextField::Value(float.into())),
        Object::Bytes(text) => {
            let bytes = match unquoted(text.get()) {
                Some(digits) if !digits.contains('\\') => from_hex(digits),
                _ => from_hex(&string(text.get())?),
            };
            Some(TextField::Value(Field::Bytes(bytes?)))
        }
        Object::Type(name) => type_named(&name).map(TextField::Typed),
        Object::Prefix(text) => Some(TextField::Prefix(text)),
        Object::Taken(index) => Some(TextField::Taken(index)),
    };
    field.ok_or_else(|| OBJECTS.into())
}

/// Returns the JSON value for a field.
pub fn field_value(field: &Field) -> Value {
    match field {
        Field::Int(value) => json!(i128::from(*value)),
        Field::Float(value) => {
            let float = f64::from(*value);
            match show_special_float(float) {
                Some(text) => json!({ "float": text }),
                None => json!(float),
            }
        }
        Field::Bool(value) => json!(value),
        Field::Text(value) => json!(value),
        Field::Bytes(value) => json!({ "bytes": bts_link::hex(value) }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::{parse_replacement, parse_template, parse_tuple};

    #[test]
    fn json_means_the_same_as_the_plain_syntax() {
        let json =
            r#"["a", -1, 18446744073709551615, 1.0, {"float": "-inf"}, {"bytes": "00ff"}, false]"#;
        let plain = r#"("a", -1, 18446744073709551615, 1.0, -inf, x"00ff", false)"#;
        assert_eq!(parse_tuple(json), parse_tuple(plain));
        let template = parse_template(r#"["a", {"type": "uint"}, null]"#);
        assert_eq!(template, parse_template(r#"("a", uint, _)"#));
        let replacement = parse_replacement(r#"[{"taken": 2}, "b"]"#);
        assert_eq!(replacement, parse_replacement(r#"($2, "b")"#));
    }

    #[test]
    fn json_errors_name_tuple_and_field() {
        let message = |text: &str| parse_tuples(text).expect_err(text).to_string();
        assert_eq!(
            message(r#"[["a"], ["b", null]]"#),
            "tuple 1: field 1: only templates can contain wildcards"
        );
        assert_eq!(
            message("[[[1]]]"),
            "tuple 0: field 0: a tuple cannot contain a list"
        );
        for strange in [
            r#"{"uint": 1}"#,
            r#"{"float": "nan", "bytes": "00"}"#,
            "{}",
            r#"{"float": "1"}"#,
        ] {
            let message = message(&format!("[[{strange}]]"));
            assert!(
                message.starts_with("tuple 0: field 0: an object is one of"),
                "{message}"
            );
        }
        assert!(message("[1]").starts_with("invalid JSON: invalid type: integer `1`"));
        assert!(message("[[1]").starts_with("invalid JSON: EOF"));
        assert!(message(&"[".repeat(100_000)).starts_with("invalid JSON: EOF"));
    }

    #[test]
    fn json_stops_at_the_limit_on_fields() {
        let error = parse_tuple(&format!("[{}1]", "1,".repeat(1000))).expect_err("too many");
        assert_eq!(error, TupleError::TooManyFields { fields: 65 }.into());
    }

    #[test]
    fn json_string_survives_each_boundary_of_a_piece() {
        for offset in 0..30 {
            let text = format!(
                r#""{}é\\\ud83d\uDE00\n\u00e9€\"""#,
                "a".repeat(PIECE_BYTES - offset)
            );
            assert_eq!(string(&text).ok(), serde_json::from_str(&text).ok());
            assert!(string(&text).is_ok());
        }
    }

    #[test]
    fn json_that_would_change_is_refused() {
        for (field, reason) in [
            ("18446744073709551616", "is too large"),
            ("-9223372036854775809", "is too large"),
            ("1e-999", "is not a number"),
            (
                r#"{"bytes": "00", "byt\u0065s" : "ff"}"#,
                "an object is one of",
            ),
        ] {
            let error = parse_tuple(&format!("[{field}]")).expect_err(field);
            assert!(error.to_string().contains(reason), "{error}");
            assert!(parse_tuples(&format!("[[{field}]]")).is_err());
        }
        let harmless =
            r#"[1e19, -0.0e-999, "\"18446744073709551616", {"bytes": ""}, {"bytes": ""}]"#;
        assert!(parse_tuple(harmless).is_ok());
    }

    #[test]
    fn json_list_of_lists_as_a_tuple_space_writes_it() {
        let tuples = parse_tuples(r#"[["point", 1, 2], ["point", 3, 4.5], []]"#);
        let shown: Vec<String> = tuples
            .expect("tuples")
            .iter()
            .map(show_tuple_as_json)
            .collect();
        assert_eq!(shown, [r#"["point",1,2]"#, r#"["point",3,4.5]"#, "[]"]);
    }
}
