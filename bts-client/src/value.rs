//! Stores tasks, results and the values of keys as fields of a tuple.
//!
//! A value that can be a field is stored as that field: text, numbers, booleans, bytes. Any other value is stored as JSON text. So
//! programs in other languages and the command `bts` can read and write tasks of all types.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::tuple::{Field, ToTupleError, Tuple, from_tuple, to_tuple};

/// The length, encoded as JSON, at which [`shortened`] cuts a text, such as an error or a progress report. Ten such errors fit into
/// the notes of a task.
const TEXT_BYTES_MAX: usize = 500;

pub(crate) fn to_field<T: Serialize + ?Sized>(value: &T) -> Result<Field, String> {
    match to_tuple(&(value,)) {
        Ok(Tuple(mut fields)) => fields.pop().ok_or_else(|| "it has no value".into()),
        Err(ToTupleError::Field { .. }) => serde_json::to_string(value)
            .map(Field::Text)
            .map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    }
}

pub(crate) fn from_field<T: DeserializeOwned>(field: &Field) -> Result<T, String> {
    let unreadable = match from_tuple::<(T,)>(Tuple(vec![field.clone()])) {
        Ok((value,)) => return Ok(value),
        Err(error) => error.to_string(),
    };
    match field {
        Field::Text(json) => serde_json::from_str(json).map_err(|error| error.to_string()),
        _ => Err(unreadable),
    }
}

/// Shortens a text that would be too long as JSON, in which a control character takes six bytes.
pub(crate) fn shortened(text: &str) -> String {
    let mut bytes = 0;
    for (at, character) in text.char_indices() {
        bytes += serde_json::to_string(&character).map_or(0, |quoted| quoted.len() - 2);
        if bytes > TEXT_BYTES_MAX {
            return format!("{}...", &text[..at]);
        }
    }
    text.into()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fmt::Debug;

    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Shape {
        Point,
        Circle { radius: f64 },
    }

    fn is_stored_as<T: Serialize + DeserializeOwned + PartialEq + Debug>(
        value: T,
        field: impl Into<Field>,
    ) {
        let field = field.into();
        assert_eq!(to_field(&value).as_ref(), Ok(&field));
        assert_eq!(from_field::<T>(&field), Ok(value));
    }

    #[test]
    fn value_that_is_a_field_stays_one_and_others_become_json() {
        is_stored_as(String::from("17"), "17");
        is_stored_as(17u64, 17);
        is_stored_as(vec![0u8, 255], Field::Bytes(vec![0, 255]));
        is_stored_as((), "null");
        is_stored_as(None::<String>, "null");
        is_stored_as(Some(String::from("null")), r#""null""#);
        is_stored_as(vec![1.5f64, 2.0], "[1.5,2.0]");
        is_stored_as((1u8, String::from("a")), r#"[1,"a"]"#);
        is_stored_as(Shape::Point, "Point");
        is_stored_as(
            Shape::Circle { radius: 2.0 },
            r#"{"Circle":{"radius":2.0}}"#,
        );
        is_stored_as(BTreeMap::from([("a".to_string(), 1)]), r#"{"a":1}"#);
        is_stored_as(Vec::<u32>::new(), Field::Bytes(Vec::new()));
    }

    #[test]
    fn value_of_another_type_says_what_does_not_fit() {
        assert!(from_field::<u64>(&"seventeen".into()).is_err());
        assert!(from_field::<Shape>(&17.into()).is_err());
    }

    #[test]
    fn value_long_texts_are_shortened_between_characters() {
        let shown = shortened(&"\u{e9}".repeat(TEXT_BYTES_MAX));
        assert!(shown.ends_with("\u{e9}...") && shown.len() <= TEXT_BYTES_MAX + 3);
        assert_eq!(shortened("short"), "short");
    }
}
