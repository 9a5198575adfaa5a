//! `bts claims`: shows and clears what keeps `wait-none` from succeeding.

use bts_client::text::json::tuple_values;
use bts_client::text::show_tuple;
use bts_client::{ClaimInfo, ClaimState, Client, Mode, Space, Template};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};

use crate::authors;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::output::table::table;
use crate::tasks::json::with;
use crate::tasks::terminal::{duration, last_line};
use crate::value::without_middle;

/// Maximum length of a tuple in the table, in characters.
const TUPLE_WIDTH: usize = 100;
const LISTINGS_AT_ONCE: usize = 8;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ClaimsCommand {
    /// List the matching tuples that are claimed, delayed or dead letters
    ///
    /// A tuple is `held` while a worker runs it, `delayed` until its next attempt, and `committing`
    /// while its new tuples appear. A `dead` tuple has failed permanently. --json also prints the
    /// whole reason.
    Ls {
        /// The template of the workers [default: all tuples of the space]
        #[arg(value_parser = crate::syntax::template)]
        template: Option<Template>,
    },
    /// Make the matching claimed and delayed tuples visible at once, and print their number
    ///
    /// The holders can then no longer commit. As after a crash, the deliveries count.
    Break(Matching),
    /// Turn the dead letters of the matching tuples back into tuples, and print their number
    Retry(Matching),
    /// Remove the dead letters of the matching tuples, and print their number
    Discard(Matching),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Matching {
    /// The template of the workers
    #[arg(value_parser = crate::syntax::template)]
    template: Template,
}

impl ClaimsCommand {
    pub(super) async fn run<M: Mode>(
        &self,
        client: &Client,
        space: &Space<M>,
        output: &Output,
    ) -> Result<Exit, Failure> {
        let forbidden = "this client may not take them, or cannot decode them";
        match self {
            Self::Ls { template } => {
                let templates = stream::iter(space.templates_for(template.as_ref()));
                let listings = templates.map(|template| space.claims(template));
                list(
                    client,
                    listings.buffered(LISTINGS_AT_ONCE).try_concat().await?,
                    output,
                )
            }
            Self::Break(it) => {
                let why = format!("their commits are decided, or {forbidden}");
                output.removal(space.break_claims(&it.template).await?, &why)
            }
            Self::Retry(it) => {
                output.removal(space.retry_dead_letters(&it.template).await?, forbidden)
            }
            Self::Discard(it) => {
                output.removal(space.discard_dead_letters(&it.template).await?, forbidden)
            }
        }
    }
}

fn list(client: &Client, mut claims: Vec<ClaimInfo>, output: &Output) -> Result<Exit, Failure> {
    claims.sort_by(|one, other| one.tuple.cmp(&other.tuple));
    if output.json {
        output.lines(
            claims
                .iter()
                .map(|claim| claim_json(client, claim).to_string()),
        )?;
        return Ok(Exit::Done);
    }
    let row = |claim: &ClaimInfo| {
        let none = || "-".to_owned();
        let (age, deliveries, note) = match &claim.state {
            ClaimState::Held { age, deliveries } => (
                age.map_or_else(none, duration),
                deliveries.to_string(),
                String::new(),
            ),
            ClaimState::Delayed { due_in, deliveries } => (
                none(),
                deliveries.to_string(),
                format!("due in {}", duration(*due_in)),
            ),
            ClaimState::Dead { reason } => (none(), none(), last_line(reason)),
            _ => (none(), none(), String::new()),
        };
        let tuple = without_middle(&show_tuple(&claim.tuple), TUPLE_WIDTH);
        let holder = authors::short_name(client, claim.holder);
        [
            tuple,
            claim.state.name().into(),
            holder,
            age,
            deliveries,
            note,
        ]
    };
    let titles = ["TUPLE", "STATE", "CLIENT", "AGE", "DELIVERIES", "NOTE"];
    output.lines(table(&titles, claims.iter().map(row)))?;
    Ok(Exit::Done)
}

fn claim_json(client: &Client, claim: &ClaimInfo) -> Value {
    let described = json!({
        "tuple": tuple_values(&claim.tuple),
        "state": claim.state.name(),
        "holder": authors::json(client, claim.holder),
    });
    with(described, state_json(&claim.state))
}

/// Returns the members that depend on the state.
pub(crate) fn state_json(state: &ClaimState) -> Value {
    let mut shown = json!({});
    match state {
        ClaimState::Held { age, deliveries } => {
            shown["age"] = age.map(|age| age.as_secs_f64()).into();
            shown["deliveries"] = (*deliveries).into();
        }
        ClaimState::Delayed { due_in, deliveries } => {
            shown["due_in"] = due_in.as_secs_f64().into();
            shown["deliveries"] = (*deliveries).into();
        }
        ClaimState::Dead { reason } => shown["reason"] = reason.as_str().into(),
        _ => {}
    }
    shown
}
