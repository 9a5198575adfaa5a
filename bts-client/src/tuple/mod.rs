//! Converts Rust values to tuples and back, through serde.
//!
//! A tuple is flat. A Rust tuple, an array, a `Vec` or a struct can become a tuple if each of its
//! fields has one of these types:
//!
//! | field | Rust types |
//! |---|---|
//! | int | `i8` `i16` `i32` `i64` `isize` `i128`, `u8` `u16` `u32` `u64` `usize` `u128` |
//! | float | `f32` `f64` |
//! | bool | `bool` |
//! | string | `String`, `&str`, `char`, an enum's variant without data, any type that serde writes as text |
//! | bytes | `Vec<u8>`, `&[u8]`, `[u8; N]`, `serde_bytes` |
//!
//! A newtype is treated like the value in it. A [`Field`] can hold a field of any type. Integers
//! are stored by value, from `i64::MIN` to `u64::MAX`: `17`, `17u8` and `17u64` are the same field,
//! and can be read as any integer type that can hold 17. Likewise, an `f32` reads only the floats
//! that it can hold exactly. Other types are never converted into each other. `Option`, `()` and
//! nested values are refused.
//!
//! ```
//! use bts_client::{from_tuple, to_tuple};
//! use serde::{Deserialize, Serialize};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let tuple = to_tuple(&("task", 17u64, vec![0u8, 255]))?;
//! let (name, number, payload): (String, u64, Vec<u8>) = from_tuple(tuple)?;
//! assert_eq!((name.as_str(), number, payload), ("task", 17, vec![0, 255]));
//!
//! #[derive(Serialize, Deserialize)]
//! struct Task {
//!     name: String,
//!     number: u64,
//! }
//! let tuple = to_tuple(&Task { name: "task".into(), number: 17 })?;
//! assert_eq!(from_tuple::<(String, u64)>(tuple)?, ("task".into(), 17));
//! # Ok(())
//! # }
//! ```

mod read;
mod write;

pub use bts_core::tuple::{Field, FieldType, Float, Int, IntOutOfRange, Tuple, TupleError};
pub use read::{FromTupleError, from_tuple};
pub(crate) use write::to_simple_field;
pub use write::{ToTupleError, to_tuple};

/// Returns the name of a type, as in the template `("task", int)`.
#[doc(hidden)]
pub fn type_name(field_type: FieldType) -> &'static str {
    match field_type {
        FieldType::Int => "int",
        FieldType::Uint => "uint",
        FieldType::Float => "float",
        FieldType::Bool => "bool",
        FieldType::Text => "string",
        FieldType::Bytes => "bytes",
    }
}

/// Returns the type of a field. An integer counts as unsigned only if it is too large for an `i64`.
pub(crate) fn type_of(field: &Field) -> FieldType {
    let found = FieldType::ALL
        .into_iter()
        .find(|field_type| field_type.accepts(field));
    found.expect("each field has a type")
}

/// The names of [`Field`] and its variants in serde. They distinguish a field from other enums.
const FIELD: &str = "Field";
const FIELD_VARIANTS: &[&str] = &["Int", "Float", "Bool", "Text", "Bytes"];

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Any field, with floats of all bits.
    pub(crate) fn any_field() -> impl Strategy<Value = Field> {
        prop_oneof![
            any::<i64>().prop_map(Field::from),
            any::<u64>().prop_map(Field::from),
            any::<u64>().prop_map(|bits| Field::Float(f64::from_bits(bits).into())),
            any::<bool>().prop_map(Field::Bool),
            any::<String>().prop_map(Field::Text),
            prop::collection::vec(any::<u8>(), 0..40).prop_map(Field::Bytes),
        ]
    }

    proptest! {
        #[test]
        fn tuple_of_fields_converts_to_itself(fields in prop::collection::vec(any_field(), 0..12)) {
            let tuple = Tuple(fields);
            prop_assert_eq!(to_tuple(&tuple), Ok(tuple.clone()));
            prop_assert_eq!(to_tuple(&tuple.0), Ok(tuple.clone()));
            prop_assert_eq!(from_tuple::<Tuple>(tuple.clone()), Ok(tuple.clone()));
            prop_assert_eq!(from_tuple::<Vec<Field>>(tuple.clone()), Ok(tuple.0));
        }

        #[test]
        fn tuple_of_values_round_trips(
            values in any::<(i8, u16, f64, f32, bool, char, String, Vec<u8>, [u8; 3])>()
        ) {
            let tuple = to_tuple(&values).expect("all are fields");
            let back: (i8, u16, f64, f32, bool, char, String, Vec<u8>, [u8; 3]) =
                from_tuple(tuple).expect("the same types");
            prop_assert_eq!(back, values);
        }
    }
}
