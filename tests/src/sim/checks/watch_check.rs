//! Checks the events of one watch against the contents that correct replicas have
//! logged. In this file a *change* is the write or the removal of a tuple, and a watch *warns* by
//! reporting `Missed`.

use std::collections::BTreeSet;
use std::sync::Arc;

use bts_core::client::{Handle, Op, WatchEvent};
use bts_core::configuration::Configuration;
use bts_core::content::Attributes;
use bts_core::ids::{PublicKey, ReplicaId, SpaceName, VersionId};
use bts_core::message::JournalChange::{Taken, Written};
use bts_core::message::{JournalEvent, JournalPage};
use bts_core::template::Template;

use super::contents::{Contents, Stored};

/// Minimum time that a client waits for further reports of a change, in microseconds, even if its
/// clock is fast.
const REPORTS_WITHIN_US: u64 = 1_900_000;

#[derive(Debug)]
pub struct WatchCheck {
    pub handle: Handle,
    pub delivered: Vec<JournalEvent>,
    pub started_us: Option<u64>,
    /// When the watch last said `Missed`.
    pub missed_us: Option<u64>,
    /// How long the application needs to consume an event.
    pub consumes_us: u64,
    configuration: Arc<Configuration>,
    client: PublicKey,
    space: SpaceName,
    template: Template,
    with_existing: bool,
    with_taken: bool,
    /// The correct replicas that have answered.
    answered: BTreeSet<ReplicaId>,
    /// The correct replicas that have reported a gap or the return of a lease, or answered after
    /// the start.
    gaps: BTreeSet<ReplicaId>,
    /// The changes that correct replicas have reported.
    reported: Vec<JournalEvent>,
    /// Whether the watch must still report `Missed` for a reconfiguration.
    is_interrupted: bool,
    /// When the watch last resumed after a reconfiguration, and how many changes it had delivered
    /// by then.
    resumed: (u64, usize),
}

impl WatchCheck {
    /// Returns `None` if the operation is not a watch.
    pub(crate) fn of(
        op: &Op,
        handle: Handle,
        client: PublicKey,
        configuration: &Arc<Configuration>,
    ) -> Option<Self> {
        let Op::Watch {
            space,
            template,
            with_existing,
            with_taken,
        } = op
        else {
            return None;
        };
        Some(Self {
            handle,
            delivered: Vec::new(),
            started_us: None,
            missed_us: None,
            consumes_us: 0,
            configuration: Arc::clone(configuration),
            client,
            space: space.clone(),
            template: template.clone(),
            with_existing: *with_existing,
            with_taken: *with_taken,
            answered: BTreeSet::new(),
            gaps: BTreeSet::new(),
            reported: Vec::new(),
            is_interrupted: false,
            resumed: (0, 0),
        })
    }

    /// Notes that the client moves to the next configuration.
    pub(crate) fn on_reconfigured(&mut self, next: &Arc<Configuration>) {
        (self.answered, self.gaps, self.reported) = Default::default();
        self.configuration = Arc::clone(next);
        self.is_interrupted = self.started_us.is_some();
    }

    /// Notes a page that the client receives from a correct replica.
    pub(crate) fn on_page(&mut self, from: ReplicaId, page: &JournalPage) {
        let is_late =
            self.answered.insert(from) && self.started_us.is_some() && !self.is_interrupted;
        if is_late || page.has_gap {
            self.gaps.insert(from);
        }
        for change in &page.events {
            if self.reported.iter().any(|end| returns(change, end)) {
                self.gaps.insert(from);
            }
            self.reported.push(change.clone());
        }
    }

    /// Checks an event. `faulty` is the number of faulty replicas. Returns the coverage mark of the
    /// event.
    pub(crate) fn on_event(
        &mut self,
        now_us: u64,
        event: &WatchEvent,
        contents: &Contents,
        faulty: usize,
    ) -> Result<&'static str, &'static str> {
        match (event, self.started_us) {
            (WatchEvent::Started, None) => {
                self.started_us = Some(now_us);
                Ok("watch started")
            }
            (WatchEvent::Started, _) | (_, None) => Err("does not begin with exactly one Started"),
            (WatchEvent::Missed, _) if self.is_interrupted => {
                (self.is_interrupted, self.missed_us) = (false, Some(now_us));
                self.resumed = (now_us, self.delivered.len());
                Ok("watch resumed")
            }
            _ if self.is_interrupted => Err("does not warn of a change"),
            (WatchEvent::Journal(change), Some(started_us)) => {
                let stored_us = self.check_change(change, contents)?;
                let is_new = stored_us > started_us.max(self.resumed.0);
                let is_ordered =
                    is_new && self.gaps.is_empty() && now_us < stored_us + REPORTS_WITHIN_US;
                let is_first = self
                    .delivered
                    .iter()
                    .all(|delivered| delivered.id != change.id);
                self.delivered.push(change.clone());
                if change.change == Taken && is_ordered && is_first {
                    Err("delivers a removal before the write")
                } else if change.change == Taken {
                    Ok("watch sees a removal")
                } else if is_new {
                    Ok("watch sees a new tuple")
                } else {
                    Ok("watch sees an existing tuple")
                }
            }
            (WatchEvent::Missed, Some(started_us)) => {
                self.missed_us = Some(now_us);
                let gaps = self.gaps.len() + faulty;
                let is_unconfirmed = self
                    .reported
                    .iter()
                    .any(|change| !self.delivered.contains(change));
                let is_overdue = is_unconfirmed && now_us >= started_us + REPORTS_WITHIN_US;
                if gaps > self.configuration.size().faults() || (gaps > 0 && is_overdue) {
                    Ok("watch says Missed")
                } else {
                    Err("has no cause to warn")
                }
            }
        }
    }

    /// Returns the changes that the watch must deliver, or else cover by a warning, each with the
    /// time at which it happened. An `out` counts only if it was acknowledged, or if its tuple was
    /// taken.
    pub(crate) fn due(
        &self,
        contents: &Contents,
        is_acknowledged: impl Fn(&VersionId) -> bool,
    ) -> Vec<(u64, JournalEvent)> {
        let is_new = |at_us: u64| self.started_us.is_some_and(|started_us| at_us > started_us);
        let mut due = Vec::new();
        for (hash, stored) in contents
            .stored
            .iter()
            .filter(|(_, stored)| self.sees(stored))
        {
            let removed = contents
                .removed
                .get(&stored.id)
                .filter(|(of, _)| of == hash);
            let removed_us = removed.map(|(_, at_us)| *at_us);
            let change = |change| JournalEvent {
                id: stored.id.clone(),
                signer: stored.author,
                is_anonymous: stored.is_anonymous(),
                tuple: stored.new.tuple.clone(),
                change,
                leased_at_ms: Attributes::leased_at_ms(
                    stored.author,
                    stored.new.attributes.as_ref(),
                ),
            };
            let counts =
                removed.is_some() || stored.id.version() > 0 || is_acknowledged(&stored.id);
            let is_wanted = is_new(stored.at_us) || self.with_existing;
            if counts && is_wanted && removed_us.is_none_or(is_new) {
                due.push((stored.at_us, change(Written)));
            }
            let removed_us = removed_us.filter(|at_us| self.with_taken && is_new(*at_us));
            due.extend(removed_us.map(|at_us| (at_us, change(Taken))));
        }
        due
    }

    /// Returns whether the watch has delivered a change, or has warned after the change happened.
    pub(crate) fn covers(&self, (at_us, change): &(u64, JournalEvent)) -> bool {
        self.missed_us >= Some(*at_us) || self.delivered.contains(change)
    }

    /// Checks that the watch may deliver a change. Returns when the tuple was first stored.
    fn check_change(
        &self,
        change: &JournalEvent,
        contents: &Contents,
    ) -> Result<u64, &'static str> {
        // A malicious creator can sign several contents with the same tuple.
        let is_equal = |stored: &&Stored| {
            (&stored.id, stored.author) == (&change.id, change.signer)
                && stored.is_anonymous() == change.is_anonymous
                && stored.new.tuple == change.tuple
                && self.sees(stored)
        };
        let equal = contents.stored.values().filter(is_equal);
        let stored_us = equal.clone().map(|stored| stored.at_us).min();
        let stored_us =
            stored_us.ok_or("delivers a tuple that is invented, hidden or does not match")?;
        if change.change == Taken && !(self.with_taken && contents.removed.contains_key(&change.id))
        {
            return Err("delivers a removal that is invented or unwanted");
        }
        // A reconfiguration may drop a tuple that few replicas have stored. Its creator then sends
        // it again.
        let is_rewritable = change.change == Written && change.id.version() == 0;
        let delivered = &self.delivered[if is_rewritable { self.resumed.1 } else { 0 }..];
        if delivered
            .iter()
            .filter(|delivered| *delivered == change)
            .count()
            < equal.count()
        {
            Ok(stored_us)
        } else {
            Err("delivers a change twice")
        }
    }

    fn sees(&self, Stored { id, new, .. }: &Stored) -> bool {
        let policy = self.configuration.policy();
        *id.space() == self.space
            && self.template.matches(&new.tuple)
            && policy.may_read(&self.client, &self.space, new.attributes.as_ref())
    }
}

/// Returns whether `change` writes a held tuple again that `end` has removed.
fn returns(change: &JournalEvent, end: &JournalEvent) -> bool {
    (end.change, change.change) == (Taken, Written)
        && change.leased_at_ms.is_some()
        && !change.id.is_key()
        && change.id.version() > end.id.version()
        && change.id.at(0) == end.id.at(0)
        && change.leased_at_ms == end.leased_at_ms
        && change.tuple == end.tuple
}
