//! The endpoints for spaces, tuples, keys and locks.

use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::routing::{get, post};
use bts_client::text::json::{field_value, tuple_values};
use bts_client::text::{parse_replacement, parse_template, parse_tuple};
use bts_client::{Authored, Error, Event, Field, Query, Space, Tuple, WatchOptions, as_one_call};
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::json::{
    Answer, Empty, Kind, List, Problem, Seconds, answer, answer_lines, field_of, parse,
};
use super::{Server, Shared};
use crate::authors;
use crate::keys::{self, lists};

#[derive(Clone, Copy)]
enum Search {
    Rd,
    Rdp,
    In,
    Inp,
    All,
    Count,
    None,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Out {
    tuple: List,
    ttl: Option<Seconds>,
    timeout: Option<Seconds>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Find {
    template: List,
    timeout: Option<Seconds>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Swap {
    template: List,
    tuple: List,
    ttl: Option<Seconds>,
    timeout: Option<Seconds>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Watch {
    template: List,
    #[serde(default)]
    existing: bool,
    #[serde(default)]
    taken: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Set {
    value: Box<RawValue>,
    if_version: Option<u64>,
    ttl: Option<Seconds>,
    timeout: Option<Seconds>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct KeyPrefix {
    #[serde(default)]
    prefix: String,
}

pub(super) fn routes() -> Router<Arc<Server>> {
    let search = |how| post(move |server, space, body| find(server, space, body, how));
    let replace = |wait| post(move |server, space, body| swap(server, space, body, wait));
    Router::new()
        .route("/spaces", get(list_spaces))
        .route("/spaces/{space}/list-keys", post(list_keys))
        .route("/spaces/{space}/watch-keys", post(watch_keys))
        .route("/spaces/{space}/locks", get(list_locks))
        .route("/spaces/{space}/out", post(out))
        .route("/spaces/{space}/rd", search(Search::Rd))
        .route("/spaces/{space}/rdp", search(Search::Rdp))
        .route("/spaces/{space}/in", search(Search::In))
        .route("/spaces/{space}/inp", search(Search::Inp))
        .route("/spaces/{space}/rd-all", search(Search::All))
        .route("/spaces/{space}/count", search(Search::Count))
        .route("/spaces/{space}/wait-none", search(Search::None))
        .route("/spaces/{space}/swap", replace(true))
        .route("/spaces/{space}/swapp", replace(false))
        .route("/spaces/{space}/watch", post(watch))
        .route(
            "/spaces/{space}/keys/{key}",
            get(get_key).put(set_key).delete(delete_key),
        )
}

async fn list_spaces(State(server): Shared, body: Bytes) -> Answer {
    let Empty {} = parse(&body)?;
    let spaces = server.client.spaces().await?;
    let spaces = spaces
        .iter()
        .map(|space| lists::space_json(&server.client, space));
    answer(json!({ "spaces": spaces.collect::<Value>() }))
}

async fn list_keys(State(server): Shared, Path(space): Path<String>, body: Bytes) -> Answer {
    let KeyPrefix { prefix } = parse(&body)?;
    let keys = server.space(&space, None, None)?.keys(&prefix).await?;
    let keys = keys.iter().map(|key| lists::key_json(&server.client, key));
    answer(json!({ "keys": keys.collect::<Value>() }))
}

async fn watch_keys(State(server): Shared, Path(space): Path<String>, body: Bytes) -> Answer {
    let KeyPrefix { prefix } = parse(&body)?;
    let space = server.space(&space, None, None)?;
    let events = space.watch_keys::<Field>(&prefix).await?;
    answer_lines(events.map(move |event| match event {
        Ok(event) => keys::event_json(&server.client, &event),
        Err(error) => {
            let mut line = json!(Problem::from(error));
            line["event"] = "error".into();
            line
        }
    }))
}

async fn list_locks(State(server): Shared, Path(space): Path<String>, body: Bytes) -> Answer {
    let Empty {} = parse(&body)?;
    let locks = server.space(&space, None, None)?.locks().await?;
    let locks = locks
        .iter()
        .map(|lock| lists::lock_json(&server.client, lock));
    answer(json!({ "locks": locks.collect::<Value>() }))
}

async fn out(State(server): Shared, Path(space): Path<String>, body: Bytes) -> Answer {
    let Out {
        tuple,
        ttl,
        timeout,
    } = parse(&body)?;
    let (space, tuple) = (server.space(&space, timeout, ttl)?, parse_tuple(&tuple.0)?);
    unless_sealed(&space, space.out(tuple)).await?;
    answer(json!({}))
}

async fn find(
    State(server): Shared,
    Path(space): Path<String>,
    body: Bytes,
    how: Search,
) -> Answer {
    let Find { template, timeout } = parse(&body)?;
    let space = server.space(&space, timeout, None)?;
    let query = parse_template(&template.0)?.with_author();
    // Nothing may be awaited after a take. A caller that disconnects there would lose the tuple.
    answer(match how {
        Search::Rd => found(&server, Some(space.rd(query).await?)),
        Search::Rdp => found(&server, space.rdp(query).await?),
        Search::In => found(&server, Some(space.take(query).await?)),
        Search::Inp => found(&server, space.inp(query).await?),
        Search::Count => json!({ "count": space.count(query).await? }),
        Search::None => space.wait_none(query).await.map(|()| json!({}))?,
        Search::All => {
            let all = space.rd_all(query).await?.into_iter();
            json!({ "tuples": all.map(|tuple| found(&server, Some(tuple))).collect::<Value>() })
        }
    })
}

async fn swap(State(server): Shared, Path(space): Path<String>, body: Bytes, wait: bool) -> Answer {
    let Swap {
        template,
        tuple,
        ttl,
        timeout,
    } = parse(&body)?;
    let space = server.space(&space, timeout, ttl)?;
    let (template, new) = (parse_template(&template.0)?, parse_replacement(&tuple.0)?);
    new.check(template.arity())
        .map_err(|error| Kind::Invalid.because(error))?;
    let fill = move |old: Authored<Tuple>| new.fill(&old.value).expect("the fields were checked");
    let old = if wait {
        Some(unless_sealed(&space, space.swap(template.with_author(), fill)).await?)
    } else {
        unless_sealed(&space, space.swapp(template.with_author(), fill)).await?
    };
    answer(found(&server, old))
}

async fn watch(State(server): Shared, Path(space): Path<String>, body: Bytes) -> Answer {
    let Watch {
        template,
        existing,
        taken,
    } = parse(&body)?;
    let space = server.space(&space, None, None)?;
    let query = parse_template(&template.0)?.with_author();
    let events = space
        .watch_with(query, WatchOptions { existing, taken })
        .await?;
    let events = events.map(move |event| {
        let (name, mut line) = match event {
            Ok(Event::Written(tuple)) => ("written", found(&server, Some(tuple))),
            Ok(Event::Taken(tuple)) => ("taken", found(&server, Some(tuple))),
            Ok(Event::Missed) => ("missed", json!({})),
            Err(error) => ("error", json!(Problem::from(error))),
        };
        line["event"] = name.into();
        line
    });
    answer_lines(stream::iter([json!({ "event": "started" })]).chain(events))
}

async fn get_key(
    State(server): Shared,
    Path((space, key)): Path<(String, String)>,
    body: Bytes,
) -> Answer {
    let Empty {} = parse(&body)?;
    let key = server.space(&space, None, None)?.key(&key);
    let current = key.get_with_author::<Field>().await?;
    let value = current
        .value
        .as_ref()
        .map(|authored| field_value(&authored.value));
    let author = author(&server, current.value);
    answer(json!({ "value": value, "version": current.version, "author": author }))
}

async fn set_key(
    State(server): Shared,
    Path((space, key)): Path<(String, String)>,
    body: Bytes,
) -> Answer {
    let Set {
        value,
        if_version,
        ttl,
        timeout,
    } = parse(&body)?;
    let (space, value) = (server.space(&space, timeout, ttl)?, field_of(&value)?);
    let key = space.key(&key);
    let Some(version) = if_version else {
        return answer(json!({ "version": unless_sealed(&space, key.set(value)).await? }));
    };
    match unless_sealed(&space, key.compare_and_set(version, value)).await? {
        Some(version) => answer(json!({ "version": version })),
        None => Err(Kind::Conflict.because(format!(
            "the key does not have version {version}: read it again"
        ))),
    }
}

async fn delete_key(
    State(server): Shared,
    Path((space, key)): Path<(String, String)>,
    body: Bytes,
) -> Answer {
    let Empty {} = parse(&body)?;
    let key = server.space(&space, None, None)?.key(&key);
    answer(json!({ "deleted": key.delete().await? }))
}

/// Runs a write after checking again whether the space is sealed, because another process may have
/// sealed the space since this long-running server's first write.
pub(super) async fn unless_sealed<T, E: From<Error>>(
    space: &Space,
    write: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let write = Box::pin(write);
    as_one_call(async {
        space.is_sealed().await?;
        write.await
    })
    .await
}

pub(super) fn found(server: &Server, found: Option<Authored<Tuple>>) -> Value {
    let tuple = found.as_ref().map(|found| tuple_values(&found.value));
    json!({ "tuple": tuple, "author": author(server, found) })
}

fn author<T>(server: &Server, found: Option<Authored<T>>) -> Option<Value> {
    Some(authors::json(&server.client, found?.author?))
}
