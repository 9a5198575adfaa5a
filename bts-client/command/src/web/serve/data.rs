//! The endpoints for spaces, tuples, keys and locks.

use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::routing::{get, post};
use bts_client::views::Author;
use bts_client::{Authored, Error, Event, Field, Query, Space, Tuple, WatchOptions, as_one_call};
use futures_util::{StreamExt, stream};

use super::answers::{
    All, Count, Deleted, Done, Events, Found, Key, KeyEvents, Keys, Locks, Spaces, Version,
};
use super::body::{parse, parse_large};
use super::json::{Answer, Kind, answer, answer_lines};
use super::requests::{Empty, Find, KeyPrefix, Out, Set, Swap, Watch};
use super::{Server, Shared};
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
    let Empty {} = parse(body)?;
    let spaces = server.client.spaces().await?;
    let spaces = spaces
        .iter()
        .map(|space| lists::space_view(&server.client, space));
    answer(Spaces {
        spaces: spaces.collect(),
    })
}

async fn list_keys(State(server): Shared, Path(space): Path<String>, body: Bytes) -> Answer {
    let KeyPrefix { prefix } = parse(body)?;
    let keys = server.space(&space, None)?.keys(&prefix).await?;
    let keys = keys.iter().map(|key| lists::key_view(&server.client, key));
    answer(Keys {
        keys: keys.collect(),
    })
}

async fn watch_keys(State(server): Shared, Path(space): Path<String>, body: Bytes) -> Answer {
    let KeyPrefix { prefix } = parse(body)?;
    let space = server.space(&space, None)?;
    let events = space.watch_keys::<Field>(&prefix).await?;
    answer_lines(events.map(move |event| match event {
        Ok(event) => KeyEvents::Event(keys::event_view(&server.client, &event)),
        Err(error) => KeyEvents::Error(error.into()),
    }))
}

async fn list_locks(State(server): Shared, Path(space): Path<String>, body: Bytes) -> Answer {
    let Empty {} = parse(body)?;
    let locks = server.space(&space, None)?.locks().await?;
    let locks = locks
        .iter()
        .map(|lock| lists::lock_view(&server.client, lock));
    answer(Locks {
        locks: locks.collect(),
    })
}

async fn out(State(server): Shared, Path(space): Path<String>, body: Bytes) -> Answer {
    let Out {
        tuple,
        ttl,
        lists,
        timeout,
    } = parse_large(body, "tuple")?;
    let space = server.writing(&space, timeout, ttl, &lists)?;
    unless_sealed(&space, space.out_tuples(vec![tuple.0])).await?;
    answer(Done {})
}

async fn find(
    State(server): Shared,
    Path(space): Path<String>,
    body: Bytes,
    how: Search,
) -> Answer {
    let Find { template, timeout } = parse(body)?;
    let space = server.space(&space, timeout)?;
    let query = template.0.with_author();
    // Nothing may be awaited after a take. A caller that disconnects there would lose the tuple.
    let tuple = match how {
        Search::Rd => Some(space.rd(query).await?),
        Search::Rdp => space.rdp(query).await?,
        Search::In => Some(space.take(query).await?),
        Search::Inp => space.inp(query).await?,
        Search::Count => {
            let count = space.count(query).await?;
            return answer(Count { count });
        }
        Search::None => return answer(space.wait_none(query).await.map(|()| Done {})?),
        Search::All => {
            let all = space.rd_all(query).await?.into_iter();
            let tuples = all.map(|tuple| found(&server, Some(tuple))).collect();
            return answer(All { tuples });
        }
    };
    answer(found(&server, tuple))
}

async fn swap(State(server): Shared, Path(space): Path<String>, body: Bytes, wait: bool) -> Answer {
    let Swap {
        template,
        tuple,
        ttl,
        lists,
        timeout,
    } = parse_large(body, "tuple")?;
    let space = server.writing(&space, timeout, ttl, &lists)?;
    let template = template.0;
    let new = tuple.0;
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
    } = parse(body)?;
    let space = server.space(&space, None)?;
    let query = template.0.with_author();
    let events = space
        .watch_with(
            query,
            WatchOptions::default().existing(existing).taken(taken),
        )
        .await?;
    let events = events.map(move |event| match event {
        Ok(Event::Written(tuple)) => Events::Written(found(&server, Some(tuple))),
        Ok(Event::Taken(tuple)) => Events::Taken(found(&server, Some(tuple))),
        Ok(Event::Missed) => Events::Missed,
        Err(error) => Events::Error(error.into()),
    });
    answer_lines(stream::iter([Events::Started]).chain(events))
}

async fn get_key(
    State(server): Shared,
    Path((space, key)): Path<(String, String)>,
    body: Bytes,
) -> Answer {
    let Empty {} = parse(body)?;
    let key = server.space(&space, None)?.key(&key);
    let current = key.get_with_author::<Field>().await?;
    let value = current
        .value
        .as_ref()
        .map(|authored| (&authored.value).into());
    let author = author(&server, current.value);
    answer(Key {
        value,
        version: current.version,
        author,
    })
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
        lists,
        timeout,
    } = parse(body)?;
    let space = server.writing(&space, timeout, ttl, &lists)?;
    let value = value.0;
    let key = space.key(&key);
    let Some(version) = if_version else {
        let version = unless_sealed(&space, key.set(value)).await?;
        return answer(Version { version });
    };
    match unless_sealed(&space, key.compare_and_set(version, value)).await? {
        Some(version) => answer(Version { version }),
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
    let Empty {} = parse(body)?;
    let key = server.space(&space, None)?.key(&key);
    let deleted = key.delete().await?;
    answer(Deleted { deleted })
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

pub(super) fn found(server: &Server, found: Option<Authored<Tuple>>) -> Found {
    let fields = found.as_ref().map(|found| found.value.fields().iter());
    Found {
        tuple: fields.map(|fields| fields.map(Into::into).collect()),
        author: author(server, found),
    }
}

fn author<T>(server: &Server, found: Option<Authored<T>>) -> Option<Author> {
    Some(Author::of(&server.client, found?.author?))
}
