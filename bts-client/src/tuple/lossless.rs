//! Detects values that do not round-trip through JSON: serde_json writes `null` for NaN, for
//! infinities, and for `Some(None)`.

use serde::ser::{self, Error as _, Serialize, Serializer};
use serde_json::{Error, Result};

/// Fails if a part of the value would be lost in JSON.
pub(crate) fn check<T: Serialize + ?Sized>(value: &T) -> Result<()> {
    value.serialize(Check::Plain)
}

/// A serializer that visits all parts of a value, and writes nothing. The variant is the context of
/// the current part.
#[derive(Clone, Copy, PartialEq)]
enum Check {
    Plain,
    /// Directly in a `Some`, so that its `null` would be read as `None`.
    InSome,
}

/// Defines methods that ignore their parameters, and return the expression. `$this` names the
/// serializer.
macro_rules! methods {
    ($($method:ident($($ignored:ty),*)),* => $result:ty, |$this:pat_param| $body:expr) => {$(
        fn $method(self, $(_: $ignored),*) -> Result<$result> {
            let $this = self;
            $body
        }
    )*};
}

impl Serializer for Check {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    methods! {
        serialize_bool(bool), serialize_char(char), serialize_str(&str), serialize_bytes(&[u8]),
        serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64), serialize_i128(i128),
        serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64), serialize_u128(u128),
        serialize_unit_variant(&'static str, u32, &'static str)
        => (), |_| Ok(())
    }

    methods! {
        serialize_none(), serialize_unit(), serialize_unit_struct(&'static str)
        => (), |this| if this == Self::InSome { Err(Error::custom("JSON cannot tell `Some(None)` or `Some(())` from `None`: use an enum")) } else { Ok(()) }
    }

    methods! {
        serialize_seq(Option<usize>), serialize_tuple(usize), serialize_map(Option<usize>),
        serialize_tuple_struct(&'static str, usize), serialize_struct(&'static str, usize),
        serialize_tuple_variant(&'static str, u32, &'static str, usize),
        serialize_struct_variant(&'static str, u32, &'static str, usize)
        => Self, |_| Ok(Self::Plain)
    }

    fn serialize_f32(self, value: f32) -> Result<()> {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> Result<()> {
        if value.is_finite() {
            Ok(())
        } else {
            Err(Error::custom(format!(
                "JSON has no number {value}: use an `Option` or text"
            )))
        }
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<()> {
        value.serialize(Self::InSome)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<()> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        value: &T,
    ) -> Result<()> {
        value.serialize(Self::Plain)
    }
}

/// Implements the traits for values with several parts.
macro_rules! parts {
    ($($serialize:ident: $($method:ident($($ignored:ty)?)),*;)*) => {$(
        impl ser::$serialize for Check {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $ignored,)? value: &T) -> Result<()> {
                value.serialize(*self)
            })*

            fn end(self) -> Result<()> {
                Ok(())
            }
        }
    )*};
}

parts! {
    SerializeSeq: serialize_element();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeMap: serialize_key(), serialize_value();
    SerializeStruct: serialize_field(&'static str);
    SerializeStructVariant: serialize_field(&'static str);
}
