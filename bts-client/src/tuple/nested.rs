//! Nested values, which a field holds as JSON text.
//!
//! A self-describing type, such as `serde_json::Value` or an untagged enum, must distinguish the
//! list `[1]` from the string `"[1]"`. Any type outside the standard library may be
//! self-describing, so its strings are quoted if they look like a nested value. A `String` is
//! always stored unchanged.

use std::any::type_name;

use serde::de::IgnoredAny;

use super::{Field, is_untyped};

/// The field that stands for a skipped field of a struct, so that later fields keep their positions.
pub(super) const SKIPPED: &str = "bts:skipped";

pub(super) fn is_skipped(field: &Field) -> bool {
    matches!(field, Field::Text(text) if text == SKIPPED)
}

/// Returns whether the type quotes its strings that [look like JSON](looks_like_json).
pub(super) fn quotes_strings<T: ?Sized>() -> bool {
    !is_standard::<T>() && !is_untyped::<T>()
}

/// Returns whether a text is a JSON array, object, string or `null`.
pub(super) fn looks_like_json(text: &str) -> bool {
    let may_be_json = text == "null" || text.starts_with(['[', '{', '"']);
    may_be_json && serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// Returns whether a type and all its parameters belong to the standard library.
fn is_standard<T: ?Sized>() -> bool {
    let words = type_name::<T>().split(['<', '>', '(', ')', '[', ']', '&', ',', ';', ' ']);
    let mut paths = words.filter_map(|word| word.split_once("::"));
    paths.all(|(package, _)| matches!(package, "core" | "alloc" | "std"))
}
