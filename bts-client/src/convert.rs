//! Calls the caller's code before a tuple is taken: converts the tuple to the caller's type, and creates the replacement of a swap.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Mutex, PoisonError};

use bts_core::client::TakeCallback;

use serde::Serialize;

use crate::access::WriteOptions;
use crate::error::Error;
use crate::template::Query;
use crate::tuple::{FromTupleError, ToTupleError, Tuple, to_tuple};

/// Why the caller cannot use a tuple. The operation then declines the tuple, so that nothing is taken.
enum Failure {
    Unreadable(Tuple, FromTupleError),
    NotATuple(ToTupleError),
    Panicked(Box<dyn Any + Send>),
}

/// A failure, passed from the driver's thread to the caller.
#[derive(Clone, Default)]
pub(crate) struct Declined(Arc<Mutex<Option<Failure>>>);

impl Declined {
    fn note(&self, failure: Failure) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(failure);
    }

    /// Returns the error of the conversion, or resumes the panic of the caller's code.
    pub(crate) fn check(&self) -> Result<(), Error> {
        match self.taken() {
            None => Ok(()),
            Some(Failure::Unreadable(tuple, source)) => Err(Error::Unreadable { tuple, source }),
            Some(Failure::NotATuple(error)) => Err(error.into()),
            Some(Failure::Panicked(panic)) => resume_unwind(panic),
        }
    }

    /// Resumes a panic of the caller's code. Ignores a conversion error, which concerns an earlier attempt.
    pub(crate) fn check_panic(&self) {
        if let Some(Failure::Panicked(panic)) = self.taken() {
            resume_unwind(panic);
        }
    }

    fn taken(&self) -> Option<Failure> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// Converts a tuple before it is taken, and clears the failure of an earlier attempt. This runs on the driver's thread, so it
/// catches panics of the caller's code.
fn read<Q: Query>(tuple: &Tuple, declined: &Declined) -> Option<Q::Found> {
    declined.taken();
    let read = catch_unwind(AssertUnwindSafe(|| Q::read(tuple.clone())));
    let read = read.map_err(|panic| declined.note(Failure::Panicked(panic)));
    read.ok()?
        .map_err(|error| declined.note(Failure::Unreadable(tuple.clone(), error)))
        .ok()
}

/// Returns a function that declines tuples which cannot be converted to the caller's type.
pub(crate) fn check_readable<Q: Query>(declined: Declined) -> TakeCallback {
    TakeCallback::Check(Box::new(move |tuple| read::<Q>(tuple, &declined).is_some()))
}

/// Returns a function that chooses the new tuple of a swap. It runs on the driver's thread as well.
pub(crate) fn swap_with<Q, P, F>(
    mut choose: F,
    options: WriteOptions,
    declined: Declined,
) -> TakeCallback
where
    Q: Query,
    P: Serialize,
    F: FnMut(Q::Found) -> P + Send + 'static,
{
    TakeCallback::Swap(Box::new(move |taken: &Tuple| {
        let found = read::<Q>(taken, &declined)?;
        let tuple = catch_unwind(AssertUnwindSafe(|| to_tuple(&choose(found))))
            .map_err(|panic| declined.note(Failure::Panicked(panic)))
            .ok()?;
        let tuple = tuple
            .map_err(|error| declined.note(Failure::NotATuple(error)))
            .ok()?;
        Some(options.apply(tuple))
    }))
}

#[cfg(test)]
mod tests {
    use bts_core::content::NewTuple;

    use super::*;
    use crate::template;
    use crate::template::Template;

    fn with<Q: Query, P: Serialize>(
        _: Q,
        with: impl FnMut(Q::Found) -> P + Send + 'static,
    ) -> (Option<NewTuple>, Declined) {
        let declined = Declined::default();
        let taken = Tuple(vec!["task".into(), 17u64.into()]);
        let TakeCallback::Swap(mut swap) =
            swap_with::<Q, P, _>(with, WriteOptions::default(), declined.clone())
        else {
            panic!("it is a swap");
        };
        (swap(&taken), declined)
    }

    #[test]
    fn swap_puts_what_the_function_returns() {
        let query = || template!["task", ?u64];
        let tuple = |(replacement, failure): (Option<NewTuple>, Declined)| {
            assert!(failure.check().is_ok());
            replacement.map(|replacement| replacement.tuple.0)
        };
        let done = tuple(with(query(), |(_, n)| ("done", n)));
        assert_eq!(done, Some(vec!["done".into(), 17u64.into()]));
        let same = tuple(with(Template::default(), |tuple: Tuple| tuple));
        assert_eq!(same, Some(vec!["task".into(), 17u64.into()]));
    }

    #[test]
    fn swap_that_cannot_put_declines_and_says_why() {
        let (replacement, failure) =
            with(template!["task", ?u64].of::<(String, bool)>(), |found| {
                found
            });
        assert!(replacement.is_none());
        assert!(
            matches!(failure.check(), Err(Error::Unreadable { tuple, .. }) if tuple.arity() == 2)
        );
        let (replacement, failure) = with(template!["task", ?u64], |_| (None::<u8>,));
        assert!(replacement.is_none());
        assert!(matches!(failure.check(), Err(Error::NotATuple(_))));
    }

    #[test]
    fn swap_function_panics_at_its_caller() {
        let boom = |_: (String, u64)| -> (u8,) { std::panic::panic_any("boom") };
        let (replacement, failure) = with(template!["task", ?u64], boom);
        assert!(replacement.is_none());
        let caught = catch_unwind(AssertUnwindSafe(|| failure.check()));
        let panic = caught.expect_err("the panic goes on");
        assert_eq!(panic.downcast_ref::<&str>(), Some(&"boom"));
    }
}
