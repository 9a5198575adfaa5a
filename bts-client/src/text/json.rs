//! Tuples and templates as JSON lists. Bytes and non-finite floats, which JSON does not support,
//! are written as objects.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use serde_json::{Deserializer, Map, Number, Value, json};

use super::ParseError;
use super::escape_json;
use super::field::{self, Role, TextField, type_named};
use super::parse::{from_hex, number, special_float};
use super::show::show_special_float;
use crate::tuple::{Field, Int, Tuple};

pub(super) fn fields(text: &str, role: Role) -> Result<Vec<TextField>, ParseError> {
    let list: Vec<Value> = parse(text)?;
    parse_list(list, role)
}

/// Parses several tuples, written as a JSON list of lists.
///
/// # Errors
///
/// [`ParseError::Json`] if the text is not a JSON list of lists. [`ParseError::Tuple`] names the
/// first invalid tuple.
pub fn parse_tuples(text: &str) -> Result<Vec<Tuple>, ParseError> {
    let lists: Vec<Vec<Value>> = parse(text)?;
    let tuple = |(index, list)| {
        tuple_of(list).map_err(|source| ParseError::Tuple {
            index,
            source: Box::new(source),
        })
    };
    lists.into_iter().enumerate().map(tuple).collect()
}

/// Returns a tuple as a JSON list, which [`super::parse_tuple`] reads.
pub fn show_tuple_as_json(tuple: &Tuple) -> String {
    escape_json(&Value::Array(tuple_values(tuple)).to_string())
}

/// Returns the elements of the JSON list for a tuple.
pub fn tuple_values(tuple: &Tuple) -> Vec<Value> {
    tuple.fields().iter().map(field_value).collect()
}

/// Parses a tuple from the elements of a JSON list.
fn tuple_of(list: Vec<Value>) -> Result<Tuple, ParseError> {
    parse_list(list, Role::Tuple).and_then(field::tuple)
}

/// Parses JSON, and rejects input that serde_json would change silently: numbers that no field can
/// hold, and duplicate keys.
fn parse<T: DeserializeOwned>(text: &str) -> Result<T, ParseError> {
    let value = serde_json::from_str(text).map_err(not_json)?;
    check_tokens(text).map_err(ParseError::Json)?;
    Ok(value)
}

/// Checks the numbers and keys of valid JSON. A parsed value no longer shows how they were written.
fn check_tokens(mut rest: &str) -> Result<(), String> {
    let mut open_objects = Vec::new();
    while let Some(first) = rest.chars().next() {
        let mut length = first.len_utf8();
        match first {
            '{' => open_objects.push(BTreeSet::new()),
            '}' => drop(open_objects.pop()),
            '"' => {
                let mut strings = Deserializer::from_str(rest).into_iter::<String>();
                let text = strings
                    .next()
                    .transpose()
                    .map_err(|error| error.to_string())?;
                length = strings.byte_offset();
                if rest[length..].trim_start().starts_with(':')
                    && let Some((keys, key)) = open_objects.last_mut().zip(text)
                    && let Some(key) = keys.replace(key)
                {
                    return Err(format!("an object has the key {key:?} twice"));
                }
            }
            '-' | '0'..='9' => {
                let is_end = |c| !matches!(c, '0'..='9' | '-' | '+' | '.' | 'e' | 'E');
                length = rest.find(is_end).unwrap_or(rest.len());
                number(&rest[..length])?;
            }
            _ => {}
        }
        rest = &rest[length..];
    }
    Ok(())
}

fn not_json(error: serde_json::Error) -> ParseError {
    ParseError::Json(error.to_string())
}

fn parse_list(list: Vec<Value>, role: Role) -> Result<Vec<TextField>, ParseError> {
    let of_value = |(index, value)| {
        let found = parse_field(value);
        let fits = found.and_then(|field| match field.violation(role) {
            Some(violation) => Err(violation.into()),
            None => Ok(field),
        });
        fits.map_err(|reason| ParseError::Field { index, reason })
    };
    list.into_iter().enumerate().map(of_value).collect()
}

fn parse_field(value: Value) -> Result<TextField, String> {
    let field = match value {
        Value::Null => return Ok(TextField::Any),
        Value::Bool(value) => value.into(),
        Value::Number(number) => number_field(&number)?,
        Value::String(text) => Field::Text(text),
        Value::Array(_) => return Err("a tuple cannot contain a list".into()),
        Value::Object(object) => return parse_object(&object),
    };
    Ok(TextField::Value(field))
}

fn number_field(number: &Number) -> Result<Field, String> {
    let integer = number.as_i128().and_then(|value| Int::try_from(value).ok());
    let field = integer.map(Field::Int);
    let field = field.or_else(|| number.as_f64().map(Field::from));
    field.ok_or_else(|| format!("a tuple cannot contain the number {number}"))
}

fn parse_object(object: &Map<String, Value>) -> Result<TextField, String> {
    let kinds = r#"an object is one of {"float": "nan"}, {"bytes": "00ff"}, {"type": "int"}, {"prefix": "a"}, {"taken": 0}"#;
    let mut pairs = object.iter();
    let (Some((kind, value)), None) = (pairs.next(), pairs.next()) else {
        return Err(kinds.into());
    };
    let field = match (kind.as_str(), value) {
        ("float", Value::String(text)) => special_float(text).map(|f| TextField::Value(f.into())),
        ("bytes", Value::String(text)) => {
            return Ok(TextField::Value(Field::Bytes(from_hex(text)?)));
        }
        ("type", Value::String(name)) => type_named(name).map(TextField::Typed),
        ("prefix", Value::String(text)) => Some(TextField::Prefix(text.clone())),
        ("taken", Value::Number(number)) => {
            let index = number
                .as_u64()
                .and_then(|index| usize::try_from(index).ok());
            index.map(TextField::Taken)
        }
        _ => None,
    };
    field.ok_or_else(|| kinds.into())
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
        assert!(message(&"[".repeat(100_000)).starts_with("invalid JSON: recursion limit"));
    }

    #[test]
    fn json_that_would_change_is_refused() {
        for (field, reason) in [
            ("18446744073709551616", "is too large"),
            ("-9223372036854775809", "is too large"),
            ("1e-999", "is not a number"),
            (r#"{"bytes": "00", "byt\u0065s" : "ff"}"#, "twice"),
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
