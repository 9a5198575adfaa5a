//! Turns the reasons why an argument is not allowed into errors.

use super::record;
use crate::error::Error;

impl Error {
    /// Returns the function that turns a reason into an error about this part of a call.
    pub(super) fn invalid(what: &'static str) -> impl Fn(String) -> Self {
        move |reason| Self::Invalid { what, reason }
    }
}

pub(super) fn check_queue(name: &str) -> Result<(), Error> {
    record::check_queue(name).map_err(Error::invalid("name of a queue"))
}
