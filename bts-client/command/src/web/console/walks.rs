//! Pages through the tasks of all states. A task changes its position with its state, so a cursor
//! alone would miss or repeat it. A *walk* therefore remembers the page of each task, and lists the
//! queue again until a whole round finds no new task.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::{Arc, Mutex};

use bts_client::tasks::{TaskFilter, TaskInfo};
use bts_client::{Cursor, Error};
use futures_util::future::try_join_all;

use super::tasks::{SCAN_PAGE_ITEMS, SCAN_PAGES_MAX};
use super::{PAGE_ITEMS, Request, lock};

const WALKS_MAX: usize = 20;

type Shared = Arc<tokio::sync::Mutex<Walk>>;

/// The latest walks, each with the name that its page has chosen, and its filters.
#[derive(Default)]
pub(super) struct Walks(Mutex<VecDeque<(String, Shared)>>);

#[derive(Default)]
struct Walk {
    ids: Vec<String>,
    seen: HashSet<String>,
    /// Where the current round continues, and whether it has found a new task.
    cursor: Option<Cursor>,
    has_news: bool,
    /// The index in `ids` at which each page begins that has been linked.
    starts: Vec<usize>,
    has_left_first_page: bool,
}

impl Walks {
    /// Returns the tasks of a page, and the cursor of the next. A cursor has the form `WALK.PAGE`.
    pub(super) async fn page(
        &self,
        request: &Request,
        filter: &TaskFilter,
        is_wanted: &(dyn Fn(&TaskInfo) -> bool + Sync),
    ) -> Result<(Vec<TaskInfo>, Option<String>), Error> {
        let queue = request.queue()?;
        let given = &request.given;
        let (name, number) = given.cursor.split_once('.').unwrap_or_default();
        let walk = self.named(format!(
            "{:?}",
            (name, &given.space, &given.queue, filter, &given.name)
        ));
        let mut walk = walk.lock().await;
        let number = number.parse().unwrap_or(0).min(walk.starts.len());
        walk.has_left_first_page |= number > 0;
        if !walk.has_left_first_page && walk.ids.len() < PAGE_ITEMS {
            *walk = Walk::default();
        }
        let start = number
            .checked_sub(1)
            .map_or(0, |before| walk.starts[before]);
        let mut current = HashMap::new();
        let mut is_complete = false;
        for _ in 0..SCAN_PAGES_MAX {
            if is_complete || walk.ids.len() > start + PAGE_ITEMS {
                break;
            }
            let page = queue.page(filter, walk.cursor, SCAN_PAGE_ITEMS).await?;
            for task in page.items.into_iter().filter(is_wanted) {
                walk.add(&task.id);
                current.insert(task.id.clone(), task);
            }
            walk.cursor = page.next;
            is_complete = page.next.is_none() && !std::mem::take(&mut walk.has_news);
        }
        let end = walk.ids.len().min(start + PAGE_ITEMS);
        // A page that was left keeps its end.
        let is_last = number + 1 >= walk.starts.len();
        let end = walk
            .starts
            .get(number)
            .filter(|_| !is_last)
            .map_or(end, |end| *end);
        let has_next = end < walk.ids.len() || !is_complete;
        if is_last {
            walk.starts.truncate(number);
            walk.starts.extend(has_next.then_some(end));
        }
        let read = async |id: &String| match current.get(id) {
            Some(task) => Ok(Some(task.clone())),
            None => match queue.task(id).info().await {
                Err(Error::TaskGone { .. }) => Ok(None),
                found => found.map(Some),
            },
        };
        let tasks = try_join_all(walk.ids[start..end].iter().map(read)).await?;
        let tasks: Vec<_> = tasks.into_iter().flatten().collect();
        // New tasks take the place of removed ones, unless the user has begun to page.
        if !walk.has_left_first_page && tasks.len() < (end - start) / 2 {
            *walk = Walk::default();
        }
        Ok((tasks, has_next.then(|| format!("{name}.{}", number + 1))))
    }

    fn named(&self, name: String) -> Shared {
        let mut all = lock(&self.0);
        let known = all.iter().position(|(other, _)| *other == name);
        let (name, walk) = known
            .and_then(|index| all.remove(index))
            .unwrap_or((name, Shared::default()));
        all.push_front((name, Arc::clone(&walk)));
        all.truncate(WALKS_MAX);
        walk
    }
}

impl Walk {
    fn add(&mut self, id: &str) {
        if self.seen.insert(id.into()) {
            self.ids.push(id.into());
            self.has_news = true;
        }
    }
}
