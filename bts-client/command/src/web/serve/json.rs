//! Encodes responses and errors.

use std::fmt::Display;

use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bts_client::tasks::FailureReason;
use bts_client::{Effect, Error, ErrorKind};
use futures_util::{Stream, StreamExt};
use schemars::JsonSchema;
use serde::Serialize;

pub(super) const JSON: &str = "application/json";
pub(super) const NDJSON: &str = "application/x-ndjson";

pub(super) type Answer = Result<Response, Problem>;

pub(super) fn answer(body: impl Serialize) -> Answer {
    Ok(([(header::CONTENT_TYPE, JSON)], line_of(body)).into_response())
}

/// Streams the values as newline-delimited JSON.
pub(super) fn answer_lines(lines: impl Stream<Item = impl Serialize> + Send + 'static) -> Answer {
    let body = Body::from_stream(lines.map(|line| Ok::<_, !>(line_of(line))));
    Ok(([(header::CONTENT_TYPE, NDJSON)], body).into_response())
}

fn line_of(value: impl Serialize) -> String {
    serde_json::to_string(&value).expect("the keys of all answers are strings") + "\n"
}

#[derive(Clone, Copy, Serialize, JsonSchema)]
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

/// The kinds and their statuses are invalid 400, unauthorized 401, refused 403, no_such_path 404,
/// no_such_task 404, wrong_method 405, conflict 409, claim_lost 410, too_large 413, unreadable 422,
/// task_failed 424, dead_letter 424, failed 500, no_quorum 503, stopping 503, timeout 504,
/// unfinished 504.
#[derive(Serialize, JsonSchema)]
pub(super) struct Problem {
    kind: Kind,
    message: String,
    /// Whether the operation may have taken effect or may still do so.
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
        (status, answer(self)).into_response()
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
