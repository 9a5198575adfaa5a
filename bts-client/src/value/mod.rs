//! Serializes and deserializes tasks, results and the values of keys and logs. The rules are in
//! docs/guide/values.md.
//!
//! A reader gets the same result as from serde_json. Strings, bytes and numbers are nevertheless
//! stored without JSON, because the shell and other languages expect them unencoded.

#[cfg(any(feature = "checked", feature = "seal"))]
pub(crate) mod encryption;

mod compact;
mod read;
mod sorted;
mod stored;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::BTreeMap;

use bts_core::codec::encoded_len;
use bts_link::os::budget::check_room;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use crate::tuple::lossless;
use crate::tuple::{Field, Tuple, from_tuple, is_untyped, to_simple_field, to_tuple};
use sorted::Sorted;
pub(crate) use stored::Value;

/// Returns the field that stores a value. Only the values of checked tasks are canonicalized, so
/// that equal maps and sets become equal bytes. Other values may rely on the order of a map.
pub(crate) fn to_field<T: Serialize + ?Sized>(
    value: &T,
    is_checked: bool,
) -> Result<Field, String> {
    if is_untyped::<T>() {
        check_room(encoded_len(&value), 1).map_err(|error| error.to_string())?;
        let Tuple(mut fields) = to_tuple(&(value,)).map_err(|error| error.to_string())?;
        return Ok(Value::plain(fields.remove(0)).store());
    }
    Ok(match to_simple_field(value) {
        Some(Field::Text(string)) => Value::String(&string).store(),
        Some(Field::Bytes(list)) => Value::Bytes(&list).store(),
        Some(scalar) => scalar,
        None => {
            let json = to_json(value, is_checked).map_err(|error| error.to_string())?;
            Value::Json(json.into()).store()
        }
    })
}

fn to_json<T: Serialize + ?Sized>(value: &T, is_checked: bool) -> serde_json::Result<String> {
    lossless::check(value)?;
    if is_checked {
        serde_json::to_string(&Sorted(value))
    } else {
        serde_json::to_string(value)
    }
}

/// Reverses [`to_field`].
pub(crate) fn from_field<T: DeserializeOwned>(stored: &Field) -> Result<T, String> {
    if is_untyped::<T>() {
        let tuple = Tuple(vec![untyped(stored).into_owned()]);
        let (field,) = from_tuple(tuple).map_err(|error| error.to_string())?;
        return Ok(field);
    }
    read::read(Value::parse(stored)).map_err(|error| error.to_string())
}

/// Returns a stored value as the shell and other languages get it.
pub(crate) fn untyped(stored: &Field) -> Cow<'_, Field> {
    Value::parse(stored).into_untyped()
}

/// Returns whether a stored value is empty text or bytes, `()` or `None`.
pub(crate) fn is_nothing(stored: &Field) -> bool {
    match Value::parse(stored) {
        Value::Json(json) => json == "null",
        value => match &*value.into_untyped() {
            Field::Text(text) => text.is_empty(),
            Field::Bytes(bytes) => bytes.is_empty(),
            _ => false,
        },
    }
}

/// Returns whether two stored inputs mean the same to each worker that can read both, except for
/// the order of maps.
pub(crate) fn is_same_value(one: &Field, other: &Field) -> bool {
    match (Value::parse(one), Value::parse(other)) {
        (one, other) if one == other => true,
        (Value::Json(one), Value::Json(other)) => {
            // This parser limits the depth, and so the recursion below.
            serde_json::from_str::<serde_json::Value>(&one).is_ok() && is_same_json(&one, &other)
        }
        (one, other) if one.needs_its_type() || other.needs_its_type() => false,
        (one, other) => one.into_untyped() == other.into_untyped(),
    }
}

/// Compares two JSON texts. Compares numbers as text, because a parser would round long numbers.
fn is_same_json(one: &str, other: &str) -> bool {
    let object = serde_json::from_str::<BTreeMap<String, &RawValue>>;
    let array = serde_json::from_str::<Vec<&RawValue>>;
    let is_same = |(one, other): (&&RawValue, &&RawValue)| is_same_json(one.get(), other.get());
    if let (Ok(one), Ok(other)) = (object(one), object(other)) {
        return one.keys().eq(other.keys()) && one.values().zip(other.values()).all(is_same);
    }
    if let (Ok(one), Ok(other)) = (array(one), array(other)) {
        return one.len() == other.len() && one.iter().zip(&other).all(is_same);
    }
    one == other
}

/// Truncates the middle of a text that would exceed `bytes_max` as JSON, in which a control
/// character takes six bytes. Keeps more of the end, which is the most useful part of tracebacks
/// and logs.
pub(crate) fn shortened(text: &str, bytes_max: usize) -> String {
    const CUT: &str = " ... ";
    fn fitting(characters: impl Iterator<Item = char>, mut left: usize) -> usize {
        let fits = |character: &char| {
            let escaped = if character.is_ascii_control() { 6 } else { 2 };
            let is_escaped = character.is_ascii_control() || matches!(character, '"' | '\\');
            let rest = left.checked_sub(if is_escaped {
                escaped
            } else {
                character.len_utf8()
            });
            rest.map(|rest| left = rest).is_some()
        };
        characters.take_while(fits).map(char::len_utf8).sum()
    }
    if fitting(text.chars(), bytes_max) == text.len() {
        return text.into();
    }
    let room = bytes_max - CUT.len();
    let head = fitting(text.chars(), room / 4);
    let tail = fitting(text.chars().rev(), room - room / 4);
    [&text[..head], CUT, &text[text.len() - tail..]].concat()
}
