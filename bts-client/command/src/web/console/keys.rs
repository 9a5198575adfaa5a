//! Pages of the keys of a space, in the order of their names.

use bts_client::keys::KeyInfo;
use bts_client::{Error, Field};
use futures_util::future::try_join_all;
use serde_json::{Value, json};

use super::text::shorten;
use super::{Answer, PAGE_ITEMS, Refusal, Request, answer, values};
use crate::authors::short_name;
use crate::value;

/// Answers with a page of the keys whose names begin with the search. The cursor is the first name.
pub(super) async fn page(request: Request) -> Answer {
    let space = request.space()?;
    // Replicas list keys in the order of their hashes, so each page needs all names.
    let all = space.keys(&request.given.search).await?;
    let rest = &all[all.partition_point(|key| key.name < request.given.cursor)..];
    let show = async |KeyInfo { name, .. }: &KeyInfo| {
        let current = space.key(name).get_with_author::<Field>().await?;
        Ok::<_, Error>(current.value.map(|set| {
            json!({
                "name": name,
                "label": shorten(name),
                "text": shorten(&value::show(&set.value)),
                "value": values::preview(&set.value),
                "version": current.version,
                "author": set.author.map(|key| short_name(&request.site.client, key)),
            })
        }))
    };
    let keys = try_join_all(rest.iter().take(PAGE_ITEMS).map(show)).await?;
    answer(json!({
        "keys": keys.into_iter().flatten().collect::<Value>(),
        "next": rest.get(PAGE_ITEMS).map(|key| &key.name),
    }))
}

/// Answers with the whole value of a key.
pub(super) async fn download(request: Request) -> Answer {
    let name = &request.given.name;
    let value = request.space()?.key(name).get::<Field>().await?.value;
    let value = value.ok_or_else(|| Refusal::not_found("The key has no value."))?;
    Ok(values::whole(name, value, request.given.shown))
}
