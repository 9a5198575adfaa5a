//! The operations of a correct client, each recorded in a history.

use std::sync::Arc;

use bts_client::{Error, Space};
use bts_core::template::{Pattern, Template};
use bts_core::tuple::{FieldType, Tuple};

use super::recorder::{ClientResult, HistoryRecorder};
use crate::check::history::Call;

/// The keys of the tuples that clients look for without waiting. In these tests, a *key* is the
/// first field of a tuple.
pub const KEYS: [&str; 3] = ["a", "b", "c"];
/// The first field of the tuples for which clients wait. A client writes one before it waits for
/// one.
pub(crate) const HANDED: &str = "handed";
/// The first field of a tuple that clients only swap, so that no operation may find it missing.
pub(crate) const TOKEN: &str = "token";

/// A space that records each successful operation. An error names the operation and the client.
#[derive(Debug)]
pub(crate) struct RecordedSpace {
    /// The name of the client in the history.
    pub(crate) who: String,
    pub(crate) space: Space,
    pub(crate) recorder: Arc<HistoryRecorder>,
}

impl RecordedSpace {
    pub(crate) async fn out(&self, tuple: Tuple) -> Result<(), String> {
        let (call, out) = (Call::Out(tuple.clone()), async {
            self.space.out(tuple).await
        });
        self.record(call, out, |_| ClientResult::Written)
            .await
            .map(drop)
    }

    /// Writes a new tuple with this key.
    pub(crate) async fn write(&self, key: &str) -> Result<(), String> {
        self.out(self.recorder.new_tuple(key)).await
    }

    pub(crate) async fn rdp(&self, key: &str) -> Result<(), String> {
        let rdp = async { self.space.rdp(of_key(key)).await };
        self.record(Call::Read(of_key(key)), rdp, found)
            .await
            .map(drop)
    }

    /// Returns whether the operation took a tuple.
    pub(crate) async fn inp(&self, key: &str) -> Result<bool, String> {
        let inp = async { self.space.inp(of_key(key)).await };
        self.record(Call::Take(of_key(key)), inp, found).await
    }

    /// Writes a tuple and waits for one, which another client may have written.
    pub(crate) async fn hand_over(&self) -> Result<(), String> {
        self.write(HANDED).await?;
        let take = async { self.space.take(of_key(HANDED)).await };
        self.record(Call::Take(of_key(HANDED)), take, ClientResult::Found)
            .await
            .map(drop)
    }

    /// Replaces a tuple with the key `from` by a new one with the key `to`, if there is one.
    pub(crate) async fn swap_key(&self, from: &str, to: &str) -> Result<(), String> {
        let replacement = self.recorder.new_tuple(to);
        self.swapp(of_key(from), move |_| replacement.clone())
            .await
            .map(drop)
    }

    /// Returns whether the operation replaced a tuple. `replace` must always return the same for
    /// the same tuple.
    pub(crate) async fn swapp(
        &self,
        template: Template,
        replace: impl Fn(&Tuple) -> Tuple + Clone + Send + Sync + 'static,
    ) -> Result<bool, String> {
        let (call, with) = (Call::Swap(template.clone()), replace.clone());
        let swapp = async {
            self.space
                .swapp(template, move |old: Tuple| with(&old))
                .await
        };
        let result = |taken: Option<Tuple>| match taken {
            Some(taken) => ClientResult::Swapped(taken.clone(), replace(&taken)),
            None => ClientResult::None,
        };
        self.record(call, swapp, result).await
    }

    /// Runs and records an operation, which must not begin before it is polled. Returns false if
    /// nothing matched.
    async fn record<T>(
        &self,
        call: Call,
        operation: impl Future<Output = Result<T, Error>>,
        to_result: impl FnOnce(T) -> ClientResult,
    ) -> Result<bool, String> {
        let began = self.recorder.moment();
        let failed = |error| format!("{call} of {} failed: {error}", self.who);
        let result = to_result(operation.await.map_err(failed)?);
        let has_matched = result != ClientResult::None;
        self.recorder.note(&self.who, call, began, result);
        Ok(has_matched)
    }
}

/// Returns a template for all tuples with this key.
pub fn of_key(key: &str) -> Template {
    Template::new(vec![
        Pattern::Exact(key.into()),
        Pattern::Typed(FieldType::Uint),
    ])
}

fn found(tuple: Option<Tuple>) -> ClientResult {
    tuple.map_or(ClientResult::None, ClientResult::Found)
}
