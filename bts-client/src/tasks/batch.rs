//! Packs the inputs or the outcomes of a batch into one field. Each item is a kind, a length of 8 bytes or fewer, and its bytes.

use bts_core::codec;

use crate::tuple::Field;

/// An input, or the result or error of one.
pub(super) type Item = Result<Field, String>;

const TEXT: u8 = 0;
const BYTES: u8 = 1;
const OTHER: u8 = 2;
const ERROR: u8 = 3;

pub(super) fn pack(items: impl IntoIterator<Item = Item>) -> Field {
    let mut packed = Vec::new();
    for item in items {
        let (kind, bytes) = match item {
            Ok(Field::Text(text)) => (TEXT, text.into_bytes()),
            Ok(Field::Bytes(bytes)) => (BYTES, bytes),
            Ok(other) => (OTHER, codec::encode(&other)),
            Err(error) => (ERROR, error.into_bytes()),
        };
        let length = bytes.len() as u64;
        let digits = 8 - length.leading_zeros() as u8 / 8;
        packed.push(kind << 4 | digits);
        packed.extend(&length.to_le_bytes()[..digits.into()]);
        packed.extend(bytes);
    }
    Field::Bytes(packed)
}

/// Returns `None` if the field is malformed, or has more than [`ITEMS_MAX`] items.
pub(super) fn unpack(field: &Field) -> Option<Vec<Item>> {
    let Field::Bytes(packed) = field else {
        return None;
    };
    let (mut items, mut rest) = (Vec::new(), packed.as_slice());
    while let Some(head) = rest.split_off_first() {
        let (mut length, digits) = ([0; 8], usize::from(head & 15));
        (length.get_mut(..digits)?).copy_from_slice(rest.split_off(..digits)?);
        let bytes = rest.split_off(..usize::try_from(u64::from_le_bytes(length)).ok()?)?;
        let text = || String::from_utf8(bytes.into()).ok();
        items.push(match head >> 4 {
            _ if items.len() == ITEMS_MAX => return None,
            TEXT => Ok(Field::Text(text()?)),
            BYTES => Ok(Field::Bytes(bytes.into())),
            OTHER => Ok(codec::decode_client(bytes).ok()?),
            ERROR => Err(text()?),
            _ => return None,
        });
    }
    Some(items)
}

/// Maximum number of inputs in a batch.
pub(super) const ITEMS_MAX: usize = 1000;

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::tuple::tests::any_field;

    proptest! {
        #[test]
        fn batch_arrives_unchanged(items in vec(prop::result::maybe_ok(any_field(), ".*"), 0..9)) {
            prop_assert_eq!(unpack(&pack(items.clone())), Some(items));
        }

        #[test]
        fn batch_of_any_bytes_causes_no_panic(bytes in vec(0u8..60, 0..20)) {
            unpack(&Field::Bytes(bytes));
        }
    }
}
