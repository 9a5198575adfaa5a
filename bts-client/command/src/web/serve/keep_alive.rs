//! Keeps the `fetch` of Node.js from giving up on a request that waits. It fails after 300 seconds
//! without the headers, or without a byte of the body, and ignores interim responses.

use std::time::Duration;

use axum::Error;
use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::http::header;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures_util::{Stream, StreamExt, stream};
use tokio::time::timeout;

use super::json::{JSON, NDJSON};

const SILENCE_MAX: Duration = Duration::from_secs(270);
/// Only `fetch` sends this header. Other clients get the true status however late it is.
const OF_FETCH: &str = "sec-fetch-mode";

pub(super) async fn for_fetch(request: Request, next: Next) -> Response {
    if request.headers().contains_key(OF_FETCH) {
        return keep_alive(next.run(request)).await;
    }
    next.run(request).await
}

/// Sends the status 200 in advance if the response is late. If the request then fails, the body breaks
/// off, so that no caller takes the error for a result.
async fn keep_alive(responding: impl Future<Output = Response> + Send + 'static) -> Response {
    let mut responding = Box::pin(responding);
    if let Ok(response) = timeout(SILENCE_MAX, &mut responding).await {
        return match response.headers().get(header::CONTENT_TYPE) {
            Some(kind) if kind == NDJSON => {
                response.map(|body| with_spaces(body.into_data_stream()))
            }
            _ => response,
        };
    }
    let late = stream::once(responding).flat_map(|response| {
        let failure = (!response.status().is_success()).then(|| Err(Error::new("it failed")));
        let body = response.into_body().into_data_stream();
        body.chain(stream::iter(failure))
    });
    ([(header::CONTENT_TYPE, JSON)], with_spaces(late)).into_response()
}

/// Fills long pauses with a space, which JSON ignores.
fn with_spaces(chunks: impl Stream<Item = Result<Bytes, Error>> + Send + 'static) -> Body {
    Body::from_stream(stream::unfold(chunks.boxed(), |mut chunks| async {
        let next = timeout(SILENCE_MAX, chunks.next()).await;
        Some((next.unwrap_or(Some(Ok(Bytes::from(" "))))?, chunks))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::web::serve::json::{Answer, Kind, answer};

    #[tokio::test(start_paused = true)]
    async fn late_success_arrives_and_late_failure_breaks_off() {
        let body_after = async |seconds, answer: Answer| {
            let response = keep_alive(async move {
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                answer.into_response()
            });
            let response = timeout(Duration::from_secs(299), response).await;
            let body = response.expect("the headers are in time").into_body();
            axum::body::to_bytes(body, 1000).await.ok()
        };
        assert_eq!(body_after(900, answer(7)).await, Some("  7\n".into()));
        assert_eq!(body_after(900, Err(Kind::Timeout.because(""))).await, None);
        assert!(
            body_after(9, Err(Kind::Timeout.because("")))
                .await
                .is_some()
        );
    }
}
