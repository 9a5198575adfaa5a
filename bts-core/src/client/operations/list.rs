//! Lists all entries that match: those that were present throughout, and some that came or went meanwhile.
//!
//! The client requests pages in rounds, until `q` replicas have sent their last page. Otherwise a faulty replica that always has
//! another page could keep the client busy forever.

use std::collections::BTreeMap;

use crate::client::candidates::Candidates;
use crate::client::op::Outcome;
use crate::client::replies::Refusals;
use crate::client::rtt::straggler_wait;
use crate::client::step::Step;
use crate::client::timer::Wake;
use crate::hash::Digest;
use crate::ids::{ReplicaId, RequestId, SpaceName};
use crate::limits::PAGE_ENTRIES_MAX;
use crate::message::{Candidate, ClientBody, Refused, Reply, ReplyBody};
use crate::template::Template;
use crate::time::Time;

#[derive(Debug)]
pub(in crate::client) struct List {
    space: SpaceName,
    template: Template,
    candidates: Candidates,
    /// The progress of each replica. Empty once no more pages are requested.
    pages: BTreeMap<ReplicaId, Page>,
    refusals: Refusals,
    began: Time,
    /// When the client stops waiting for stragglers. `None` until `q` replicas have finished.
    wait_until: Option<Time>,
}

/// The progress of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Page {
    /// The client has requested the page after this hash.
    Asked(RequestId, Option<Digest>),
    /// The replica has sent all entries up to this hash. The client requests the next page in the next round.
    Upto(Digest),
    /// The replica has sent its last page.
    Done,
}

impl List {
    /// Asks all replicas for their first page.
    pub(super) fn begin(step: &mut Step<'_>, space: SpaceName, template: Template) -> Self {
        let mut list = Self {
            candidates: Candidates::new(space.clone(), template.clone(), false),
            space,
            template,
            pages: BTreeMap::new(),
            refusals: Refusals::default(),
            began: step.now,
            wait_until: None,
        };
        for replica in step.everyone() {
            list.ask(step, replica, None);
        }
        list
    }

    pub(super) fn restart(&mut self, step: &mut Step<'_>) {
        *self = Self::begin(step, self.space.clone(), self.template.clone());
    }

    pub(super) fn on_reply(
        &mut self,
        step: &mut Step<'_>,
        from: ReplicaId,
        reply: Reply,
    ) -> Option<Outcome> {
        let Reply { request, body } = reply;
        let asked = match self.pages.get(&from) {
            Some(Page::Asked(asked, after)) if *asked == request => Some(*after),
            _ => None,
        };
        match (body, asked) {
            (ReplyBody::Page { candidates, next }, Some(after)) => {
                self.on_page(step, from, candidates, after, next);
            }
            (ReplyBody::Refused(refused), Some(_)) => return self.on_refused(step, from, refused),
            (body, _) => self
                .candidates
                .on_reply(step, from, Reply { request, body }),
        }
        None
    }

    /// Returns the entries once `q` replicas have finished and the client knows which candidates are present.
    pub(super) fn advance(&mut self, step: &mut Step<'_>, wake: &mut Wake) -> Option<Outcome> {
        let wait_until = self.wait_until?;
        if !self.pages.is_empty() {
            let missing = self.pages.iter().filter(|(_, page)| **page != Page::Done);
            let mut missing = missing.map(|(replica, _)| *replica);
            let rtt = &step.shared.rtt;
            if step.now < wait_until && !missing.all(|r| rtt.is_slow(r, step.now)) {
                wake.at(wait_until);
                return None;
            }
            self.end_pages(step);
        }
        self.candidates.resolve(step, true, wake);
        if self.candidates.has_unresolved(step) {
            return None;
        }
        Some(Outcome::Listed(self.candidates.all_present(step, wake)))
    }

    /// Ignores further pages, and drops entries that were not present throughout.
    fn end_pages(&mut self, step: &mut Step<'_>) {
        let done = self.pages.iter().filter(|(_, page)| **page == Page::Done);
        let finished = done.map(|(replica, _)| *replica).collect();
        for page in std::mem::take(&mut self.pages).into_values() {
            if let Page::Asked(request, _) = page {
                step.close(request);
            }
        }
        self.candidates.keep_listed(step, finished);
    }

    fn ask(&mut self, step: &mut Step<'_>, replica: ReplicaId, after: Option<Digest>) {
        let body = ClientBody::List {
            space: self.space.clone(),
            template: self.template.clone(),
            after,
        };
        let request = step.ask([replica], body);
        self.pages.insert(replica, Page::Asked(request, after));
    }

    fn on_page(
        &mut self,
        step: &mut Step<'_>,
        from: ReplicaId,
        candidates: Vec<Candidate>,
        after: Option<Digest>,
        next: Option<Digest>,
    ) {
        if candidates.len() > PAGE_ENTRIES_MAX || next.is_some_and(|next| after >= Some(next)) {
            return step.accuse(from, "sent a page that is too long or out of order");
        }
        let reports = &mut self.candidates;
        if reports
            .on_more(step, from, candidates, Time::ZERO)
            .is_none()
        {
            return;
        }
        let page = next.map_or(Page::Done, Page::Upto);
        self.pages.insert(from, page);
        let done = self.pages.values().filter(|page| **page == Page::Done);
        if done.count() >= step.size().quorum() && self.wait_until.is_none() {
            self.wait_until = Some(step.now + straggler_wait(step.now.since(self.began)));
        }
        self.begin_round(step);
    }

    /// Requests the next pages once `q` replicas have answered. So a faulty replica cannot send many more entries than the
    /// correct ones.
    fn begin_round(&mut self, step: &mut Step<'_>) {
        let pages = self.pages.values();
        let answered = pages.filter(|page| !matches!(page, Page::Asked(..)));
        if answered.count() < step.size().quorum() {
            return;
        }
        for (replica, page) in self.pages.clone() {
            if let Page::Upto(place) = page {
                self.ask(step, replica, Some(place));
            }
        }
    }

    fn on_refused(
        &mut self,
        step: &Step<'_>,
        from: ReplicaId,
        refused: Refused,
    ) -> Option<Outcome> {
        let fact = self.refusals.count(from, refused, step.size());
        fact.map(Outcome::Refused)
    }
}
