//! The endpoints that claim and commit tuples. `claims.rs` holds, renews and releases the claims.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::routing::post;
use bts_client::Query;

use super::answers::ClaimedTuple;
use super::body::{parse, parse_large};
use super::claims::Claimed;
use super::data::{found, unless_sealed};
use super::json::{Answer, Kind, Problem, answer};
use super::requests::{ClaimTuple, Commit, Decline, Empty};
use super::{Server, Shared};

pub(super) fn routes() -> Router<Arc<Server>> {
    Router::new()
        .route("/spaces/{space}/claim", post(claim))
        .route("/claims/{claim}/commit", post(commit))
        .route("/claims/{claim}/put-back", post(put_back))
        .route("/claims/{claim}/give-up", post(give_up))
}

async fn claim(State(server): Shared, Path(space): Path<String>, body: Bytes) -> Answer {
    let work: ClaimTuple = parse(body)?;
    // The timeout of the request must not become that of the commit.
    let space = server.writing(&space, None, work.ttl, &work.lists)?;
    let after = work.timeout.map_or(Duration::MAX, |timeout| timeout.0);
    let query = work.template.0.with_author();
    let claiming = async {
        let claimed = tokio::time::timeout(after, unless_sealed(&space, space.claim(query))).await;
        let nothing = |_| Kind::Timeout.because(format!("nothing was claimed within {after:?}"));
        Ok::<_, Problem>(claimed.map_err(nothing)??)
    };
    let claim = server.claims.unless_stopping(claiming).await?;
    // Nothing may be awaited from here on.
    answer(ClaimedTuple {
        found: found(&server, Some(claim.tuple().clone())),
        deliveries: claim.deliveries(),
        claim: (server.claims).hold(Claimed::Tuple(Arc::new(claim)), work.lease),
    })
}

async fn commit(State(server): Shared, Path(name): Path<String>, body: Bytes) -> Answer {
    let Commit { tuples } = parse_large(body, "tuples")?;
    let tuples: Vec<_> = tuples.into_iter().map(|tuple| tuple.0).collect();
    let claim = server.claims.of_tuple(&name)?;
    server.claims.ending(&name, claim.commit(tuples)).await
}

async fn put_back(State(server): Shared, Path(name): Path<String>, body: Bytes) -> Answer {
    let Empty {} = parse(body)?;
    let claim = server.claims.of_tuple(&name)?;
    server.claims.ending(&name, claim.put_back()).await
}

async fn give_up(State(server): Shared, Path(name): Path<String>, body: Bytes) -> Answer {
    let Decline { reason } = parse_large(body, "reason")?;
    let claim = server.claims.of_tuple(&name)?;
    server.claims.ending(&name, claim.give_up(&reason)).await
}
