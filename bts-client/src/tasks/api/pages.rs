//! Cursor-based pagination of the tasks of a queue.

use bts_core::ids::PublicKey;
use bts_core::message::FoundVersion;
use bts_core::template::{Origin, Pattern, Template};
use bts_core::{key, rank};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::manage::CHECKED_AT_ONCE;
use super::settings::Tasks;
use crate::access::now_ms;
use crate::entries::Entries;
use crate::entries::page::backward::Backward;
use crate::entries::page::{Cursor, Order, Page, Positioned};
use crate::error::Error;
use crate::runtime::calls;
use crate::tasks::checked::entry::{self, Entry};
use crate::tasks::inspect::found::Found;
use crate::tasks::inspect::info::TaskInfo;
use crate::tasks::record::tuple::{self, Position, group_field};
use crate::tasks::record::{Group, PLACES_PER_MS, TaskState};
use crate::tasks::store::validated::Skipped;
use crate::tasks::store::{Queue, Stored};

/// The initial lookback of the search for the latest tasks, in milliseconds.
const FIRST_LOOKBACK_MS: u64 = 1000;

/// The conditions of [`Tasks::page`]. The default selects all tasks.
///
/// The replicas build an index for each combination of conditions, and for each length of
/// `id_prefix`. Do not search on each keystroke, because the replicas keep only 16 indexes for the
/// tasks of a space.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaskFilter {
    /// Only the tasks in this state.
    pub state: Option<TaskState>,
    /// Only the tasks that this client has pushed.
    pub submitter: Option<PublicKey>,
    /// Only the tasks of the [jobs](Tasks::map_job) with this name.
    pub job: Option<String>,
    /// Only the tasks whose ids begin with this text. Omit the `CLIENT/` prefix.
    pub id_prefix: Option<String>,
}

/// A listed task whose submitter is verified.
enum Listed {
    Ordinary(Box<Stored>),
    Checked(Box<Entry>),
}

impl<T, R> Tasks<T, R> {
    /// Returns a page of at most `limit` tasks. Pass no cursor for the first page.
    ///
    /// If the filter names a finished state, the latest tasks come first. Waiting and scheduled tasks
    /// are in the order in which they will run. A page reads at most a few thousand tasks, whatever
    /// the length of the queue.
    ///
    /// ```
    /// use bts_client::tasks::{TaskFilter, TaskState};
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// let queue = space.tasks::<u64, u64>("squares");
    /// queue.push_all([1, 2, 3]).await?;
    /// let waiting = TaskFilter::in_state(TaskState::Waiting);
    /// let first = queue.page(&waiting, None, 2).await?;
    /// let second = queue.page(&waiting, first.next, 2).await?;
    /// assert_eq!((first.items.len(), second.items.len(), second.next), (2, 1, None));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads), or like a [write](crate::Error#writes) while it
    /// records the answers for a checked task of this client.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn page(
        &self,
        filter: &TaskFilter,
        cursor: Option<Cursor>,
        limit: usize,
    ) -> Result<Page<TaskInfo>, Error> {
        calls::run(Box::pin(page(&self.queue, filter, cursor, limit))).await
    }
}

async fn page(
    queue: &Queue,
    filter: &TaskFilter,
    cursor: Option<Cursor>,
    limit: usize,
) -> Result<Page<TaskInfo>, Error> {
    let order = match filter.state {
        Some(state) if state.is_finished() => Order::Descending,
        _ => Order::Ascending,
    };
    let entries = queue.entries();
    let read = async |template| match order {
        Order::Ascending => entries.page_after(template, cursor).await,
        Order::Descending => latest(entries, template, cursor, limit).await,
    };
    let [ordinary, checked] = filter.templates(queue);
    let (ordinary, checked) = tokio::try_join!(read(ordinary), read(checked))?;
    let mut skipped = Skipped::new(entries);
    let verify = |found: FoundVersion| {
        let verified = match found.tuple.arity() {
            tuple::FIELDS => queue.verify(&found).map(Box::new).map(Listed::Ordinary),
            _ => Entry::verify(queue, &found)
                .map(Box::new)
                .map(Listed::Checked),
        };
        skipped.keep_valid(found.signer, verified)
    };
    let Page { items, next } = ordinary.merge(checked, order).take(order, limit, verify);
    let describe = async |listed| {
        let found = match listed {
            Listed::Ordinary(stored) if queue.is_superseded(&stored).await? => None,
            Listed::Ordinary(stored) => Some(Found::Ordinary(stored)),
            Listed::Checked(entry) => Found::settled(queue, *entry).await?,
        };
        Ok::<_, Error>(found.map(|found| found.info(queue)))
    };
    let described = stream::iter(items).map(describe).buffered(CHECKED_AT_ONCE);
    let described: Vec<_> = described.try_collect().await?;
    let items = described.into_iter().flatten().collect();
    Ok(Page { items, next })
}

/// Returns the last matches at or below a cursor. The rank of a finished task is a time.
async fn latest(
    entries: &Entries,
    template: Template,
    cursor: Option<Cursor>,
    limit: usize,
) -> Result<Positioned<FoundVersion>, Error> {
    let any_id = key::id(&entries.name, "", 0);
    let head_at = |unix_ms: u64| {
        let rank = tuple::rank(0, unix_ms.saturating_mul(PLACES_PER_MS));
        rank::position(&any_id, Some(rank)).head()
    };
    let mut search = Backward::new(cursor, limit, head_at(FIRST_LOOKBACK_MS) - head_at(0));
    while !search.is_done() {
        let after = search.next_probe(head_at(now_ms()));
        search.on_page(after, entries.page_after(template.clone(), after).await?);
        calls::note_progress();
    }
    Ok(search.into_page())
}

impl TaskFilter {
    /// Returns the filter for the tasks in this state. Assign further conditions to its fields.
    pub fn in_state(state: impl Into<Option<TaskState>>) -> Self {
        Self {
            state: state.into(),
            ..Self::default()
        }
    }

    /// Returns the templates for ordinary tasks and for checked tasks.
    fn templates(&self, queue: &Queue) -> [Template; 2] {
        let mut ordinary = queue.tasks([]);
        let mut checked = entry::in_queue(queue, []);
        if let Some(job) = &self.job {
            let group = Group::Job(job.clone());
            ordinary = queue.tasks([(Position::Group, group_field(Some(&group)))]);
            checked = entry::in_group(queue, &group);
        }
        if let Some(submitter) = self.submitter {
            ordinary.origin = Origin::Creator(submitter);
            checked.origin = Origin::Author(submitter);
        }
        [ordinary, checked].map(|mut template| {
            if let Some(state) = self.state {
                template.patterns[Position::State as usize] = Pattern::Exact(state.name().into());
            }
            if let Some(prefix) = &self.id_prefix {
                template.patterns[Position::Id as usize] = Pattern::Prefix(prefix.clone());
            }
            template
        })
    }
}
