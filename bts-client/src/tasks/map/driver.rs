//! Passes events to the submitter, and executes its effects.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::{self, BoxStream, FuturesUnordered};
use futures_util::{FutureExt, StreamExt};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, sleep};

use super::requests;
use super::results::News;
use super::submitter::{Effect, Event, Input, Lifetime, Output, Submitter, TaskNumber};
use crate::access::now_ms;
use crate::error::Error;
use crate::failed::Failed;
use crate::host;
use crate::tasks::Tasks;
use crate::tasks::found::Found;
use crate::tasks::work::Scope;
use crate::tuple::Field;

pub(super) type Inputs = BoxStream<'static, Vec<Result<Input, Failed>>>;
/// Events that no effect has caused.
pub(super) type Observations = BoxStream<'static, Result<Event, Error>>;

pub(super) struct Driver {
    /// Has no timeout.
    pub(super) tasks: Tasks<Field, Field>,
    pub(super) submitter: Submitter,
    pub(super) news: Arc<News>,
    /// One future for each effect that has no answer yet.
    requests: FuturesUnordered<BoxFuture<'static, Result<Answer, Error>>>,
    /// What owned tasks need until their removal.
    held: BTreeMap<TaskNumber, Held>,
    waits_because: Option<&'static str>,
}

#[derive(Default)]
struct Held {
    room: Option<OwnedSemaphorePermit>,
    finished: Option<Found>,
}

type Answer = (Event, Held);

impl Driver {
    pub(super) fn new(mut tasks: Tasks<Field, Field>, lifetime: Lifetime) -> Self {
        tasks.queue = tasks.queue.without_timeout();
        let mut template = tasks.new_task(false.into());
        template.terms.form = tasks.queue.files.form();
        let random = StdRng::seed_from_u64(host::random());
        Self {
            tasks,
            submitter: Submitter::new(lifetime, template, random),
            news: Arc::default(),
            requests: FuturesUnordered::new(),
            held: BTreeMap::new(),
            waits_because: None,
        }
    }

    pub(super) fn handle(&mut self, event: Event) {
        self.submitter.handle(now_ms(), event);
    }

    /// Runs until each input of a job has its task.
    pub(super) async fn submit(&mut self) -> Result<(), Error> {
        loop {
            self.execute_plan();
            if self.submitter.has_submitted() {
                return Ok(());
            }
            let answer = self.requests.next().await.expect("something is left to do");
            self.on_answer(answer?);
        }
    }

    /// Runs until all outputs are passed on.
    pub(super) async fn run(
        &mut self,
        mut inputs: Inputs,
        observations: Observations,
        outputs: mpsc::Sender<Output>,
    ) -> Result<(), Error> {
        let mut observations = observations.fuse();
        loop {
            self.execute_plan();
            if self.submitter.has_finished() {
                return Ok(());
            }
            let owner = self.tasks.owner.clone();
            tokio::select! {
                biased;
                Some(()) = OptionFuture::from(owner.as_ref().map(|owner| owner.lost())) => {
                    self.begin_again().await?;
                }
                Ok(permit) = outputs.reserve(), if self.submitter.has_next_output() => {
                    permit.send(self.submitter.next_output().expect("the branch has checked it"));
                }
                chunk = inputs.next(), if self.submitter.wants_inputs() => self.on_inputs(chunk),
                Some(answer) = self.requests.next() => self.on_answer(answer?),
                Some(event) = observations.next() => self.handle(event?),
            }
        }
    }

    /// Yields the number of slots that serve this scope, again and again.
    pub(super) fn slot_counts(&self, scope: Scope) -> Observations {
        let shared = Arc::new((self.tasks.queue.clone(), scope, Arc::clone(&self.news)));
        let count = move |(pause, mut same_since)| {
            let shared = Arc::clone(&shared);
            async move {
                let (queue, scope, news) = &*shared;
                sleep(pause).await;
                let (slots, pause) = news.count_slots(queue, scope, &mut same_since).await?;
                Ok(Some((Event::Slots(slots), (pause, same_since))))
            }
        };
        stream::try_unfold((Duration::ZERO, Instant::now()), count).boxed()
    }

    /// Drops all requests.
    pub(super) fn into_tasks(self) -> Tasks<Field, Field> {
        self.tasks
    }

    fn on_inputs(&mut self, chunk: Option<Vec<Result<Input, Failed>>>) {
        let Some(chunk) = chunk else {
            return self.handle(Event::InputsEnded);
        };
        let now = now_ms();
        for input in chunk {
            self.submitter.handle(now, Event::Input(input));
        }
    }

    fn on_answer(&mut self, (event, Held { room, finished }): Answer) {
        match (&self.tasks.owner, &event) {
            // A task that has ended with its owner is pushed again.
            (Some(owner), _) if owner.is_lost() => return,
            (Some(_), Event::Pushed(number, Ok(_))) => {
                self.held.entry(*number).or_default().room = room;
            }
            (Some(_), Event::Collected(number, _)) => {
                self.held.entry(*number).or_default().finished = finished;
            }
            _ => {}
        }
        self.handle(event);
    }

    async fn begin_again(&mut self) -> Result<(), Error> {
        self.log(
            "pushes its inputs again",
            "they have ended with their owner",
        );
        self.requests.clear();
        self.held.clear();
        self.handle(Event::OwnerLost);
        self.tasks = self.tasks.owned().await?;
        Ok(())
    }

    fn execute_plan(&mut self) {
        let plan = self.submitter.plan();
        for (effect, reason) in plan.effects {
            self.log(&effect, reason);
            let request = self.request(effect);
            self.requests.push(request);
        }
        if std::mem::replace(&mut self.waits_because, plan.waits_because) != plan.waits_because
            && let Some(reason) = plan.waits_because
        {
            self.log("pushes no further task", reason);
        }
        self.news
            .raise_progress(self.submitter.done, self.submitter.failed);
    }

    fn request(&mut self, effect: Effect) -> BoxFuture<'static, Result<Answer, Error>> {
        let tasks = self.tasks.clone();
        let mut held = Held::default();
        match effect {
            Effect::Push(number, mut task) => {
                let fresh = tasks.new_task(false.into());
                task.id = fresh.id;
                task.history.place = fresh.history.place;
                task.terms.parent = fresh.terms.parent;
                let pushing = async move {
                    let pushed = match requests::push(&tasks, *task).await {
                        Ok((queued, room)) => {
                            held.room = room;
                            Ok(queued)
                        }
                        Err(error) => Err(requests::failure_of_push(error)?),
                    };
                    Ok((Event::Pushed(number, pushed), held))
                };
                pushing.boxed()
            }
            Effect::Collect(number, task, input) => {
                let news = Arc::clone(&self.news);
                let collecting = async move {
                    let collected = requests::collect(&tasks, &task.target, &input, &news);
                    let (report, finished) = collected.await?;
                    held.finished = finished;
                    Ok((Event::Collected(number, report), held))
                };
                collecting.boxed()
            }
            Effect::Remove(number, task, removal) => {
                held = self.held.remove(&number).unwrap_or_default();
                let removing = async move {
                    requests::remove(&tasks.queue, &task, held.finished.take(), removal).await?;
                    Ok((Event::Removed(number), held))
                };
                removing.boxed()
            }
        }
    }

    fn log(&self, decision: impl std::fmt::Display, reason: &str) {
        let queue = self.tasks.name();
        tracing::debug!(queue, "the submitter {decision}, because {reason}");
    }
}
