//! A computation on tuples: the free, claimed and dead matches of a template.

use bts_client::text::{parse_template, show_template};
use bts_client::{ClaimInfo, ClaimState, Removal, Space, Template};
use serde_json::{Value, json};

use super::history::{self, Sample, Subject};
use super::text::shorten_lines;
use super::tuples::{digest, fields, raw_space};
use super::{Answer, Refusal, Request, answer};
use crate::authors::short_name;
use crate::tasks::json::with;
use crate::tuples::claims::state_json;

/// The page gets this many claims, and as many dead letters.
const SHOWN_MAX: usize = 200;

/// Answers with the numbers over time, the claims and the dead letters of the search.
pub(super) async fn all(request: Request) -> Answer {
    let space = raw_space(&request).await?;
    let template = parse_template(&request.given.search)?;
    let (free, mut all) =
        tokio::try_join!(space.count_quickly(&template), space.claims(&template))?;
    // The oldest claim is the most likely to be stuck.
    all.sort_by_cached_key(|claim| match claim.state {
        ClaimState::Held { age, .. } => (std::cmp::Reverse(age), None),
        _ => (std::cmp::Reverse(None), Some(claim.tuple.clone())),
    });
    let is_dead = |claim: &ClaimInfo| matches!(claim.state, ClaimState::Dead { .. });
    let (dead, claimed): (Vec<_>, Vec<_>) = all.into_iter().partition(is_dead);
    let sample = Sample::new(
        request.arrived,
        free,
        claimed.len() as u64,
        dead.len() as u64,
    );
    let subject = Subject::Template(show_template(&template));
    let series = history::record(&request.site.history, &request.given.space, subject, sample);
    let list = |claims: &[ClaimInfo]| -> Value {
        let shown = claims.iter().take(SHOWN_MAX);
        shown.map(|claim| show(&request, &space, claim)).collect()
    };
    answer(json!({
        "history": series.samples,
        "claimed": list(&claimed),
        "dead": list(&dead),
        "may_change": request.may_change(),
    }))
}

pub(super) async fn break_one(request: Request) -> Answer {
    let template = selected(&request).await?;
    done(request.space()?.break_claims(template).await?)
}

pub(super) async fn retry(request: Request) -> Answer {
    let template = selected(&request).await?;
    done(request.space()?.retry_dead_letters(template).await?)
}

/// Returns the template for the one tuple that the request names, or else the search.
async fn selected(request: &Request) -> Result<Template, Refusal> {
    let template = parse_template(&request.given.search)?;
    if request.given.tuple.is_empty() {
        return Ok(template);
    }
    let claims = raw_space(request).await?.claims(template).await?;
    let named = claims
        .into_iter()
        .find(|claim| digest(&claim.tuple) == request.given.tuple);
    let gone = || Refusal::not_found("The tuple has changed its state in the meantime.");
    Ok(named.ok_or_else(gone)?.tuple.into())
}

fn done(removal: Removal) -> Answer {
    match removal.left {
        0 => answer(removal.removed.into()),
        left => Err(Refusal::bad_request(format!(
            "Left {left} of the tuples: their commits are decided, or this client may not take them."
        ))),
    }
}

fn show(request: &Request, space: &Space, claim: &ClaimInfo) -> Value {
    // No template can name a tuple with a large value.
    let is_small = claim
        .tuple
        .fields()
        .iter()
        .all(|field| space.size_of_large(field).is_none());
    let described = json!({
        "fields": fields(space, &claim.tuple),
        "digest": is_small.then(|| digest(&claim.tuple)),
        "state": claim.state.name(),
        "holder": short_name(&request.site.client, claim.holder),
    });
    let mut shown = with(described, state_json(&claim.state));
    if let ClaimState::Dead { reason } = &claim.state {
        shown["reason"] = shorten_lines(reason).into();
    }
    shown
}
