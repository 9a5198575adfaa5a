//! The bodies of requests, answers and errors.

use std::fmt::Display;
use std::time::Duration;

use axum::body::Bytes;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bts_client::tasks::TaskError;
use bts_client::text::ParseError;
use bts_client::text::json::tuple_of;
use bts_client::{Effect, Error, Field};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

pub(super) const JSON: &str = "application/json";

pub(super) type Answer = Result<Response, Problem>;

pub(super) fn answer(body: Value) -> Answer {
    Ok(([(header::CONTENT_TYPE, JSON)], format!("{body}\n")).into_response())
}

/// Parses a JSON object, whatever the content type is. An empty body means `{}`.
pub(super) fn parse<T: DeserializeOwned>(body: &Bytes) -> Result<T, Problem> {
    let object = match body.is_empty() {
        true => Ok(Map::new()),
        false => serde_json::from_slice(body),
    };
    let parsed = object.and_then(|it| serde_json::from_value(Value::Object(it)));
    parsed.map_err(|error| Kind::Invalid.because(format!("the body is invalid: {error}")))
}

pub(super) fn field_of(value: Value) -> Result<Field, Problem> {
    Ok(tuple_of(vec![value])?.0.swap_remove(0))
}

#[derive(Clone, Copy, Deserialize)]
#[serde(try_from = "f64")]
pub(super) struct Seconds(pub(super) Duration);

impl TryFrom<f64> for Seconds {
    type Error = &'static str;

    fn try_from(seconds: f64) -> Result<Self, Self::Error> {
        match (0.1..=1e9).contains(&seconds) {
            true => Ok(Self(Duration::from_secs_f64(seconds))),
            false => Err("expected seconds from 0.1 to 1e9"),
        }
    }
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Invalid,
    Unauthorized,
    Refused,
    NoSuchPath,
    WrongMethod,
    Conflict,
    QueueClosed,
    ClaimLost,
    TooLarge,
    Unreadable,
    Failed,
    NoQuorum,
    Timeout,
}

/// The error of a request.
#[derive(Serialize)]
pub(super) struct Problem {
    kind: Kind,
    message: String,
    may_take_effect: bool,
}

impl Kind {
    pub(super) fn because(self, message: impl Display) -> Problem {
        Problem {
            kind: self,
            message: message.to_string(),
            may_take_effect: false,
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = match self.kind {
            Kind::Invalid => StatusCode::BAD_REQUEST,
            Kind::Unauthorized => StatusCode::UNAUTHORIZED,
            Kind::Refused => StatusCode::FORBIDDEN,
            Kind::NoSuchPath => StatusCode::NOT_FOUND,
            Kind::WrongMethod => StatusCode::METHOD_NOT_ALLOWED,
            Kind::Conflict | Kind::QueueClosed => StatusCode::CONFLICT,
            Kind::ClaimLost => StatusCode::GONE,
            Kind::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Kind::Unreadable => StatusCode::UNPROCESSABLE_ENTITY,
            Kind::Failed => StatusCode::INTERNAL_SERVER_ERROR,
            Kind::NoQuorum => StatusCode::SERVICE_UNAVAILABLE,
            Kind::Timeout => StatusCode::GATEWAY_TIMEOUT,
        };
        (status, answer(json!(self))).into_response()
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let kind = match error {
            Error::NoQuorum { .. } => Kind::NoQuorum,
            Error::Timeout { .. }
            | Error::Contended { .. }
            | Error::WaitedTooLong { .. }
            | Error::UploadStalled => Kind::Timeout,
            Error::Refused { .. }
            | Error::Permanent { .. }
            | Error::WriteProtected { .. }
            | Error::Excluded => Kind::Refused,
            Error::Malformed(_) | Error::NotATuple(_) | Error::BadValue { .. } => Kind::Invalid,
            Error::WrongType { .. } | Error::Unreadable { .. } => Kind::Unreadable,
            _ => Kind::Failed,
        };
        Self {
            may_take_effect: error.effect() == Effect::Possible,
            ..kind.because(error)
        }
    }
}

impl From<ParseError> for Problem {
    fn from(error: ParseError) -> Self {
        Kind::Invalid.because(error)
    }
}

impl From<TaskError> for Problem {
    fn from(error: TaskError) -> Self {
        let kind = match error {
            TaskError::Space(error) => return error.into(),
            TaskError::Closed { .. } => Kind::QueueClosed,
            TaskError::ClaimLost { .. } => Kind::ClaimLost,
            TaskError::InvalidId { .. } | TaskError::Unstorable { .. } => Kind::Invalid,
            TaskError::WrongType { .. } => Kind::Unreadable,
            _ => Kind::Failed,
        };
        kind.because(error)
    }
}
