//! `bts swap` and `bts swapp`.

use std::sync::{Arc, Mutex, PoisonError};

use bts_client::{Authored, Client, Effect, Mode, Query, Space, Tuple};

use super::Printer;
use super::args::Swap;
use crate::exit::{Exit, Failure};

/// Saves the tuple that a swap may have replaced, if it is dropped before the tuple is printed. The
/// tuple cannot be put back, because other clients may have seen the replacement.
struct Unprinted<'a> {
    client: &'a Client,
    space: &'a str,
    old: Arc<Mutex<Option<Tuple>>>,
}

pub(super) async fn run<M: Mode>(
    printer: &Printer<'_>,
    space: &Space<M>,
    options: &Swap,
    wait: bool,
) -> Result<Exit, Failure> {
    let checked = options.replacement.check(options.template.arity());
    checked.map_err(|error| Failure::new(Exit::Usage, error))?;
    let space = options.writing.apply(printer.client, space)?;
    let unprinted = Unprinted {
        client: printer.client,
        space: space.name(),
        old: Arc::default(),
    };
    let (replacement, seen) = (options.replacement.clone(), Arc::clone(&unprinted.old));
    let replace = move |old: Authored<Tuple>| {
        let new = replacement.fill(&old.value);
        *seen.lock().unwrap_or_else(PoisonError::into_inner) = Some(old.value);
        new.expect("the fields were checked")
    };
    let query = (&options.template).with_author();
    let swapped = if wait {
        space.swap(query, replace).await.map(Some)
    } else {
        space.swapp(query, replace).await
    };
    let old = swapped.inspect_err(|error| {
        if error.effect() == Effect::None {
            unprinted.take();
        }
    })?;
    let exit = printer.lines(options.authors, old.as_slice());
    let exit = exit.map_err(|mut failure| {
        failure.message += "\nthe swap stays in effect";
        failure
    })?;
    unprinted.take();
    Ok(exit)
}

impl Unprinted<'_> {
    fn take(&self) -> Option<Tuple> {
        (self.old.lock().unwrap_or_else(PoisonError::into_inner)).take()
    }
}

impl Drop for Unprinted<'_> {
    fn drop(&mut self) {
        if let Some(old) = self.take() {
            self.client.strand(self.space, &old);
        }
    }
}
