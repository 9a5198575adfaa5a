//! Forwards the `tracing` events of the Rust client to Python's logger `bts`.
//!
//! Because Rust's threads never enter Python, the events are buffered in a queue. Each Python
//! thread drains the queue while it waits for a call.

use std::fmt::{Debug, Write};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{LazyLock, Mutex, Once, OnceLock};
use std::task::Waker;

use bts_client::text::escape_lines;
use pyo3::prelude::*;
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

use crate::mutex::lock;

/// The capacity of the queue. Further events are dropped until Python drains it.
const EVENTS_MAX: usize = 10_000;

/// The level of the logger, as Python numbers it.
static LEVEL: AtomicU32 = AtomicU32::new(u32::MAX);
static HAS_EVENTS: AtomicBool = AtomicBool::new(false);
static FIRST_QUEUE: LazyLock<Queue> = LazyLock::new(Queue::new);

/// The events of one process. A forked process needs its own queue, because a thread that did not
/// survive the fork may hold the locks of the parent's queue.
struct Queue {
    process: u32,
    events: Mutex<Vec<(u32, String)>>,
    /// The event loops to wake on an event, by the descriptors of their sockets.
    event_loops: Mutex<Vec<(i32, Waker)>>,
    after_fork: OnceLock<Box<Queue>>,
}

struct ToPython;

/// Adopts the current level of the logger. If `RUST_LOG` is set, the events go to standard error
/// instead, as in `bts`.
pub(crate) fn follow_logger(py: Python<'_>) -> PyResult<()> {
    static SUBSCRIBED: Once = Once::new();
    SUBSCRIBED.call_once(|| {
        LazyLock::force(&FIRST_QUEUE);
        if std::env::var_os("RUST_LOG").is_some() {
            return bts_command::log_to_stderr("warn");
        }
        let subscriber = tracing_subscriber::registry().with(ToPython);
        let _ = tracing::subscriber::set_global_default(subscriber);
    });
    let level = logger(py)?.call_method0("getEffectiveLevel")?;
    LEVEL.store(level.extract()?, Ordering::Relaxed);
    Ok(())
}

/// Logs the queued events.
pub(crate) fn flush(py: Python<'_>) -> PyResult<()> {
    if !HAS_EVENTS.swap(false, Ordering::AcqRel) {
        return Ok(());
    }
    let events = std::mem::take(&mut *lock(&Queue::own().events));
    let logger = logger(py)?;
    for (level, text) in events {
        logger.call_method1("log", (level, "%s", text))?;
    }
    Ok(())
}

/// Registers an event loop, which events then wake so that it calls [`flush`].
pub(crate) fn notify(event_loop: i32, waker: Waker) {
    lock(&Queue::own().event_loops).push((event_loop, waker));
}

/// Unregisters an event loop that has ended.
pub(crate) fn forget(event_loop: i32) {
    lock(&Queue::own().event_loops).retain(|(known, _)| *known != event_loop);
}

fn logger(py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
    py.import("logging")?.call_method1("getLogger", ("bts",))
}

fn level_of(metadata: &Metadata<'_>) -> u32 {
    match *metadata.level() {
        Level::ERROR => 40,
        Level::WARN => 30,
        Level::INFO => 20,
        _ => 10,
    }
}

impl Queue {
    fn new() -> Self {
        Self {
            process: std::process::id(),
            events: Mutex::default(),
            event_loops: Mutex::default(),
            after_fork: OnceLock::new(),
        }
    }

    fn own() -> &'static Self {
        let mut queue = &*FIRST_QUEUE;
        while queue.process != std::process::id() {
            queue = queue.after_fork.get_or_init(|| Box::new(Self::new()));
        }
        queue
    }
}

impl<S: Subscriber> Layer<S> for ToPython {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if metadata.is_event() && metadata.target().starts_with("bts_") {
            Interest::sometimes()
        } else {
            Interest::never()
        }
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::DEBUG)
    }

    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        level_of(metadata) >= LEVEL.load(Ordering::Relaxed)
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut text = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            let _ = match field.name() {
                "message" => write!(text, "{value:?}"),
                name => write!(text, " {name}={value:?}"),
            };
        });
        let queue = Queue::own();
        let mut events = lock(&queue.events);
        let is_first = events.is_empty();
        if events.len() < EVENTS_MAX {
            events.push((level_of(event.metadata()), escape_lines(&text)));
        }
        drop(events);
        HAS_EVENTS.store(true, Ordering::Release);
        if is_first {
            let event_loops = lock(&queue.event_loops);
            event_loops
                .iter()
                .for_each(|(_, waker)| waker.wake_by_ref());
        }
    }
}
