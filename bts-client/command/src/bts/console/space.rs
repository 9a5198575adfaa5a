//! The tuples and tasks of the space that the page shows. The client lists and verifies the tuples as `rd_all` does.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bts_client::tasks::{TaskInfo, TaskState};
use bts_client::template::Pattern;
use bts_client::text::{escape, show_tuple};
use bts_client::{Authored, Client, Error, Query, Space, Template, Tuple};
use bts_core::codec;
use bts_core::limits::FIELDS_MAX;
use futures_util::{Stream, StreamExt, stream};
use serde_json::{Value, json};
use tokio::sync::watch;

use super::overview::Overview;
use crate::authors::short_name;
use crate::value;

/// Minimum pause between two listings.
const PAUSE: Duration = Duration::from_millis(300);
/// The pause is the duration of the last listing times this factor, so that the console does not slow down a busy cluster.
const PAUSE_FACTOR: u32 = 2;
const TIMEOUT: Duration = Duration::from_secs(3);
/// The time after which the lister searches all lengths again. Also the maximum pause between two listings.
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);
/// A listing ends after this many tuples or bytes.
const TUPLES_MAX: usize = 1000;
const BYTES_MAX: usize = 4 << 20;
/// The page gets only this many leading characters of a tuple, and of a task's value, id and queue name.
const SHOWN_CHARS_MAX: usize = 300;
const CONCURRENT_LISTINGS: usize = 8;

/// Lists a space again and again.
///
/// A template matches tuples of one length only, and most spaces have few lengths. So the lister searches all lengths only from
/// time to time, and when the replicas report more tuples than it has found.
struct Lister {
    client: Client,
    space: Space,
    overview: watch::Receiver<Overview>,
    lengths: BTreeSet<usize>,
    next_search: Instant,
    pause: Duration,
}

/// Returns the data of the events `space`: one for each listing.
pub(super) fn contents(
    client: Client,
    space: Space,
    overview: watch::Receiver<Overview>,
) -> impl Stream<Item = Value> {
    let lister = Lister {
        client,
        space: space.raw().with_timeout(TIMEOUT),
        overview,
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
        let lengths = match is_search {
            true => (0..=FIELDS_MAX).collect(),
            false => self.lengths.iter().copied().collect(),
        };
        let (tuples, is_complete) = list(&self.space, lengths).await?;
        if is_search {
            self.next_search = Instant::now() + SEARCH_INTERVAL;
            // Always lists tuples with zero fields, so that the console notices a lost quorum even in an empty space.
            self.lengths = [0].into();
        }
        self.lengths
            .extend(tuples.iter().map(|it| it.value.arity()));
        if self.overview.has_changed().unwrap_or(false) {
            let overview = self.overview.borrow_and_update();
            let reported = overview
                .spaces
                .iter()
                .find(|it| it.0.as_str() == self.space.name());
            if is_complete && reported.is_some_and(|(_, count)| *count > tuples.len() as u64) {
                self.next_search = Instant::now();
            }
        }
        Ok(show(&self.client, tuples, is_complete))
    }
}

/// Lists the tuples with these lengths. Also returns whether it has listed all of them.
async fn list(space: &Space, lengths: Vec<usize>) -> Result<(Vec<Authored<Tuple>>, bool), Error> {
    let of_length =
        |length| space.rd_all_stream(Template(vec![Pattern::Any; length]).with_author());
    let mut listed = stream::iter(lengths).flat_map_unordered(CONCURRENT_LISTINGS, of_length);
    let (mut tuples, mut bytes) = (Vec::new(), 0);
    while let Some(tuple) = listed.next().await.transpose()? {
        if tuples.len() == TUPLES_MAX || bytes > BYTES_MAX {
            return Ok((tuples, false));
        }
        bytes += codec::encoded_len(&tuple.value);
        tuples.push(tuple);
    }
    Ok((tuples, true))
}

fn show(client: &Client, mut listed: Vec<Authored<Tuple>>, is_complete: bool) -> Value {
    listed
        .sort_unstable_by(|one, other| (&one.value, one.author).cmp(&(&other.value, other.author)));
    let (mut tuples, mut tasks) = (Vec::new(), Vec::new());
    for Authored { author, value } in listed {
        let author = author.map(|key| short_name(client, key));
        let Some(task) = TaskInfo::from_tuple(&value) else {
            tuples.push(json!({ "text": shorten(&show_tuple(&value)), "author": author }));
            continue;
        };
        let state = match task.state {
            TaskState::Blocked { .. } | TaskState::Waiting => "waiting",
            TaskState::Running { .. } => "running",
            TaskState::Finished => "done",
            TaskState::Failed => "failed",
        };
        let shown = json!({
            "id": shorten(&task.id),
            "queue": shorten(&task.queue),
            "text": shorten(&value::show(&task.task)),
            "state": state,
            "restarts": task.lost_claims,
            "author": author,
        });
        tasks.push((task.id, shown));
    }
    // Ids begin with the time, so the oldest task comes first. Two tuples with one id both stay, because one may be forged.
    tasks.sort_by(|one, other| one.0.cmp(&other.0));
    let tasks: Value = tasks.into_iter().map(|(_, shown)| shown).collect();
    json!({ "tuples": tuples, "tasks": tasks, "complete": is_complete })
}

/// Returns the beginning of a text, without characters that could mislead a reader.
fn shorten(text: &str) -> String {
    match text.char_indices().nth(SHOWN_CHARS_MAX) {
        Some((end, _)) => escape(&text[..end]) + "…",
        None => escape(text),
    }
}
