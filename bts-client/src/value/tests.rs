//! Compares values with serde_json, which defines what a reader gets.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::fmt::Debug;
use std::net::Ipv4Addr;

use proptest::prelude::*;
use serde::{Deserialize, Deserializer};
use serde_bytes::ByteBuf;
use serde_json::json;

use std::any::type_name;

use super::*;
use crate::tuple::tests::any_field;

macro_rules! types {
    ($($item:item)*) => {$(
        #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
        $item
    )*};
}

types! {
    enum Shape { Point, Circle { radius: f64 }, #[serde(rename = "null")] Null, #[serde(untagged)] Other(String) }
    enum Speed { Fast, #[serde(rename = "17")] Limited }
    #[serde(untagged)]
    enum Either { Bytes(Vec<u8>), Number(i64), Text(String), Pair(bool, String), Nothing }
    #[serde(tag = "kind")]
    enum Work { Scan { a: Vec<u8> } }
    #[serde(tag = "kind", content = "a")]
    enum Adjacent { Scan(Either) }
    #[serde(rename = "Field")]
    enum Namesake { Text(String), Int(u8), Float(u64) }
    struct Name(String);
    struct Point(u8, u8);
    struct Flat { a: Option<u8>, #[serde(flatten)] rest: BTreeMap<String, Either> }
    /// Distinguishes a missing field from `null`, as the body of an HTTP PATCH does.
    struct Patch {
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
        a: Option<Option<u8>>,
    }
    struct Limit(u8, #[serde(deserialize_with = "or_infinity")] f64);
    #[serde(transparent)]
    struct Narrow(#[serde(deserialize_with = "from_wide")] Vec<u8>);
    #[serde(transparent)]
    struct Borrowing(#[serde(deserialize_with = "borrowed")] String);
}

fn present<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Option<u8>>, D::Error> {
    Option::deserialize(from).map(Some)
}

fn or_infinity<'de, D: Deserializer<'de>>(from: D) -> Result<f64, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or(f64::INFINITY))
}

fn from_wide<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
    let wide = Vec::<u64>::deserialize(from)?;
    Ok(wide.into_iter().map(|number| number as u8).collect())
}

fn borrowed<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    <&RawValue>::deserialize(from).map(|raw| raw.get().into())
}

/// Calls a generic function with each of the types.
macro_rules! for_each_type {
    ($function:ident $arguments:tt) => {
        for_each_type!($function $arguments: (), bool, u8, i64, u128, f32, f64, char, String, Ipv4Addr, Name, Option<String>, Option<u8>,
            Vec<u8>, Vec<u16>, Vec<f32>, Vec<String>, [u8; 2], (u8, u8), Point, Box<[u8]>, VecDeque<u8>, ByteBuf, Option<Vec<u8>>,
            BTreeMap<u8, String>, serde_json::Value, Box<RawValue>, Shape, Speed, Either, Work, Adjacent, Namesake, [Namesake; 1], Flat, Patch,
            Limit, Narrow, Borrowing)
    };
    ($function:ident $arguments:tt: $($type:ty),*) => {$($function::<$type> $arguments;)*};
}

/// Comparing the texts also distinguishes 0.0 from -0.0.
fn shown<T: Debug, E>(read: Result<T, E>) -> Option<String> {
    read.ok().map(|value| format!("{value:?}"))
}

fn check_writer<W: Serialize + DeserializeOwned>(source: &str) {
    if let Ok(value) = serde_json::from_str::<W>(source) {
        let mut json = serde_json::to_string(&value).expect("it was JSON");
        let Ok(stored) = to_field(&value, false) else {
            return assert!(json.contains("null"), "{json}");
        };
        if type_name::<W>() == "f32" {
            // A field keeps the number, but not whether serde_json would have written it with an
            // exponent.
            json = json!(json.parse::<f64>().ok()).to_string();
        }
        for_each_type!(check_reader(&stored, &json));
    }
}

fn check_reader<R: DeserializeOwned + Debug>(stored: &Field, json: &str) {
    let read = shown(from_field::<R>(stored));
    assert_eq!(
        read,
        shown(serde_json::from_str::<R>(json)),
        "{json} as {}",
        type_name::<R>()
    );
    let plain = Value::Plain(untyped(stored)).store();
    if let Some((typed, untyped)) = read.zip(shown(from_field::<R>(&plain))) {
        assert!(
            typed == untyped || !is_same_value(stored, &plain),
            "{json} as {}",
            type_name::<R>()
        );
    }
}

/// Many of these values fit several types, and many of their strings look like something else.
fn any_json() -> impl Strategy<Value = serde_json::Value> {
    let text = r#"(bts:(json:|string:|plain:)?)?(Point|Fast|null|17|true|\[1,2\]|\{\}|"a"|1\.2\.3\.4|.{0,2})"#;
    let leaf = prop_oneof![
        any::<Option<bool>>().prop_map(|flag| json!(flag)),
        prop_oneof![0..300i64, any::<i64>()].prop_map(|number| json!(number)),
        prop_oneof![any::<f64>(), -1e17..1e17, 0.0..1.0].prop_map(|number| json!(number)),
        text.prop_map(|text| json!(text)),
        prop_oneof![0..3usize, 30..35usize].prop_map(|length| json!(vec![7; length])),
    ];
    leaf.prop_recursive(2, 4, 2, |inner| {
        prop_oneof![
            inner.clone(),
            prop::collection::vec(inner.clone(), 0..3).prop_map(|list| json!(list)),
            inner
                .clone()
                .prop_map(|a| json!({ "kind": "Scan", "a": a })),
            ("a|7|Text|Int|Float", inner).prop_map(|(name, value)| json!({ name: value })),
        ]
    })
}

proptest! {
    #[test]
    fn value_of_each_type_is_read_by_each_type_as_in_serde_json(source in any_json()) {
        for_each_type!(check_writer(&source.to_string()));
    }

    #[test]
    fn value_of_untyped_text_is_a_string_or_bytes_or_else_json(source in any_json()) {
        let text = source.as_str().map_or(source.to_string(), String::from);
        let stored = Value::plain(text.as_str()).store();
        prop_assert_eq!(from_field(&stored), Ok(Name(text.clone())));
        prop_assert_eq!(from_field(&stored), Ok(text.clone().into_bytes()));
        prop_assert_eq!(from_field(&stored), Ok(ByteBuf::from(text.clone())));
        for_each_type!(check_reader(&stored, &text): u8, f64, (u8, u8), Vec<u16>, Option<String>, serde_json::Value, Either, Flat);
    }

    #[test]
    fn value_of_any_field_arrives_unchanged(field in any_field(), text in "bts:(json:|string:|bytes:|plain:)?.?") {
        for field in [field, text.as_bytes().into(), text.into()] {
            prop_assert_eq!(to_field(&field, false).and_then(|stored| from_field(&stored)), Ok(field));
        }
    }
}

#[test]
fn value_survives_with_any_attributes() {
    let long = u128::MAX.to_string();
    for source in [
        r#"{"a":null}"#,
        "{}",
        "[1,null]",
        r#"{"Text":"a"}"#,
        r#"[{"Int":1}]"#,
        r#""ann""#,
        "[1,2]",
        "[]",
        "0.1",
        "1e13",
        "1.0e0",
        &long,
    ] {
        for_each_type!(check_writer(source));
    }
}

/// Checks the value that the shell gets, and that the shell can pass it back.
fn is_exchanged_as<T: Serialize + DeserializeOwned + PartialEq + Debug>(
    value: T,
    field: impl Into<Field>,
) {
    let field = field.into();
    let stored = to_field(&value, false).expect("it can be stored");
    assert_eq!(from_field(&stored).as_ref(), Ok(&field));
    assert_eq!(from_field(&field), Ok(value));
}

#[test]
fn value_reaches_other_languages_as_a_field_or_as_json() {
    is_exchanged_as(String::from("17"), "17");
    is_exchanged_as(17u64, 17);
    is_exchanged_as(0.1f32, 0.1);
    is_exchanged_as(f64::INFINITY, f64::INFINITY);
    is_exchanged_as(vec![0u8, 255], Field::Bytes(vec![0, 255]));
    is_exchanged_as([0u8, 255], Field::Bytes(vec![0, 255]));
    is_exchanged_as((1u8, 2u8), "[1,2]");
    is_exchanged_as(Vec::<u32>::new(), "[]");
    is_exchanged_as((), "null");
    is_exchanged_as(Some(String::from("null")), r#""null""#);
    is_exchanged_as(Speed::Fast, "Fast");
    is_exchanged_as(
        Shape::Circle { radius: 2.0 },
        r#"{"Circle":{"radius":2.0}}"#,
    );
    assert!(from_field::<Vec<u32>>(&Field::Bytes(vec![1, 2])).is_err());
}

#[test]
fn value_of_a_task_stores_bytes_at_their_own_size() {
    let work = Work::Scan {
        a: (0..=255).cycle().take(10_000).collect(),
    };
    for is_checked in [false, true] {
        let stored = to_field(&work, is_checked).expect("it is JSON");
        assert!(encoded_len(&stored) < 10_100);
        assert_eq!(from_field(&stored).as_ref(), Ok(&work));
    }
}

#[test]
fn value_that_json_would_change_is_refused() {
    assert!(to_field(&vec![Some(f64::INFINITY)], false).is_err());
    assert!(to_field(&Shape::Circle { radius: f64::NAN }, false).is_err());
    assert!(to_field(&Some(None::<u8>), false).is_err());
    assert!(to_field(&vec![Some(())], false).is_err());
    assert!(to_field(&BTreeMap::from([("a", f32::NEG_INFINITY)]), false).is_err());
    assert!(to_field(&Ok::<_, ()>(Some(f64::INFINITY)), false).is_err());
    assert!(to_field(&Limit(1, f64::INFINITY), false).is_err());
    assert!(to_field(&Patch { a: Some(None) }, false).is_err());
    assert!(to_field(&Some(json!(null)), false).is_err());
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
        let map = || {
            (10..99)
                .map(|key| (key, (10..99).collect::<S>()))
                .collect::<M>()
        };
        let counts: HashMap<u32, u32> = (10..99).zip(0..).collect();
        Report {
            nested: vec![Some(map())],
            json: serde_json::json!(counts),
            set: (10..99).collect(),
            rest: map(),
        }
    }
    fn sorted(value: impl Serialize) -> Field {
        untyped(&to_field(&value, true).expect("it is JSON")).into_owned()
    }
    assert_eq!(
        sorted(report::<HashMap<_, _>, HashSet<_>>()),
        sorted(report::<BTreeMap<_, _>, BTreeSet<_>>())
    );
    assert_eq!(
        sorted((10..99).collect::<HashSet<u8>>()),
        sorted((10..99).collect::<Vec<_>>())
    );
    let list: Box<[_]> = [HashSet::from([2]), HashSet::from([1])].into();
    assert_eq!(sorted(list), "[[2],[1]]".into());
    let max = u128::MAX;
    assert_eq!(
        sorted(HashMap::from([(max, max)])),
        format!(r#"{{"{max}":{max}}}"#).into()
    );
    let ordered = BTreeMap::from([(9, 0), (10, 0)]);
    let [one, other] = [false, true].map(|sorts| to_field(&ordered, sorts).expect("it is JSON"));
    assert!(one != other && is_same_value(&one, &other));
    let long = |last| Value::Json(format!(r#"{{"n":[1844674407370955161{last}]}}"#).into()).store();
    assert!(!is_same_value(&long(6), &long(7)));
    is_exchanged_as(ordered, r#"{"9":0,"10":0}"#);
    assert!(to_field(&HashMap::from([((1, 2), 3)]), false).is_err());
}

#[test]
fn value_long_texts_are_shortened_between_characters() {
    let long = format!("begin{}end", "\u{e9}".repeat(100));
    assert_eq!(shortened(&long, 21), "begi ... \u{e9}\u{e9}\u{e9}\u{e9}end");
    assert_eq!(shortened("short", 5), "short");
}
