//! Decodes stored data of format 23, for `bts cluster migrate`. Nothing else reads this format.
//!
//! Format 23 lacks a few fields, also within signed bytes. Each of these fields is marked with
//! `serde(with = "format23::absent")`, and has no encoding during a call of [`within`].

use std::cell::Cell;

use crate::codec::DATA_VERSION;

pub const VERSION: u16 = 23;

thread_local! {
    static IS_ACTIVE: Cell<bool> = const { Cell::new(false) };
}

/// Runs a function whose encodings have format 23. The function must not drive a state machine.
pub fn within<T>(function: impl FnOnce() -> T) -> T {
    struct Restore(bool);

    impl Drop for Restore {
        fn drop(&mut self) {
            IS_ACTIVE.set(self.0);
        }
    }

    let _restore = Restore(IS_ACTIVE.replace(true));
    function()
}

/// Returns the format of the data that this thread encodes and decodes.
pub fn current_version() -> u16 {
    if IS_ACTIVE.get() {
        VERSION
    } else {
        DATA_VERSION
    }
}

/// Completes the sentence "X has", about data that was refused because of its version.
pub fn refusal(version: u16) -> String {
    let advice = match version {
        DATA_VERSION => return format!("data version {version}, and needs no migration"),
        VERSION => "Convert it with `bts cluster migrate`",
        _ => "Use the release of BTS that wrote it, or a later one",
    };
    format!(
        "data version {version}, but this program reads version {DATA_VERSION}. Nothing was changed. {advice}"
    )
}

/// The encoding of a field that format 23 does not have.
pub mod absent {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::IS_ACTIVE;

    pub fn serialize<T: Serialize, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
        if IS_ACTIVE.get() {
            return to.serialize_unit();
        }
        value.serialize(to)
    }

    pub fn deserialize<'de, T, D>(from: D) -> Result<T, D::Error>
    where
        T: Deserialize<'de> + Default,
        D: Deserializer<'de>,
    {
        unless_absent(|| T::deserialize(from))
    }

    pub(crate) fn unless_absent<T: Default, E>(
        read: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        if IS_ACTIVE.get() {
            return Ok(T::default());
        }
        read()
    }
}
