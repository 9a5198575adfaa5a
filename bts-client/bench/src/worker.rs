//! A worker. It calls operations one after the other, and measures them. If a history is requested, the worker also records its
//! operations on tuples.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crate::history::{Argument, Op};
use bts_client::{Config, Error, Space, Template, Tuple};
use tokio::sync::Notify;

use crate::histogram::Histogram;
use crate::recorder::{Answer, Call, HistoryRecorder};
use crate::tuples::{Tag, tuple};

/// How long a worker waits for a tuple, unless the command line has a timeout.
const TAKE_TIMEOUT: Duration = Duration::from_secs(120);

/// The interval in which operations are measured.
#[derive(Debug)]
pub(crate) struct Clock {
    /// Operations that end earlier do not count.
    pub(crate) from: Instant,
    /// The end of the measurement, unless it is stopped earlier.
    until: Instant,
    stopped: OnceLock<Instant>,
    stopping: Notify,
}

impl Clock {
    pub(crate) fn new(warm_up: Duration, measured: Duration) -> Self {
        let from = Instant::now() + warm_up;
        Self {
            from,
            until: from + measured,
            stopped: OnceLock::new(),
            stopping: Notify::new(),
        }
    }

    /// Ends the measurement early, because a worker has failed or has nothing left to do.
    pub(crate) fn stop(&self) {
        self.stopped.get_or_init(|| Instant::now().min(self.until));
        self.stopping.notify_waiters();
    }

    pub(crate) fn is_over(&self) -> bool {
        self.stopped.get().is_some() || Instant::now() >= self.until
    }

    /// Waits until the measurement ends, and returns the time of its end.
    pub(crate) async fn over(&self) -> Instant {
        // Created before the check, so that it cannot miss a notification.
        let stopping = self.stopping.notified();
        if !self.is_over() {
            tokio::select! {
                () = tokio::time::sleep_until(self.until.into()) => {}
                () = stopping => {}
            }
        }
        self.end()
    }

    fn end(&self) -> Instant {
        self.stopped.get().copied().unwrap_or(self.until)
    }
}

/// The state that all workers share.
#[derive(Debug)]
pub(crate) struct Common {
    /// The number of the next tuple.
    pub(crate) numbers: AtomicU64,
    pub(crate) size: u32,
    /// Whether the command line has a timeout.
    pub(crate) has_timeout: bool,
    pub(crate) recorder: Option<HistoryRecorder>,
}

#[derive(Clone, Debug)]
pub(crate) struct Worker {
    pub(crate) client: usize,
    pub(crate) config: Config,
    pub(crate) space: Space,
    pub(crate) common: Arc<Common>,
    pub(crate) clock: Arc<Clock>,
    pub(crate) latencies: Histogram,
}

impl Worker {
    /// Counts an operation that ends now, if it ends within the measured interval.
    pub(crate) fn count(&mut self, began: Instant) {
        let ended = Instant::now();
        if ended >= self.clock.from && ended <= self.clock.end() {
            self.latencies.add(ended - began);
        }
    }

    /// Returns a tuple with a new number.
    pub(crate) fn new_tuple(&self, tag: Tag, queue: usize) -> Tuple {
        let number = self.common.numbers.fetch_add(1, Ordering::Relaxed);
        tuple(tag, queue, number, self.common.size)
    }

    pub(crate) async fn out(&self, tuple: Tuple) -> Result<(), Error> {
        let began = Instant::now();
        let written = self.space.out(&tuple).await;
        self.record(Op::Out, Argument::Tuple(tuple), began, || match &written {
            Ok(id) => Answer::Written(id.clone()),
            Err(_) => Answer::Unknown,
        });
        written.map(drop)
    }

    pub(crate) async fn rdp(&self, template: &Template) -> Result<Option<Tuple>, Error> {
        let began = Instant::now();
        let found = self.space.rdp(template).await;
        self.record_found(Op::Rdp, template, began, &found);
        found
    }

    pub(crate) async fn inp(&self, template: &Template) -> Result<Option<Tuple>, Error> {
        let began = Instant::now();
        let found = self.space.inp(template).await;
        self.record_found(Op::Inp, template, began, &found);
        found
    }

    pub(crate) async fn take(&self, template: &Template) -> Result<Tuple, Error> {
        let began = Instant::now();
        // Other workers may have to write a tuple first.
        let taken = match self.common.has_timeout {
            true => self.space.take(template).await,
            false => self.space.with_timeout(TAKE_TIMEOUT).take(template).await,
        };
        self.record(Op::In, Argument::Template(template.clone()), began, || {
            taken
                .as_ref()
                .map_or(Answer::Unknown, |it| Answer::Found(it.clone()))
        });
        taken
    }

    /// Replaces a matching tuple by `replacement`. Returns false if there is none.
    pub(crate) async fn swapp(
        &self,
        template: &Template,
        replacement: Tuple,
    ) -> Result<bool, Error> {
        let began = Instant::now();
        let puts = replacement.clone();
        let swapped = self.space.swapp(template, move |_| puts.clone()).await;
        self.record(
            Op::Swapp,
            Argument::Template(template.clone()),
            began,
            || match &swapped {
                Ok(Some(taken)) => Answer::Swapped(taken.clone(), replacement),
                Ok(None) => Answer::Nothing,
                Err(_) => Answer::Unknown,
            },
        );
        Ok(swapped?.is_some())
    }

    fn record_found(
        &self,
        op: Op,
        template: &Template,
        began: Instant,
        found: &Result<Option<Tuple>, Error>,
    ) {
        let arg = Argument::Template(template.clone());
        self.record(op, arg, began, || match found {
            Ok(Some(tuple)) => Answer::Found(tuple.clone()),
            Ok(None) => Answer::Nothing,
            Err(_) => Answer::Unknown,
        });
    }

    fn record(&self, op: Op, arg: Argument, began: Instant, answer: impl FnOnce() -> Answer) {
        if let Some(recorder) = &self.common.recorder {
            recorder.record(Call {
                client: self.client,
                op,
                arg,
                began,
                answer: answer(),
            });
        }
    }
}
