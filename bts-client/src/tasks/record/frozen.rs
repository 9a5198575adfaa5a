//! Tests that the parts of a task record still have their [stored forms](crate::golden).

use bts_core::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::task::{History, Notice};
use super::tuple::json;
use super::*;
use crate::golden;
use crate::tuple::Field;

/// Checks that a text round-trips exactly, because signatures cover the text of the terms.
fn assert_kept<T: Serialize + DeserializeOwned>(name: &str) {
    let text = golden::text(name);
    let read: T = serde_json::from_str(text).expect("a stored form");
    assert_eq!(json(&read), text);
}

#[test]
fn frozen_statuses_are_kept() {
    assert_kept::<Vec<Status>>("task.statuses");
    assert_kept::<Vec<FailureReason>>("task.reasons");
}

#[test]
fn frozen_terms_are_kept() {
    assert_kept::<Vec<Terms>>("task.terms");
}

/// Fails to compile when a field is added to [`Terms`], whose documentation says what to do then.
#[test]
fn frozen_terms_have_no_further_field() {
    let recipe = Recipe {
        input: String::new(),
        command: None,
        program: None,
    };
    let limits = Limits {
        attempts: None,
        backoff_ms: None,
        time_limit_ms: None,
        keep_ms: None,
    };
    let terms = Terms {
        priority: Priority::Normal,
        not_before: None,
        access: None,
        limits,
        needs: None,
        parent: None,
        group: None,
        recipe: Some(recipe),
        form: Form::Value,
        first_input: Some(InputId(1, 2)),
        is_line: false,
    };
    assert_eq!(
        json(&terms),
        r#"{"recipe":{"input":""},"first_input":[1,2]}"#
    );
}

#[test]
fn frozen_history_is_kept() {
    assert_kept::<History>("task.history");
    assert_kept::<Notice>("task.notice");
}

#[test]
fn frozen_batch_is_kept() {
    use FailureKind::{Error, Final, RetryAfter, TimeLimit};
    let results = ["a".into(), Field::Bytes(vec![7])].map(Ok);
    let failures =
        [Error, TimeLimit, RetryAfter(9), Final].map(|kind| Err(Failure::new(kind, "e")));
    let packed = batch::pack(results.into_iter().chain(failures));
    assert_eq!(packed, Field::Bytes(golden::bytes("task.batch")));
}

#[test]
fn frozen_kinds_of_values_keep_their_numbers() {
    let kinds = [Kind::Text, Kind::Bytes, Kind::Int, Kind::Float, Kind::Bool];
    assert_eq!(codec::encode(&kinds), [0, 1, 2, 3, 4]);
}
