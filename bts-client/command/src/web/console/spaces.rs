//! The spaces among which the page chooses. A cluster may have any number, so the page shows a few,
//! and searches the others.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bts_client::tasks::QueueInfo;
use bts_client::text::escape;
use bts_client::{Client, SpaceInfo};
use serde_json::{Value, json};
use tokio::sync::watch;

use super::{Answer, Request, answer, readable_space};

/// Minimum pause between two listings. After a slow listing, the pause is a multiple of its
/// duration.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_FACTOR: u32 = 4;
const SHOWN_MAX: usize = 20;

pub(super) type Spaces = Arc<[SpaceInfo]>;

/// Publishes the spaces again and again: first those that the policy names, and otherwise the
/// largest first.
pub(super) async fn keep_current(client: &Client, published: watch::Sender<Spaces>) -> ! {
    loop {
        let began = Instant::now();
        // The overview tells the user if there is no quorum.
        let Ok(mut spaces) = client.spaces().await else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        let cluster = client.cluster();
        let named = &cluster.configuration().policy().spaces;
        spaces.sort_by_key(|space| Reverse((named.contains_key(space.name.as_str()), space.bytes)));
        spaces.retain(|space| space.tuples > 0 || space.keys > 0);
        published.send_replace(spaces.into());
        tokio::time::sleep((began.elapsed() * PAUSE_FACTOR).clamp(PAUSE, PAUSE * 10)).await;
    }
}

/// Returns the data of the event `spaces`: the selected space, some spaces whose names contain
/// `search`, and the number of the others.
pub(super) fn show(client: &Client, spaces: &Spaces, selected: &str, search: &str) -> Value {
    let (mut shown, mut more) = (Vec::new(), 0);
    for space in spaces.iter() {
        let name = &space.name;
        if name == selected || (shown.len() < SHOWN_MAX && name.contains(search)) {
            let may_read = readable_space(client, name).is_ok();
            shown.push(json!({ "name": name, "label": escape(name), "may_read": may_read }));
        } else if name.contains(search) {
            more += 1;
        }
    }
    json!({ "shown": shown, "more": more })
}

/// Answers with the numbers of the tasks, tuples and keys that the client can list.
pub(super) async fn contents(request: Request) -> Answer {
    let space = request.space()?;
    let (contents, queues) = tokio::try_join!(space.contents(), space.queues())?;
    let mut shown = json!(contents);
    shown["queues"] = queues.len().into();
    shown["tasks"] = queues.iter().map(QueueInfo::total).sum::<u64>().into();
    answer(shown)
}
