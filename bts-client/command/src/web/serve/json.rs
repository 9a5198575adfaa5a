//! The JSON bodies of requests, responses and errors.

use std::fmt::Display;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bts_client::tasks::FailureReason;
use bts_client::text::{ParseError, parse_tuple};
use bts_client::{Effect, Error, ErrorKind, Field};
use futures_util::{Stream, StreamExt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::value;

pub(super) const JSON: &str = "application/json";

pub(super) type Answer = Result<Response, Problem>;

pub(super) fn answer(body: Value) -> Answer {
    Ok(([(header::CONTENT_TYPE, JSON)], format!("{body}\n")).into_response())
}

/// Streams the values as newline-delimited JSON.
pub(super) fn answer_lines(lines: impl Stream<Item = Value> + Send + 'static) -> Answer {
    let body = Body::from_stream(lines.map(|line| Ok::<_, !>(format!("{line}\n"))));
    Ok(([(header::CONTENT_TYPE, "application/x-ndjson")], body).into_response())
}

/// Parses a JSON object, whatever the content type is. An empty body means `{}`.
pub(super) fn parse<T: DeserializeOwned>(body: &Bytes) -> Result<T, Problem> {
    // Parsing into a `Value` first would drop duplicate members, and turn large integers into
    // floats.
    let parsed = match body.trim_ascii_start() {
        [] => serde_json::from_str("{}"),
        [b'{', ..] => serde_json::from_slice(body),
        _ => return Err(Kind::Invalid.because("the body must be a JSON object")),
    };
    parsed.map_err(|error| Kind::Invalid.because(format!("the body is invalid: {error}")))
}

pub(super) fn field_of(value: &RawValue) -> Result<Field, Problem> {
    Ok(parse_tuple(&format!("[{value}]"))?.0.swap_remove(0))
}

/// The body of a request that has no parameters.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Empty {}

/// The text of a JSON list, for the parsers of tuples and templates.
#[derive(Deserialize)]
#[serde(try_from = "Box<RawValue>")]
pub(super) struct List(pub(super) Box<str>);

impl TryFrom<Box<RawValue>> for List {
    type Error = &'static str;

    fn try_from(value: Box<RawValue>) -> Result<Self, Self::Error> {
        if value.get().starts_with('[') {
            Ok(Self(value.into()))
        } else {
            Err("expected a list of fields")
        }
    }
}

#[derive(Clone, Copy, Deserialize)]
#[serde(try_from = "f64")]
pub(super) struct Seconds(pub(super) Duration);

impl TryFrom<f64> for Seconds {
    type Error = String;

    fn try_from(seconds: f64) -> Result<Self, Self::Error> {
        value::time(seconds, value::SECONDS_MIN).map(Self)
    }
}

#[derive(Clone, Copy, Deserialize)]
#[serde(try_from = "f64")]
pub(super) struct SecondsOrZero(pub(super) Duration);

impl TryFrom<f64> for SecondsOrZero {
    type Error = String;

    fn try_from(seconds: f64) -> Result<Self, Self::Error> {
        value::time(seconds, 0.0).map(Self)
    }
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Invalid,
    Unauthorized,
    Refused,
    NoSuchPath,
    NoSuchTask,
    WrongMethod,
    Conflict,
    ClaimLost,
    TooLarge,
    Unreadable,
    TaskFailed,
    DeadLetter,
    Failed,
    NoQuorum,
    Stopping,
    Timeout,
    Unfinished,
}

/// The error of a request.
#[derive(Serialize)]
pub(super) struct Problem {
    kind: Kind,
    message: String,
    may_take_effect: bool,
    /// Why a task has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<FailureReason>,
}

impl Kind {
    pub(super) fn because(self, message: impl Display) -> Problem {
        Problem {
            kind: self,
            message: message.to_string(),
            may_take_effect: false,
            reason: None,
        }
    }
}

impl Problem {
    /// Notes that an operation that has timed out may have had an effect.
    pub(super) fn with_possible_effect(self) -> Self {
        Self {
            may_take_effect: self.may_take_effect || matches!(self.kind, Kind::Timeout),
            ..self
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = match self.kind {
            Kind::Invalid => StatusCode::BAD_REQUEST,
            Kind::Unauthorized => StatusCode::UNAUTHORIZED,
            Kind::Refused => StatusCode::FORBIDDEN,
            Kind::NoSuchPath | Kind::NoSuchTask => StatusCode::NOT_FOUND,
            Kind::WrongMethod => StatusCode::METHOD_NOT_ALLOWED,
            Kind::Conflict => StatusCode::CONFLICT,
            Kind::ClaimLost => StatusCode::GONE,
            Kind::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Kind::Unreadable => StatusCode::UNPROCESSABLE_ENTITY,
            Kind::TaskFailed | Kind::DeadLetter => StatusCode::FAILED_DEPENDENCY,
            Kind::Failed => StatusCode::INTERNAL_SERVER_ERROR,
            Kind::NoQuorum | Kind::Stopping => StatusCode::SERVICE_UNAVAILABLE,
            Kind::Timeout | Kind::Unfinished => StatusCode::GATEWAY_TIMEOUT,
        };
        (status, answer(json!(self))).into_response()
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let kind = match error.kind() {
            ErrorKind::Invalid => Kind::Invalid,
            ErrorKind::Refused => Kind::Refused,
            ErrorKind::NoQuorum => Kind::NoQuorum,
            ErrorKind::Timeout => Kind::Timeout,
            ErrorKind::Unreadable => Kind::Unreadable,
            ErrorKind::TaskFailed => Kind::TaskFailed,
            ErrorKind::TaskGone => Kind::NoSuchTask,
            ErrorKind::Unfinished => Kind::Unfinished,
            ErrorKind::DeadLetter => Kind::DeadLetter,
            ErrorKind::ClaimLost | ErrorKind::LeaseLost => Kind::ClaimLost,
            _ => Kind::Failed,
        };
        let reason = match &error {
            Error::TaskFailed { failed, .. } => Some(failed.reason),
            _ => None,
        };
        Self {
            may_take_effect: error.effect() == Effect::Possible,
            reason,
            ..kind.because(error)
        }
    }
}

impl From<ParseError> for Problem {
    fn from(error: ParseError) -> Self {
        Kind::Invalid.because(error)
    }
}
