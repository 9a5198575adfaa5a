//! Converts tuples to the caller's types, and passes failures of the caller's code from the driver's thread to the caller.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bts_core::ids::PublicKey;
use bts_core::message::FoundEntry;

use crate::error::Error;
use crate::template::Query;
use crate::tuple::Tuple;

/// Converts a tuple to the caller's type.
pub(super) fn read<Q: Query>(found: FoundEntry) -> Result<Q::Found, Error> {
    read_tuple::<Q>(&found.tuple, found.author)
}

pub(super) fn read_tuple<Q: Query>(tuple: &Tuple, author: PublicKey) -> Result<Q::Found, Error> {
    Q::read(tuple.clone(), author).map_err(|source| Error::WrongType {
        tuple: tuple.clone(),
        source,
    })
}

/// Why the caller's code cannot use a tuple. The operation then declines the tuple, so that nothing is taken.
enum Failure {
    Failed(Error),
    Panicked(Box<dyn Any + Send>),
}

/// A failure, passed from the driver's thread to the caller.
#[derive(Clone, Default)]
pub(super) struct Declined(Arc<Mutex<Option<Failure>>>);

impl Declined {
    /// Runs the caller's code, and remembers how it failed. This runs on the driver's thread, so it catches panics.
    pub(super) fn guard<T>(&self, code: impl FnOnce() -> Result<Option<T>, Error>) -> Option<T> {
        let (value, failure) = match catch_unwind(AssertUnwindSafe(code)) {
            Ok(Ok(value)) => (value, None),
            Ok(Err(error)) => (None, Some(Failure::Failed(error))),
            Err(panic) => (None, Some(Failure::Panicked(panic))),
        };
        *self.failure() = failure;
        value
    }

    /// Resumes a panic of the caller's code.
    pub(super) fn check_panic(&self) {
        let panicked = self
            .failure()
            .take_if(|it| matches!(it, Failure::Panicked(_)));
        if let Some(Failure::Panicked(panic)) = panicked {
            resume_unwind(panic);
        }
    }

    /// Returns the error of the last attempt, or resumes its panic.
    pub(super) fn check(&self) -> Result<(), Error> {
        self.check_panic();
        match self.failure().take() {
            Some(Failure::Failed(error)) => Err(error),
            Some(Failure::Panicked(_)) | None => Ok(()),
        }
    }

    fn failure(&self) -> MutexGuard<'_, Option<Failure>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn declined_keeps_only_the_failure_of_the_last_attempt() {
        let declined = Declined::default();
        assert_eq!(declined.guard::<u8>(|| Err(Error::Closed)), None);
        assert_eq!(declined.guard(|| Ok(Some(1))), Some(1));
        assert!(declined.check().is_ok());
        declined.guard::<u8>(|| Err(Error::Closed));
        assert!(matches!(declined.check(), Err(Error::Closed)));
    }

    #[test]
    fn declined_panics_at_the_caller() {
        let declined = Declined::default();
        assert_eq!(declined.guard::<u8>(|| std::panic::panic_any("boom")), None);
        let caught = catch_unwind(AssertUnwindSafe(|| declined.check()));
        let panic = caught.expect_err("the panic goes on");
        assert_eq!(panic.downcast_ref::<&str>(), Some(&"boom"));
    }
}
