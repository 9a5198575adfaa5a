//! Passes the pages and events of watches to their [checks](crate::sim::checks::watch_check). Each
//! client has at most one watch.

use bts_core::client::{Input, WatchEvent};
use bts_core::ids::ReplicaId;
use bts_core::message::JournalPage;

use crate::kit::node::Node;
use crate::sim::checks::watch_check::WatchCheck;
use crate::sim::environment::events::{Event, Notice};
use crate::sim::world::World;

/// Time limit for a watch to start, or to deliver the changes so far, in microseconds.
const TIMEOUT_US: u64 = 60_000_000;

impl World {
    /// Returns the watch of a client.
    pub fn watch(&mut self, client: usize) -> &mut WatchCheck {
        self.watches
            .get_mut(&client)
            .expect("the client has begun a watch")
    }

    /// Checks that each running watch starts, and delivers all changes so far or warns. Then
    /// cancels the watch.
    pub fn end_watches(&mut self) {
        for client in self.watches.keys().copied().collect::<Vec<_>>() {
            let handle = self.watch(client).handle;
            let has_ended = |world: &Self| {
                world.outcome(handle).is_some() || !world.is_alive(Node::Client(client))
            };
            let due = self.watches[&client].due(&self.contents, |id| self.is_acknowledged(id));
            let lacking = |world: &Self| {
                due.iter()
                    .find(|change| !world.watches[&client].covers(change))
            };
            let is_complete = |world: &Self| {
                world.watches[&client].started_us.is_some() && lacking(world).is_none()
            };
            if self.run_until(TIMEOUT_US, |world| has_ended(world) || is_complete(world)) {
                self.cancel(handle);
            } else if self.violations().is_empty() {
                self.violation(format!(
                    "the watch of c{client} does not start, or lacks {:?}",
                    lacking(self)
                ));
            }
        }
    }

    /// Notes a page that a client receives. A correct replica has a gap only if it has dropped
    /// removals or log records.
    pub(crate) fn on_journal(&mut self, client: usize, from: ReplicaId, page: &JournalPage) {
        let Some(watch) = self
            .watches
            .get_mut(&client)
            .filter(|_| self.replicas[&from].correct)
        else {
            return;
        };
        watch.on_page(from, page);
        if page.has_gap {
            let stored = self.contents.stored.values();
            let removals = stored.filter(|stored| self.contents.removed.contains_key(&stored.id));
            let coverage = &mut self.observer.coverage;
            if removals.count() > self.setup.limits.journal_removals {
                coverage.mark("gap in a full journal");
            } else if coverage.count("restart with a shortened log") > 0 {
                coverage.mark("gap after a restart");
            } else {
                self.violation(format!("{from} reports a gap without a cause"));
            }
        }
    }

    pub(crate) fn on_watched(&mut self, client: usize, event: &WatchEvent) {
        let now_us = self.now_us();
        self.trace(|| format!("c{client} sees {event:?}"));
        let faulty = self.replicas.values().filter(|node| !node.correct).count();
        let watch = self
            .watches
            .get_mut(&client)
            .expect("only watches have events");
        let (consumed, at_us) = (Input::Consumed(watch.handle, 1), now_us + watch.consumes_us);
        match watch.on_event(now_us, event, &self.contents, faulty) {
            Ok(mark) => self.observer.coverage.mark(mark),
            Err(why) => self.violation(format!("the watch of c{client} {why}: {event:?}")),
        }
        self.plan(
            at_us,
            Event::Notice(Node::Client(client), Notice::Client(consumed)),
        );
    }
}
