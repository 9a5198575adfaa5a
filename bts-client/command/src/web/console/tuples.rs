//! Pages of the tuples of a space. A raw handle lists them, because it downloads no large values.

use std::collections::BTreeMap;

use axum::body::Body;
use bts_client::tasks::is_internal;
use bts_client::template::Pattern;
use bts_client::text::{parse_template, show_template, show_tuple};
use bts_client::{Cursor, Error, Field, Page, Space, Template, Tuple, TupleInfo, is_letter};
use bts_core::hash::FileId;
use bts_core::limits::FIELDS_MAX;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};

use super::tasks::SCAN_PAGES_MAX;
use super::text::shorten;
use super::values::{self, attachment};
use super::{Answer, PAGE_ITEMS, Refusal, Request, answer};
use crate::authors::short_name;
use crate::value;

/// Without a template, the page shows this many tuples of each length, and this many in total.
const SAMPLE_OF_LENGTH: usize = 20;
const SAMPLE_MAX: usize = 200;
/// Other clients choose how many templates a space needs.
const TEMPLATES_OF_LENGTH_MAX: usize = 8;
const CONCURRENT_LENGTHS: usize = 8;
/// The page suggests this many templates.
const SUGGESTED_MAX: usize = 12;
const SEALED: &str = "This space is sealed, and the console has no sealing key. Read its tuples with `bts --sealed FOUNDER`.";

/// Answers with a page of the tuples that match the search. Without a search, answers with a sample.
pub(super) async fn page(request: Request) -> Answer {
    let space = raw_space(&request).await?;
    let search = &request.given.search;
    if search.trim().is_empty() {
        return answer(sample(&request, &space).await?);
    }
    let template = parse_template(search)?;
    let page = space.page(template, request.cursor()?, PAGE_ITEMS).await?;
    let tuples = page.items.iter();
    answer(json!({
        "tuples": tuples.map(|tuple| show(&request, &space, tuple, search)).collect::<Value>(),
        "next": page.next.map(|next| next.to_string()),
    }))
}

/// Answers with one whole field of a tuple that a page has shown.
pub(super) async fn download(request: Request) -> Answer {
    let space = raw_space(&request).await?.without_timeout();
    let given = &request.given;
    let tuple = find(
        &space,
        parse_template(&given.search)?,
        request.cursor()?,
        &given.tuple,
    )
    .await?;
    let field = tuple.and_then(|tuple| tuple.0.into_iter().nth(given.value));
    let field = field.ok_or_else(|| Refusal::not_found("The tuple is gone."))?;
    let name = format!("field-{}", given.value);
    Ok(match space.read_large(&field)? {
        Some(blocks) => attachment(&name, Body::from_stream(blocks)),
        None => values::whole(&name, field, given.shown),
    })
}

/// Fails for a sealed space, in which a search would wrongly find nothing.
pub(super) async fn raw_space(request: &Request) -> Result<Space, Refusal> {
    let space = request.space()?;
    if space.is_sealed().await? {
        return Err(Refusal::bad_request(SEALED));
    }
    Ok(space.raw())
}

/// Returns a short name for the fields of a tuple.
pub(super) fn digest(tuple: &Tuple) -> String {
    bts_link::hex(&FileId::of(show_tuple(tuple).as_bytes()).hash.0)
}

/// Returns the short text of each field, or the size of a large value.
pub(super) fn fields(space: &Space, tuple: &Tuple) -> Value {
    let show = |field: &Field| match space.size_of_large(field) {
        Some(bytes) => json!({ "large": bytes }),
        None => json!({ "text": shorten(&value::show(field)), "value": values::preview(field) }),
    };
    tuple.fields().iter().map(show).collect()
}

async fn find(
    space: &Space,
    template: Template,
    mut next: Option<Cursor>,
    wanted: &str,
) -> Result<Option<Tuple>, Error> {
    for _ in 0..SCAN_PAGES_MAX {
        let page = space.page(&template, next, usize::MAX).await?;
        let found = page
            .items
            .into_iter()
            .find(|listed| digest(&listed.tuple) == wanted);
        next = page.next;
        if found.is_some() || next.is_none() {
            return Ok(found.map(|listed| listed.tuple));
        }
    }
    Ok(None)
}

/// Returns the first tuples of each length, without those of task queues. `more` has the templates
/// that match further tuples.
async fn sample(request: &Request, space: &Space) -> Result<Value, Error> {
    let lengths = stream::iter(0..=FIELDS_MAX).map(|length| first_pages(space, length));
    let pages: Vec<_> = lengths.buffered(CONCURRENT_LENGTHS).try_concat().await?;
    let mut tuples = Vec::new();
    let mut more = Vec::new();
    let mut suggested = BTreeMap::new();
    for (template, mut page) in pages {
        page.items.retain(|listed| {
            let fields = listed.tuple.fields();
            let first = fields.first();
            first.is_none_or(|first| !is_internal(first, fields.len()))
        });
        for (kind, has_workers) in page
            .items
            .iter()
            .filter_map(|listed| kind_of(space, listed))
        {
            *suggested.entry(kind).or_insert(false) |= has_workers;
        }
        let text = show_template(&template);
        let shown = SAMPLE_OF_LENGTH.min(SAMPLE_MAX - tuples.len());
        if page.next.is_some() || page.items.len() > shown {
            more.push(json!({ "label": shorten(&text), "template": text }));
        }
        page.items.truncate(shown);
        page.items.sort_by(|one, other| one.tuple.cmp(&other.tuple));
        tuples.extend(
            page.items
                .iter()
                .map(|tuple| show(request, space, tuple, &text)),
        );
    }
    let mut suggested: Vec<_> = suggested.into_iter().collect();
    suggested.sort_by_key(|(_, has_workers)| !has_workers);
    let suggested = suggested.iter().take(SUGGESTED_MAX).map(|(text, has_workers)| {
        json!({ "label": shorten(text), "template": text, "has_workers": has_workers })
    });
    Ok(json!({ "tuples": tuples, "more": more, "suggested": suggested.collect::<Value>() }))
}

/// Returns the template for the tuples with the same length and the same first text, and whether a
/// worker has claimed this one or given up on it.
fn kind_of(space: &Space, listed: &TupleInfo) -> Option<(String, bool)> {
    let is_dead = is_letter(&listed.tuple);
    let fields = listed.tuple.fields();
    let fields = &fields[..fields.len() - if is_dead { 2 } else { 0 }];
    let mut patterns = vec![Pattern::Any; fields.len()];
    if let first @ Field::Text(_) = fields.first()?
        && space.size_of_large(first).is_none()
    {
        patterns[0] = Pattern::Exact(first.clone());
    }
    let has_workers = is_dead || listed.claimed_by.is_some();
    Some((show_template(&Template::new(patterns)), has_workers))
}

async fn first_pages(
    space: &Space,
    length: usize,
) -> Result<Vec<(Template, Page<TupleInfo>)>, Error> {
    let (templates, _) = space.templates_without_tasks(length).await?;
    let mut pages = Vec::new();
    for template in templates.into_iter().take(TEMPLATES_OF_LENGTH_MAX) {
        let page = space.page(&template, None, usize::MAX).await?;
        pages.push((template, page));
    }
    Ok(pages)
}

/// `template` finds the tuple again for a download.
fn show(request: &Request, space: &Space, listed: &TupleInfo, template: &str) -> Value {
    let name = |key| short_name(&request.site.client, key);
    json!({
        "fields": fields(space, &listed.tuple),
        "digest": digest(&listed.tuple),
        "template": template,
        "author": listed.author.map(name),
        "claimed_by": listed.claimed_by.map(name),
        "is_dead": is_letter(&listed.tuple),
    })
}
