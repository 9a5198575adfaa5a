//! Executes the requests of the scheduler.

use std::future::ready;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bts_core::client::{Reserved, TakeCallback};
use bts_core::ids::PublicKey;
use bts_core::message::FoundVersion;
use bts_core::template::{Origin, Pattern, Template};
use futures_util::future::{select_all, try_join_all};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep};

use super::context::{ClaimScope, Context};
use super::scheduler::{
    Admitted, COUNTED_BY, Probe, QuotaRequest, QuotaResponse, Search, Searched, Usage, key_in,
};
use super::sizes::{self, Fitting};
use super::sources::Source;
use crate::access::now_ms;
use crate::entries::TakeOutcome;
use crate::error::Error;
use crate::runtime::clock::uptime;
use crate::runtime::mutex::lock;
use crate::space::Space;
use crate::tasks::record::tuple::{self, Phase, Position, Stage, VERSION};
use crate::tasks::store::presence::WorkerInfo;
use crate::tasks::store::{
    CONCURRENT, Queue, Stored, acknowledgements, is_temporary, polling, presence, validated,
    with_retry,
};
use crate::tuple::Field;

/// The minimum interval between listings, for a worker that has to list its tasks.
const LIST_EVERY: Duration = Duration::from_secs(1);
/// The minimum polling interval while the queue has tasks that are too large for the worker.
const COUNT_EVERY: Duration = Duration::from_millis(400);
const EXPIRE_EVERY: Duration = Duration::from_secs(3600);

/// Runs a search. Returns the answer, and the reserved versions.
pub(super) async fn search(
    worker: &Context,
    search: Search,
) -> Result<(Searched, Vec<FoundVersion>), Error> {
    let queue = worker.queue();
    let reserved = match search {
        Search::Reserve {
            count,
            has_lost_a_race,
        } => reserve_in_turn(worker, count, has_lost_a_race).await?,
        Search::ReserveFrom(sources) => Box::pin(reserve_from(worker, sources)).await?,
        Search::ListWorkers => {
            let workers = Box::pin(presence::list(&queue.space, Some(&queue.name))).await?;
            let failed = lock(&worker.latest_failure);
            let could_help = |other: &&WorkerInfo| {
                let is_rival = other.name != worker.name && !other.is_failing;
                is_rival && failed.as_ref().is_some_and(|task| other.could_run(task))
            };
            let others = workers.iter().filter(could_help);
            let finished = others
                .map(|other| other.finished)
                .reduce(u64::saturating_add);
            return Ok((Searched::Workers(finished), Vec::new()));
        }
    };
    let answer = Searched::Reserved {
        needs: reserved.found.iter().map(sizes::needs_of).collect(),
        was_contended: reserved.was_contended,
    };
    Ok((answer, reserved.found))
}

pub(super) async fn run_quota_request(
    worker: &Context,
    request: QuotaRequest,
) -> Result<QuotaResponse, Error> {
    let queue = worker.queue();
    match request {
        QuotaRequest::Count => Ok(QuotaResponse::Counted(with_retry(|| count(queue)).await?)),
        QuotaRequest::Scan => {
            let (usage, submitters) = tokio::try_join!(count(queue), submitters(worker))?;
            Ok(QuotaResponse::Scanned(usage, submitters))
        }
        QuotaRequest::Drop {
            queue: name,
            results,
        } => {
            // After an interruption, the next count shows what is left to do.
            let has_more = match evict_oldest(worker, &name, results).await {
                Err(error) if is_temporary(&error) => true,
                dropped => dropped?,
            };
            Ok(QuotaResponse::Dropped { has_more })
        }
        QuotaRequest::DropRead(evictions) => {
            let mut has_more = false;
            for eviction in &evictions {
                match acknowledgements::evict(&queue.space, eviction).await {
                    Err(error) if is_temporary(&error) => has_more = true,
                    evicted => has_more |= evicted?,
                }
            }
            Ok(QuotaResponse::Dropped { has_more })
        }
    }
}

/// Removes the results that were read long ago.
pub(super) async fn keep_removing_expired(space: &Space) -> ! {
    loop {
        if let Err(error) = acknowledgements::remove_expired(space).await {
            tracing::debug!(%error, "cannot remove the results that were read long ago");
        }
        sleep(EXPIRE_EVERY).await;
    }
}

pub(super) async fn probe(worker: &Context, probe: Probe) -> Result<bool, Error> {
    match probe {
        // List twice, because a listing misses a task that a worker claims meanwhile.
        Probe::Unfinished if worker.setup.scope.has_others() => {
            Ok(has_unfinished(worker).await? || has_unfinished(worker).await?)
        }
        Probe::Unfinished => {
            let has_task = |source| {
                let unfinished = worker.in_scope(source, Position::Phase, Phase::Open);
                worker.queue().may_take_a_task(unfinished)
            };
            Ok(ask_all(worker, has_task).await?.contains(&true))
        }
        // The first check misses a task that this worker claims meanwhile. By the end of the second
        // check, the scheduler knows of that claim.
        Probe::Claimable => {
            let probe = || ask_all(worker, |source| has_claimable(worker, source));
            Ok(probe().await?.contains(&true) || probe().await?.contains(&true))
        }
    }
}

fn claimable(worker: &Context, source: Source) -> Template {
    worker.in_scope(source, Position::Stage, Stage::Claimable)
}

/// Runs a read for all sources of the worker concurrently.
async fn ask_all<V, F: Future<Output = Result<V, Error>>>(
    worker: &Context,
    read: impl Fn(Source) -> F,
) -> Result<Vec<V>, Error> {
    let sources = lock(&worker.sources).all();
    try_join_all(sources.into_iter().map(read)).await
}

/// Reserves up to `count` tasks of one source. Waits if no source has a task.
async fn reserve_in_turn(
    worker: &Context,
    count: usize,
    has_lost_a_race: bool,
) -> Result<Reserved, Error> {
    let sources = || lock(&worker.sources);
    let due = sources().due(uptime());
    if !due.is_empty() {
        let poll = async |source| {
            let found = worker
                .queue()
                .find_takeable(claimable(worker, source))
                .await?;
            Ok::<_, Error>(found.map(|_| source))
        };
        let polled = try_join_all(due.into_iter().map(poll)).await?;
        sources().on_polled(uptime(), polled.into_iter().flatten().collect());
    }
    let reserve_from = |source, waits| {
        let template = claimable(worker, source);
        Box::pin(async move {
            let reserved = reserve(worker, source, template, waits, count, has_lost_a_race).await?;
            sources().on_reserved(source, reserved.found.len());
            Ok(reserved)
        })
    };
    loop {
        let Some(source) = sources().next() else {
            break;
        };
        let reserved = reserve_from(source, false).await?;
        if !reserved.found.is_empty() {
            return Ok(reserved);
        }
    }
    let all = sources().all();
    let (first, ..) = select_all(all.into_iter().map(|source| reserve_from(source, true))).await;
    first
}

/// Reserves up to `count` matches that fit into the worker (R-4.3d).
async fn reserve(
    worker: &Context,
    source: Source,
    template: Template,
    waits: bool,
    count: usize,
    has_lost_a_race: bool,
) -> Result<Reserved, Error> {
    let fits = |found: &FoundVersion| sizes::fits(worker, found);
    let sources = || lock(&worker.sources);
    loop {
        if !sources().with_larger_tasks.contains(&source) {
            let reserving = reserve_any(worker, template.clone(), waits, count, has_lost_a_race);
            let mut reserved = reserving.await?;
            if reserved.found.iter().all(fits) {
                return Ok(reserved);
            }
            sources().with_larger_tasks.insert(source);
            reserved.found.retain(fits);
            if !reserved.found.is_empty() {
                return Ok(reserved);
            }
        }
        let began = Instant::now();
        match Box::pin(sizes::find_fitting(worker, &template)).await? {
            Fitting::All => {
                sources().with_larger_tasks.remove(&source);
            }
            Fitting::Oldest(oldest, class) => {
                let reserving = reserve_any(worker, class, false, count, has_lost_a_race);
                let mut reserved = Box::pin(reserving).await?;
                reserved.found.retain(fits);
                if reserved.found.is_empty() {
                    reserved.found.push(*oldest);
                }
                return Ok(reserved);
            }
            Fitting::Nothing if !waits => return Ok(Reserved::default()),
            Fitting::Nothing => sleep(polling::pause_after(began.elapsed(), COUNT_EVERY)).await,
        }
    }
}

/// Works like [`reserve`] for tasks of any size. The local worker of a job skips the tasks whose
/// inputs are not in its run.
async fn reserve_any(
    worker: &Context,
    template: Template,
    waits: bool,
    count: usize,
    has_lost_a_race: bool,
) -> Result<Reserved, Error> {
    let entries = worker.queue().entries();
    let scope = &worker.setup.scope;
    let ClaimScope::Job(job) = scope else {
        return entries
            .reserve(template, waits, count, has_lost_a_race)
            .await;
    };
    let is_own = |found: &FoundVersion| scope.may_include(found);
    if !scope.has_others() {
        let reserving = entries.reserve(template.clone(), waits, count, has_lost_a_race);
        let reserved = reserving.await?;
        if reserved.found.iter().all(is_own) {
            return Ok(reserved);
        }
        job.has_others.store(true, Ordering::Relaxed);
    }
    loop {
        let began = Instant::now();
        let listed = entries.list(template.clone());
        let own = listed.try_filter(|found| ready(entries.may_take(found) && is_own(found)));
        let found: Vec<_> = Box::pin(own.take(count).try_collect()).await?;
        if !found.is_empty() || !waits {
            return Ok(Reserved {
                found,
                ..Reserved::default()
            });
        }
        sleep(polling::pause_after(began.elapsed(), LIST_EVERY)).await;
    }
}

async fn reserve_from(
    worker: &Context,
    sources: Vec<(PublicKey, Admitted)>,
) -> Result<Reserved, Error> {
    let queue = worker.queue();
    for (submitter, admitted) in sources.into_iter().filter(|(key, _)| queue.serves(*key)) {
        let source = Source::Submitter(submitter);
        let mut template = claimable(worker, source);
        if admitted == Admitted::Own {
            template = template.with_origin(Origin::Author(queue.me()));
            template.patterns[Position::Submitter as usize] =
                Pattern::Exact(Field::Bytes(submitter.0.into()));
        }
        let reserved = reserve(worker, source, template, false, 1, false).await?;
        if !reserved.found.is_empty() {
            return Ok(reserved);
        }
    }
    Ok(Reserved::default())
}

/// Counts only the tasks whose author is this client key, so that no other client can mislead the
/// worker.
async fn count(queue: &Queue) -> Result<Usage, Error> {
    let all = tuple::template([(Position::Version, VERSION.into())]);
    let own = all.with_origin(Origin::Author(queue.me()));
    let by = COUNTED_BY.map(|position| position as u8).into();
    Ok(Usage::of(&queue.entries().count(own, by).await?))
}

/// Returns the submitters that have claimable tasks.
async fn submitters(worker: &Context) -> Result<Vec<PublicKey>, Error> {
    let queue = worker.queue();
    let by_submitter = [Position::Submitter as u8];
    let verify = |found: &FoundVersion| queue.verify(found).map(drop);
    let count = |source| {
        validated::count(
            queue.entries(),
            claimable(worker, source),
            &by_submitter,
            verify,
        )
    };
    let waiting = ask_all(worker, count).await?;
    let keys = waiting
        .iter()
        .flatten()
        .filter_map(|(values, _)| key_in(values.first()?));
    Ok(keys.filter(|key| queue.admits(*key)).collect())
}

/// Evicts this many results. Returns false if there were fewer.
async fn evict_oldest(worker: &Context, queue: &str, results: u64) -> Result<bool, Error> {
    let queue = Queue::new(&worker.queue().space, queue);
    let droppable = queue.work([(Position::Stage, Stage::Droppable.into())]);
    let own = droppable.with_origin(Origin::Author(queue.me()));
    // Use takes, which avoid each other, because workers that evict concurrently would compete for
    // the versions of a listing.
    let take = |_| {
        queue
            .entries()
            .take(own.clone(), false, TakeCallback::any())
    };
    let takes = stream::iter(0..results).map(take);
    let taken: Vec<_> = takes.buffer_unordered(CONCURRENT / 4).try_collect().await?;
    Ok(!taken
        .iter()
        .any(|taken| matches!(taken, TakeOutcome::Absent)))
}

/// Returns whether the worker could claim a task that has not just been declined.
async fn has_claimable(worker: &Context, source: Source) -> Result<bool, Error> {
    let queue = worker.queue();
    let template = claimable(worker, source);
    // Many tasks may be restricted to other workers.
    if queue.find_takeable(template.clone()).await?.is_none() {
        return Ok(false);
    }
    let listed = queue.list(template);
    let total = worker.settings.total();
    let is_claimable = |stored: &Stored| {
        let task = &stored.task;
        queue.may_take(stored) && worker.setup.scope.includes(task) && task.needs().fits_into(total)
    };
    let mut offered = pin!(listed.try_filter(|stored| ready(is_claimable(stored))));
    // Declined tasks come last.
    let first = offered.try_next().await?;
    Ok(first.is_some_and(|stored| !stored.task.is_declined_at(now_ms())))
}

async fn has_unfinished(worker: &Context) -> Result<bool, Error> {
    let queue = worker.queue();
    let listed = worker.setup.scope.list(queue, Position::Phase, Phase::Open);
    Box::pin(listed.try_any(|stored| ready(queue.may_take(&stored)))).await
}
