//! The tuples of the space that the page shows, without those of task queues. The client lists and
//! verifies them as `rd_all` does.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bts_client::tasks::is_internal;
use bts_client::text::show_tuple;
use bts_client::{Authored, Client, Error, Query, Space, Template, Tuple};
use bts_core::codec;
use bts_core::limits::FIELDS_MAX;
use futures_util::{Stream, StreamExt, stream};
use serde_json::{Value, json};
use tokio::sync::watch;

use super::spaces::Spaces;
use super::text::shorten;
use crate::authors::short_name;

/// Minimum pause between two listings.
const PAUSE: Duration = Duration::from_millis(300);
/// The pause is the duration of the last listing times this factor, so that the console does not
/// slow down a busy cluster.
const PAUSE_FACTOR: u32 = 2;
const TIMEOUT: Duration = Duration::from_secs(3);
/// The time after which the lister searches all lengths again. Also the maximum pause between two
/// listings.
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);
/// A listing ends after this many tuples or bytes.
const TUPLES_MAX: usize = 1000;
const BYTES_MAX: usize = 4 << 20;
const CONCURRENT_LISTINGS: usize = 8;

/// Lists a space again and again.
///
/// A template matches tuples of one length only, and most spaces have few lengths. So the lister
/// searches all lengths only from time to time, and when the replicas report more tuples than it
/// has found.
struct Lister {
    client: Client,
    space: Space,
    spaces: watch::Receiver<Spaces>,
    lengths: BTreeSet<usize>,
    next_search: Instant,
    pause: Duration,
}

#[derive(Default)]
struct Listing {
    tuples: Vec<Authored<Tuple>>,
    /// The number of tuples that belong to task queues.
    hidden: u64,
    /// The lengths of all tuples, including the hidden ones.
    lengths: BTreeSet<usize>,
    is_complete: bool,
}

/// Returns the data of the events `space`: one for each listing.
pub(super) fn contents(
    client: Client,
    space: Space,
    spaces: watch::Receiver<Spaces>,
) -> impl Stream<Item = Value> {
    let lister = Lister {
        client,
        space: space.raw().with_timeout(TIMEOUT),
        spaces,
        lengths: BTreeSet::new(),
        next_search: Instant::now(),
        pause: Duration::ZERO,
    };
    stream::unfold(lister, |mut lister| async {
        tokio::time::sleep(lister.pause).await;
        let began = Instant::now();
        let listed = lister.next().await;
        let load = listed.as_ref().map_or(Duration::ZERO, |_| began.elapsed());
        lister.pause = (load * PAUSE_FACTOR).clamp(PAUSE, SEARCH_INTERVAL);
        let event = listed.unwrap_or_else(|error| json!({ "error": error.to_string() }));
        Some((event, lister))
    })
}

impl Lister {
    async fn next(&mut self) -> Result<Value, Error> {
        let is_search = self.next_search <= Instant::now();
        let lengths = if is_search {
            (0..=FIELDS_MAX).collect()
        } else {
            self.lengths.iter().copied().collect()
        };
        let listing = list(&self.space, lengths).await?;
        if is_search {
            self.next_search = Instant::now() + SEARCH_INTERVAL;
            // Always lists tuples with zero fields, so that the console notices a lost quorum even
            // in an empty space.
            self.lengths = [0].into();
        }
        self.lengths.extend(&listing.lengths);
        if self.spaces.has_changed().unwrap_or(false) {
            let spaces = self.spaces.borrow_and_update();
            let reported = spaces.iter().find(|space| space.0 == self.space.name());
            let found = listing.hidden.saturating_add(listing.tuples.len() as u64);
            if listing.is_complete && reported.is_some_and(|(_, count)| *count > found) {
                self.next_search = Instant::now();
            }
        }
        Ok(show(&self.client, listing))
    }
}

/// Lists the tuples with these lengths.
async fn list(space: &Space, lengths: Vec<usize>) -> Result<Listing, Error> {
    let (mut listing, mut templates, mut bytes) = (Listing::default(), Vec::new(), 0);
    for length in lengths {
        let (without_tasks, hidden) = space.templates_without_tasks(length).await?;
        templates.extend(without_tasks);
        listing.hidden = listing.hidden.saturating_add(hidden);
        listing.lengths.extend((hidden > 0).then_some(length));
    }
    let matches = |template: Template| space.rd_all_stream(template.with_author());
    let mut listed = stream::iter(templates).flat_map_unordered(CONCURRENT_LISTINGS, matches);
    let mut seen = 0;
    while let Some(tuple) = listed.next().await.transpose()? {
        if seen == TUPLES_MAX || bytes > BYTES_MAX {
            return Ok(listing);
        }
        seen += 1;
        bytes += codec::encoded_len(&tuple.value);
        let fields = tuple.value.fields();
        listing.lengths.insert(fields.len());
        if fields
            .first()
            .is_some_and(|field| is_internal(field, fields.len()))
        {
            listing.hidden = listing.hidden.saturating_add(1);
        } else {
            listing.tuples.push(tuple)
        }
    }
    listing.is_complete = true;
    Ok(listing)
}

fn show(client: &Client, mut listing: Listing) -> Value {
    let tuples = &mut listing.tuples;
    tuples
        .sort_unstable_by(|one, other| (&one.value, one.author).cmp(&(&other.value, other.author)));
    let show = |tuple: &Authored<Tuple>| {
        let author = tuple.author.map(|key| short_name(client, key));
        json!({ "text": shorten(&show_tuple(&tuple.value)), "author": author })
    };
    json!({ "tuples": tuples.iter().map(show).collect::<Value>(), "complete": listing.is_complete })
}
