//! What the handler of a worker may return.

use std::fmt::Display;

use serde::Serialize;

use crate::tuple::{Tuple, to_tuple};
use crate::work::Outcome;

/// The output of a [worker's](crate::Worker) handler: the tuples that replace the handled one.
///
/// A handler returns a `Vec`, an array or an `Option` of tuples, or `()` for none. A handler that
/// can fail wraps these in a `Result` or an [`Outcome`]. To return different shapes, convert each
/// tuple with [`to_tuple`].
#[diagnostic::on_unimplemented(
    message = "a handler cannot return `{Self}`",
    note = "return a Vec or an array of tuples, such as `[(\"done\", 1)]`, or a Result of them"
)]
pub trait NewTuples {
    /// Converts the output.
    fn into_tuples(self) -> Outcome<Vec<Tuple>>;
}

impl NewTuples for () {
    fn into_tuples(self) -> Outcome<Vec<Tuple>> {
        Outcome::Done(Vec::new())
    }
}

impl<P: Serialize> NewTuples for Vec<P> {
    fn into_tuples(self) -> Outcome<Vec<Tuple>> {
        convert(&self)
    }
}

impl<P: Serialize, const N: usize> NewTuples for [P; N] {
    fn into_tuples(self) -> Outcome<Vec<Tuple>> {
        convert(&self)
    }
}

impl<P: Serialize> NewTuples for Option<P> {
    fn into_tuples(self) -> Outcome<Vec<Tuple>> {
        convert(self.as_slice())
    }
}

impl<O: NewTuples, E: Display> NewTuples for Result<O, E> {
    fn into_tuples(self) -> Outcome<Vec<Tuple>> {
        self.map_or_else(
            |error| Outcome::Failed(format!("{error:#}")),
            O::into_tuples,
        )
    }
}

impl<O: NewTuples> NewTuples for Outcome<O> {
    fn into_tuples(self) -> Outcome<Vec<Tuple>> {
        self.and_then(O::into_tuples)
    }
}

fn convert(tuples: &[impl Serialize]) -> Outcome<Vec<Tuple>> {
    match tuples.iter().map(to_tuple).collect() {
        Ok(tuples) => Outcome::Done(tuples),
        Err(error) => Outcome::GiveUp(format!("the handler returned no tuple: {error}")),
    }
}
