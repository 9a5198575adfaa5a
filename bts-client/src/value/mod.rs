//! Stores tasks, results and the values of keys as fields of a tuple.
//!
//! A value that can be a field is stored as that field: text, numbers, booleans, bytes. Any other value is stored as JSON text. So
//! programs in other languages and the command `bts` can read and write tasks of all types. A value that would not arrive
//! unchanged is an error.

mod compact;
mod lossless;
mod sorted;

use std::collections::BTreeMap;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use crate::tuple::{Field, ToTupleError, Tuple, from_tuple, to_tuple};
pub(crate) use compact::expanded;
use sorted::Sorted;

const AMBIGUOUS: &str = "the value may be text or JSON, and its type accepts both: use a struct, a map, a list or a string";

pub(crate) fn to_field<T: Serialize + ?Sized>(value: &T) -> Result<Field, String> {
    Ok(match encode(value)? {
        Encoded::Field(field) => field,
        Encoded::Json(json) => Field::Text(json),
    })
}

enum Encoded {
    Field(Field),
    Json(String),
}

fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Encoded, String> {
    match to_tuple(&(value,)) {
        Ok(Tuple(mut fields)) => fields
            .pop()
            .map(Encoded::Field)
            .ok_or_else(|| "it has no value".into()),
        Err(ToTupleError::Field { .. }) => lossless::check(value)
            .and_then(|()| serde_json::to_string(value))
            .map(Encoded::Json)
            .map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    }
}

/// Stores the input or the result of a task. Only for a checked task, equal maps and sets must become equal bytes. Other tasks may
/// rely on the order of a map.
pub(crate) fn to_task_field<T: Serialize + ?Sized>(
    value: &T,
    is_checked: bool,
) -> Result<Field, String> {
    // Sorting would hide what this rejects.
    let mut encoded = encode(value)?;
    if is_checked {
        encoded = encode(&Sorted(value))?;
    }
    Ok(match encoded {
        Encoded::Field(field) => compact::verbatim(field),
        Encoded::Json(json) => compact::compact(json),
    })
}

/// Reverses [`to_task_field`].
pub(crate) fn from_task_field<T: DeserializeOwned>(field: &Field) -> Result<T, String> {
    from_field(&expanded(field))
}

/// Returns whether two inputs of tasks are equal, except for the order of maps.
pub(crate) fn is_same_value(one: &Field, other: &Field) -> bool {
    match (&*expanded(one), &*expanded(other)) {
        (one, other) if one == other => true,
        (Field::Text(one), Field::Text(other)) if one.contains('{') => {
            // This parser limits the depth, and so the recursion below.
            serde_json::from_str::<serde_json::Value>(one).is_ok() && is_same_json(one, other)
        }
        _ => false,
    }
}

/// Compares numbers as texts, because a parser would round long ones.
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

pub(crate) fn from_field<T: DeserializeOwned>(field: &Field) -> Result<T, String> {
    let read = |field: Field| {
        let read = from_tuple::<(T,)>(Tuple(vec![field]));
        read.map(|(value,)| value)
            .map_err(|error| error.to_string())
    };
    match (read(field.clone()), field) {
        (Ok(_), Field::Text(text)) if is_ambiguous::<T>(text) => Err(AMBIGUOUS.into()),
        // The command stores bytes as text if they happen to be UTF-8.
        (Err(_), Field::Text(text)) => read(Field::Bytes(text.as_str().into()))
            .or_else(|_| serde_json::from_str(text).map_err(|error| error.to_string())),
        (read, _) => read,
    }
}

/// Returns whether `to_field` stores two values of `T` as this text: the text itself, and the value that the text describes.
fn is_ambiguous<T: DeserializeOwned>(text: &str) -> bool {
    (text.starts_with(['{', '[']) || text == "null")
        && serde_json::from_str::<T>(text).is_ok()
        && serde_json::from_value::<T>(text.into()).is_ok()
}

/// Cuts out the middle of a text that would exceed `bytes_max` as JSON, in which a control character takes six bytes. Keeps more of
/// the end, where tracebacks and logs have their point.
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

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
    use std::fmt::Debug;

    use proptest::prelude::*;
    use serde::Deserialize;

    use super::*;
    use crate::tuple::tests::any_field;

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
    fn value_with_hash_maps_and_sets_has_one_encoding() {
        #[derive(Serialize)]
        struct Report<M, S> {
            nested: Vec<Option<M>>,
            json: serde_json::Value,
            set: S,
            #[serde(flatten)]
            rest: M,
        }
        fn report<M: FromIterator<(u32, S)> + Serialize, S: FromIterator<u8>>() -> Report<M, S> {
            let map = || M::from_iter((10..99).map(|key| (key, S::from_iter(10..99))));
            let counts = HashMap::<u32, u32>::from_iter((10..99).zip(0..));
            Report {
                nested: vec![Some(map())],
                json: serde_json::json!(counts),
                set: S::from_iter(10..99),
                rest: map(),
            }
        }
        fn sorted(value: impl Serialize) -> Field {
            to_task_field(&value, true).expect("it is JSON")
        }
        assert_eq!(
            sorted(report::<HashMap<_, _>, HashSet<_>>()),
            sorted(report::<BTreeMap<_, _>, BTreeSet<_>>())
        );
        assert_eq!(
            sorted(HashSet::<u8>::from_iter(10..99)),
            Field::Bytes((10..99).collect())
        );
        let list: Box<[_]> = [HashSet::from([2]), HashSet::from([1])].into();
        assert_eq!(sorted(list), "[[2],[1]]".into());
        let max = u128::MAX;
        assert_eq!(
            sorted(HashMap::from([(max, max)])),
            format!(r#"{{"{max}":{max}}}"#).into()
        );
        let ordered = BTreeMap::from([(9, 0), (10, 0)]);
        assert!(is_same_value(
            &sorted(&ordered),
            &r#"{"9":0,"10":0}"#.into()
        ));
        let long = |last| Field::from(format!(r#"{{"n":[1844674407370955161{last}]}}"#));
        assert!(!is_same_value(&long(6), &long(7)));
        is_stored_as(ordered, r#"{"9":0,"10":0}"#);
        assert!(to_field(&HashMap::from([((1, 2), 3)])).is_err());
    }

    #[test]
    fn value_of_a_task_stores_bytes_at_their_own_size() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        #[serde(tag = "kind")]
        enum Work {
            Scan { name: String, pixels: Vec<u8> },
        }
        let work = Work::Scan {
            name: "a".into(),
            pixels: (0..=255).cycle().take(10_000).collect(),
        };
        for is_checked in [false, true] {
            let stored = to_task_field(&work, is_checked).expect("it is JSON");
            assert!(bts_core::codec::encoded_len(&stored) < 10_100);
            assert_eq!(from_task_field(&stored).as_ref(), Ok(&work));
            // A worker in another language gets the JSON.
            assert_eq!(from_task_field(&stored), to_field(&work));
        }
    }

    #[test]
    fn value_that_json_would_change_is_refused() {
        assert!(to_field(&vec![Some(f64::NAN)]).is_err());
        assert!(
            to_field(&Shape::Circle {
                radius: f64::INFINITY
            })
            .is_err()
        );
        assert!(to_field(&BTreeMap::from([("a", f32::NEG_INFINITY)])).is_err());
        assert!(to_field(&Some(None::<u8>)).is_err() && to_field(&Some(())).is_err());
        is_stored_as(Some(vec![None, Some(-0.5)]), "[null,-0.5]");
    }

    #[test]
    fn value_that_could_be_text_or_json_is_refused() {
        let object = to_field(&serde_json::json!({ "Int": 1 })).expect("it is JSON");
        assert!(from_field::<serde_json::Value>(&object).is_err());
        assert!(from_field::<serde_json::Map<_, _>>(&object).is_ok());
        assert_eq!(from_field(&object), Ok(object));
        is_stored_as(serde_json::json!("17"), "17");
    }

    /// The command stores the output of a program as text if it happens to be UTF-8.
    #[test]
    fn value_read_as_bytes_is_the_same_for_text() {
        for text in ["", "abc\n", "[1,2]"] {
            assert_eq!(from_field::<Vec<u8>>(&text.into()), Ok(text.into()));
        }
        assert_eq!(from_field::<Vec<u32>>(&"[1,2]".into()), Ok(vec![1, 2]));
    }

    type Nested = (
        Option<Option<f64>>,
        Vec<u128>,
        BTreeMap<i64, String>,
        Vec<u8>,
        f32,
    );

    proptest! {
        #[test]
        fn value_arrives_unchanged_or_is_refused(mut value in any::<Nested>(), float in prop::num::f64::ANY) {
            value.0 = value.0.map(|inner| inner.map(|_| float));
            let is_storable = value.4.is_finite() && value.0.is_none_or(|inner| inner.is_some_and(f64::is_finite));
            let back = to_field(&value).and_then(|field| from_field::<Nested>(&field));
            // The text tells 0.0 from -0.0.
            prop_assert_eq!(format!("{:?}", back.ok()), format!("{:?}", is_storable.then_some(value)));
        }

        #[test]
        fn value_of_any_field_arrives_unchanged(field in any_field()) {
            prop_assert_eq!(to_field(&field).and_then(|stored| from_field(&stored)), Ok(field));
        }
    }

    #[test]
    fn value_of_another_type_says_what_does_not_fit() {
        assert!(from_field::<u64>(&"seventeen".into()).is_err());
        assert!(from_field::<Shape>(&17.into()).is_err());
    }

    #[test]
    fn value_long_texts_are_shortened_between_characters() {
        let long = format!("begin{}end", "\u{e9}".repeat(100));
        assert_eq!(shortened(&long, 21), "begi ... \u{e9}\u{e9}\u{e9}\u{e9}end");
        assert_eq!(shortened("short", 5), "short");
    }
}
