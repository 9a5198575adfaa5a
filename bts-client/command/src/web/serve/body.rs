//! Reads and parses the body of a request, in about twice its memory.

use std::fmt;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes, HttpBody};
use axum::extract::{Request, State};
use axum::http::header;
use axum::middleware::Next;
use bts_link::os::budget::Reservation;
use futures_util::{StreamExt, TryStreamExt};
use serde::Deserializer;
use serde::de::{self, DeserializeOwned, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::Shared;
use super::json::{Answer, Kind, Problem};

/// How long the server discards a body that is too large. Many clients read no answer before they have
/// sent the whole body.
const DISCARD_TIME: Duration = Duration::from_secs(5);
/// The limit on all members except the payload. serde needs many times their memory.
const OPTIONS_BYTES_MAX: usize = 4 << 20;

/// Collects the body in one buffer.
pub(super) async fn collect(State(server): Shared, request: Request, next: Next) -> Answer {
    let (head, body) = request.into_parts();
    let size = body.size_hint().lower();
    let mut chunks = body.into_data_stream();
    let refusal = match admit(size, server.size_limit).await {
        Err(refusal) if head.headers.contains_key(header::EXPECT) => return Err(refusal),
        Err(refusal) => refusal,
        Ok(mut reservation) => match read(&mut chunks, &mut reservation, server.size_limit).await {
            Ok(all) => return Ok(next.run(Request::from_parts(head, Body::from(all))).await),
            Err(refusal) => refusal,
        },
    };
    let _ = tokio::time::timeout(DISCARD_TIME, chunks.any(async |chunk| chunk.is_err())).await;
    Err(refusal)
}

async fn admit(size: u64, limit: u64) -> Result<Reservation, Problem> {
    check_size(size, limit)?;
    let reserved = Reservation::wait_for(size, None).await;
    reserved.map_err(|error| Kind::TooLarge.because(error))
}

async fn read(
    chunks: &mut BodyDataStream,
    reservation: &mut Reservation,
    limit: u64,
) -> Result<Vec<u8>, Problem> {
    let mut all = Vec::new();
    let incomplete = |_| Kind::Invalid.because("the body is incomplete");
    while let Some(chunk) = chunks.try_next().await.map_err(incomplete)? {
        check_size((all.len() + chunk.len()) as u64, limit)?;
        let reserved = reservation.extend(&mut all, chunk.len());
        reserved.map_err(|error| Kind::TooLarge.because(error))?;
        all.extend_from_slice(&chunk);
    }
    reservation.note_copied();
    Ok(all)
}

fn check_size(size: u64, limit: u64) -> Result<(), Problem> {
    if size > limit {
        return Err(Kind::TooLarge.because("the body is too large: raise --size-limit"));
    }
    Ok(())
}

/// Parses a JSON object, whatever the content type is. An empty body means `{}`.
pub(super) fn parse<T: DeserializeOwned>(body: Bytes) -> Result<T, Problem> {
    parse_large(body, None)
}

/// Works like [`parse`], for a request whose member `payload` may be as large as the body.
pub(super) fn parse_large<T: DeserializeOwned>(
    body: Bytes,
    payload: impl Into<Option<&'static str>>,
) -> Result<T, Problem> {
    let invalid = |error: &dyn fmt::Display| {
        let error = error.to_string();
        Kind::Invalid.because(format!(
            "the body is invalid: {error:.500}; see /openapi.yaml"
        ))
    };
    let text = bts_link::text::decode(&body).map_err(|error| invalid(&error))?;
    let text = match text.trim_ascii_start().as_bytes() {
        [] => "{}",
        [b'{', ..] => text,
        _ => return Err(Kind::Invalid.because("the body must be a JSON object")),
    };
    let checked =
        serde_json::Deserializer::from_str(text).deserialize_map(SmallOptions(payload.into()));
    let parsed = checked.and_then(|()| serde_json::from_str(text));
    parsed.map_err(|error| invalid(&error))
}

/// Checks the limit on the members other than this payload.
struct SmallOptions(Option<&'static str>);

impl<'de> Visitor<'de> for SmallOptions {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        let mut bytes = 0;
        while let Some((name, value)) = members.next_entry::<&RawValue, &RawValue>()? {
            let name = name.get();
            let is_payload = self.0 == Some(name.trim_matches('"'));
            bytes += name.len() + if is_payload { 0 } else { value.get().len() };
            if bytes > OPTIONS_BYTES_MAX {
                let why =
                    format!("the member {name:.40} exceeds the limit of {OPTIONS_BYTES_MAX} bytes");
                return Err(de::Error::custom(why));
            }
        }
        Ok(())
    }
}
