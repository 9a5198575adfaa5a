//! A claimed tuple.

use std::sync::Arc;
use std::time::Duration;

use bts_client::{Authored, Error, Mode, Tuple};
use futures_util::future::BoxFuture;
use pyo3::prelude::*;

use crate::call::{Call, Runtime};
use crate::convert::{Seconds, Value, tuple};

#[pyclass(frozen, module = "bts._native")]
pub(crate) struct Claim {
    runtime: Runtime,
    #[pyo3(get)]
    deliveries: u32,
    claim: Arc<dyn AnyClaim>,
}

/// A claim in a plain or a sealed space.
trait AnyClaim: Send + Sync {
    fn commit(&self, tuples: Vec<Tuple>) -> BoxFuture<'_, Result<(), Error>>;
    /// Without a delay, the release counts no delivery.
    fn release(&self, delay: Option<Duration>) -> BoxFuture<'_, Result<(), Error>>;
    fn give_up(&self, reason: String) -> BoxFuture<'_, Result<(), Error>>;
    fn lost(&self) -> BoxFuture<'static, ()>;
}

impl<M: Mode> AnyClaim for bts_client::Claim<Authored<Tuple>, M> {
    fn commit(&self, tuples: Vec<Tuple>) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.commit(tuples))
    }

    fn release(&self, delay: Option<Duration>) -> BoxFuture<'_, Result<(), Error>> {
        match delay {
            Some(delay) => Box::pin(self.release_after(delay)),
            None => Box::pin(self.put_back()),
        }
    }

    fn give_up(&self, reason: String) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { self.give_up(&reason).await })
    }

    fn lost(&self) -> BoxFuture<'static, ()> {
        Box::pin(self.lost())
    }
}

impl Claim {
    pub(crate) fn new<M: Mode>(
        runtime: Runtime,
        claim: bts_client::Claim<Authored<Tuple>, M>,
    ) -> Self {
        Self {
            runtime,
            deliveries: claim.deliveries(),
            claim: Arc::new(claim),
        }
    }
}

#[pymethods]
impl Claim {
    fn commit(&self, tuples: Vec<Vec<Value>>) -> Call {
        let claim = Arc::clone(&self.claim);
        let tuples = tuples.into_iter().map(tuple).collect();
        self.runtime
            .call(async move { Ok(claim.commit(tuples).await?) })
    }

    /// The call succeeds if the claim is already lost, because the tuple is then visible again too.
    fn release(&self, delay: Option<Seconds>) -> Call {
        let claim = Arc::clone(&self.claim);
        self.runtime.call(async move {
            match claim.release(delay.map(|delay| delay.0)).await {
                Ok(()) | Err(Error::LeaseLost) => Ok(()),
                Err(error) => Err(error.into()),
            }
        })
    }

    fn give_up(&self, reason: String) -> Call {
        let claim = Arc::clone(&self.claim);
        self.runtime
            .call(async move { Ok(claim.give_up(reason).await?) })
    }

    fn lost(&self) -> Call {
        let lost = self.claim.lost();
        self.runtime.call(async move {
            lost.await;
            Ok(())
        })
    }
}
