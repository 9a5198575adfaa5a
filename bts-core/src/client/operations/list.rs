//! Paginated listing: lists one *part* of the matching versions. The result has all
//! versions that were present throughout the listing, and some that were written or removed
//! meanwhile. A part is a range of positions, and is about as long as one page of a correct
//! replica.
//!
//! The client requests pages in rounds, until `q` replicas have reached the end of the part.
//! Otherwise a faulty replica that always has another page could keep the client busy forever.
//!
//! Only the first page of one replica, the *source*, has contents. All other pages have summaries
//! (R-4.6b).

use std::collections::{BTreeMap, BTreeSet};

use super::{Cancelled, Operation};
use crate::client::candidates::{Candidates, Debts};
use crate::client::demands::Query;
use crate::client::op::{ListedPart, Outcome};
use crate::client::optimizations::rtt::straggler_wait;
use crate::client::replies::Refusals;
use crate::client::step::Step;
use crate::client::timer::Wake;
use crate::hash::Digest;
use crate::ids::{ReplicaId, ReplicaSet, RequestId, VersionId};
use crate::limits::PAGE_ENTRIES_MAX;
use crate::message::{Candidate, ClientBody, FoundVersion, Reply, ReplyBody, Summary};
use crate::time::{Span, Time};

/// Minimum time for which the client waits longer for the source than for other stragglers.
const SOURCE_WAIT_MIN: Span = Span::from_millis(50);

#[derive(Debug)]
pub(super) struct List {
    what: Listed,
    /// Where the previous part ended.
    after: Option<Digest>,
    /// Where this part ends. `None` until `q` replicas have sent their first page.
    end: Option<PageEnd>,
    candidates: Candidates,
    /// The progress of each replica. Empty once no more pages are requested.
    pages: BTreeMap<ReplicaId, ListProgress>,
    /// The source, until its page has arrived.
    source: Option<ReplicaId>,
    debts: Debts,
    /// The listed versions that this client knows to be removed, and the versions that were
    /// candidates when the client stopped requesting pages.
    listed: Vec<VersionId>,
    refusals: Refusals,
    began: Time,
    /// When the client stops waiting for stragglers. `None` until `q` replicas have finished.
    wait_until: Option<Time>,
}

/// What a listing returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Listed {
    Contents,
    /// Outlines with this many fields (R-4.6c).
    Outlines(u8),
    /// Replicas send only the contents that have a rank, because the position depends on the rank.
    Ids,
}

/// The progress of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ListProgress {
    /// The client has requested the page after this position.
    Asked(RequestId, Option<Digest>),
    /// The replica has sent all versions up to this point.
    Sent(PageEnd),
}

/// The end of a page or of a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum PageEnd {
    /// More versions may follow after this position.
    At(Digest),
    /// No versions follow.
    Last,
}

impl PageEnd {
    fn hash(self) -> Option<Digest> {
        match self {
            Self::At(hash) => Some(hash),
            Self::Last => None,
        }
    }
}

impl List {
    /// Asks all replicas for their first page.
    pub(super) fn begin(
        step: &mut Step<'_>,
        (space, template): Query,
        after: Option<Digest>,
        what: Listed,
    ) -> Self {
        let (everyone, rtt) = (step.everyone(), &mut step.shared.rtt);
        let source = (what == Listed::Contents).then(|| rtt.pick(everyone, step.now));
        let mut list = Self {
            source: source.flatten(),
            debts: Debts::default(),
            what,
            candidates: Candidates::new(space, template, false),
            after,
            end: None,
            pages: BTreeMap::new(),
            listed: Vec::new(),
            refusals: Refusals::default(),
            began: step.now,
            wait_until: None,
        };
        for replica in step.everyone() {
            list.ask(step, replica, after);
        }
        list
    }

    /// Returns the finished replicas that owe no content, if they are a quorum. Otherwise fetches the
    /// contents that the source has not sent in time.
    fn settle(&mut self, step: &mut Step<'_>, since: Time, wake: &mut Wake) -> Option<ReplicaSet> {
        let is_in_range = self.range();
        let debtors = self.debts.settle(step, &mut self.candidates, is_in_range);
        let finished = self.finished().iter();
        let settled: ReplicaSet = finished.filter(|r| !debtors.contains(*r)).collect();
        if settled.len() >= step.size().quorum() {
            return Some(settled);
        }
        let due_at = since + SOURCE_WAIT_MIN.max(step.timeout());
        let is_expected = |source| step.now < due_at && !step.shared.rtt.is_slow(source, step.now);
        if self.source.is_some_and(is_expected) {
            wake.at(due_at);
        } else {
            self.debts.collect(step, &mut self.candidates, wake);
        }
        None
    }

    /// Ignores further pages, and drops versions that too few of the `finished` replicas have
    /// listed.
    fn end_pages(&mut self, step: &mut Step<'_>, finished: ReplicaSet) {
        std::mem::take(&mut self.debts).close(step);
        for page in std::mem::take(&mut self.pages).into_values() {
            if let ListProgress::Asked(request, _) = page {
                step.close(request);
            }
        }
        // A faulty replica may report versions of other parts, which the client would then return
        // twice.
        let is_in_range = self.range();
        self.candidates.keep_listed(step, finished, is_in_range);
        self.listed.extend(self.candidates.views.keys().cloned());
    }

    /// Returns the predicate for the positions of this part.
    fn range(&self) -> impl Fn(Digest) -> bool + use<> {
        let (after, end) = (self.after, self.end);
        move |position| after < Some(position) && Some(PageEnd::At(position)) <= end
    }

    /// Returns the result of a listing of ids. Without the contents, the client cannot write
    /// versions back, so the caller must list each entry that fewer than `q` replicas confirm.
    fn ids(&self, step: &Step<'_>) -> Option<ListedPart> {
        let listed = self
            .candidates
            .listed_ids(step, self.finished(), self.range());
        let (present, others): (Vec<_>, Vec<_>) = listed.partition(|(_, is_present)| *is_present);
        let present: BTreeSet<_> = present.into_iter().map(|(id, _)| id.at(0)).collect();
        let others = others.into_iter().map(|(id, _)| id).chain(&self.listed);
        let others: BTreeSet<_> = others.map(|id| id.at(0)).collect();
        Some(ListedPart {
            changed: others.difference(&present).cloned().collect(),
            ids: present.into_iter().collect(),
            end: self.end?.hash(),
            ..ListedPart::default()
        })
    }

    /// Returns the replicas that have answered the last request, each with the end of its last
    /// page.
    fn sent(&self) -> impl Iterator<Item = (ReplicaId, PageEnd)> {
        self.pages.iter().filter_map(|(replica, page)| match page {
            ListProgress::Sent(end) => Some((*replica, *end)),
            ListProgress::Asked(..) => None,
        })
    }

    /// Returns the replicas that have sent all versions of this part.
    fn finished(&self) -> ReplicaSet {
        let has_finished =
            |(_, sent): &(ReplicaId, PageEnd)| self.end.is_some_and(|end| *sent >= end);
        self.sent()
            .filter(has_finished)
            .map(|(replica, _)| replica)
            .collect()
    }

    fn ask(&mut self, step: &mut Step<'_>, replica: ReplicaId, after: Option<Digest>) {
        let space = self.candidates.space.clone();
        let template = self.candidates.template.clone();
        let body = match self.what {
            Listed::Contents if self.source == Some(replica) => ClientBody::List {
                space,
                template,
                after,
            },
            Listed::Contents | Listed::Outlines(_) => ClientBody::ListSummaries {
                space,
                template,
                after,
                outline_fields: match self.what {
                    Listed::Outlines(fields) => Some(fields),
                    _ => None,
                },
            },
            Listed::Ids => ClientBody::ListIds {
                space,
                template,
                after,
            },
        };
        let request = step.ask([replica], body);
        self.pages
            .insert(replica, ListProgress::Asked(request, after));
    }

    /// Returns `None` if the page is invalid.
    fn on_page(
        &mut self,
        step: &mut Step<'_>,
        from: ReplicaId,
        candidates: Vec<Candidate>,
        after: Option<Digest>,
        next: Option<Digest>,
    ) -> Option<()> {
        self.source.take_if(|source| *source == from);
        if candidates.len() > PAGE_ENTRIES_MAX || next.is_some_and(|next| after >= Some(next)) {
            step.accuse(from, "sent a page that is too long or out of order");
            return None;
        }
        self.add_reports(step, from, candidates)?;
        self.pages.insert(
            from,
            ListProgress::Sent(next.map_or(PageEnd::Last, PageEnd::At)),
        );
        self.begin_round(step);
        if self.finished().len() >= step.size().quorum() && self.wait_until.is_none() {
            self.wait_until = Some(step.now + straggler_wait(step.now.since(self.began)));
        }
        Some(())
    }

    fn add_reports(
        &mut self,
        step: &mut Step<'_>,
        from: ReplicaId,
        candidates: Vec<Candidate>,
    ) -> Option<()> {
        let taken_versions = &step.shared.taken_versions;
        let own = candidates
            .iter()
            .filter(|candidate| taken_versions.is_removed(&candidate.id));
        self.listed
            .extend(own.map(|candidate| candidate.id.clone()));
        self.candidates.add_reports(step, from, candidates)
    }

    /// Handles a reply to a fetch or a write-back.
    fn on_other_reply(&mut self, step: &mut Step<'_>, from: ReplicaId, reply: Reply) {
        let gone = match &reply.body {
            ReplyBody::Removed { id } | ReplyBody::NotHeld { id, .. } => Some(id),
            _ => None,
        };
        let gone = gone.filter(|id| self.candidates.views.contains_key(id));
        let gone = gone.cloned();
        self.candidates.on_reply(step, from, reply);
        match gone {
            Some(id) if self.candidates.was_removed(&id) => self.listed.push(id),
            Some(id) => self.debts.on_gone(step, &self.candidates, from, &id),
            None => {}
        }
    }

    /// Requests the next pages once `q` replicas have answered, so that a faulty replica cannot
    /// send many more versions than the correct replicas.
    fn begin_round(&mut self, step: &mut Step<'_>) {
        let mut sent: Vec<_> = self.sent().collect();
        if sent.len() < step.size().quorum() {
            return;
        }
        // The chosen end lies between the ends of two correct replicas, so faulty replicas can make
        // the part neither tiny nor huge.
        sent.sort_by_key(|(_, end)| *end);
        let end = *self.end.get_or_insert(sent[step.size().faults()].1);
        for (replica, sent) in sent.into_iter().filter(|(_, sent)| *sent < end) {
            self.ask(step, replica, sent.hash());
        }
    }
}

impl Operation for List {
    fn on_reply(&mut self, step: &mut Step<'_>, from: ReplicaId, reply: Reply) -> Option<Outcome> {
        let Reply { request, body } = reply;
        let asked = match self.pages.get(&from) {
            Some(ListProgress::Asked(asked, after)) if *asked == request => Some(*after),
            _ => None,
        };
        match (body, asked) {
            (ReplyBody::Page { candidates, next }, Some(after)) => {
                self.on_page(step, from, candidates, after, next);
            }
            (ReplyBody::Summaries { summaries, next }, Some(after)) => {
                let candidates = summaries.iter().map(Summary::candidate).collect();
                self.on_page(step, from, candidates, after, next)?;
                for summary in summaries {
                    self.debts.add(from, summary);
                }
            }
            (ReplyBody::Page { mut candidates, .. }, None) if self.debts.on_relisted(request) => {
                // The entry is gone, or its version is a replacement, which has one content.
                candidates.truncate(1);
                self.add_reports(step, from, candidates);
            }
            (ReplyBody::Refused(refused), Some(_)) => {
                let reason = self.refusals.count(from, refused, step.size());
                return reason.map(Outcome::Refused);
            }
            (body, _) => self.on_other_reply(step, from, Reply { request, body }),
        }
        None
    }

    /// Returns the versions once `q` replicas have finished and the client knows which candidates
    /// it may return.
    fn advance(&mut self, step: &mut Step<'_>, wake: &mut Wake) -> Option<Outcome> {
        let wait_until = self.wait_until?;
        if !self.pages.is_empty() {
            let finished = self.finished();
            let mut missing = step.everyone().filter(|r| !finished.contains(*r));
            let rtt = &step.shared.rtt;
            if step.now < wait_until && !missing.all(|r| rtt.is_slow(r, step.now)) {
                wake.at(wait_until);
                return None;
            }
            if self.what == Listed::Ids {
                return self.ids(step).map(Outcome::Listed);
            }
            let settled = self.settle(step, wait_until, wake)?;
            self.end_pages(step, settled);
        }
        self.candidates.resolve(step, true, wake);
        if self.candidates.has_unresolved(step) {
            return None;
        }
        let mut found = self.candidates.all_not_taken(step, wake);
        // The client may have confirmed two versions of an entry, one after the other.
        let mut confirmed = BTreeSet::new();
        found.retain(|version| confirmed.insert(version.id.at(0)));
        let removed = self
            .listed
            .iter()
            .filter(|id| self.candidates.was_removed(id));
        let changed: BTreeSet<_> = removed.map(|id| id.at(0)).collect();
        let is_present = |version: &FoundVersion| self.candidates.is_present(step, version);
        let (found, partial) = found.into_iter().partition(is_present);
        Some(Outcome::Listed(ListedPart {
            found,
            partial,
            ids: Vec::new(),
            changed: changed.difference(&confirmed).cloned().collect(),
            end: self.end?.hash(),
        }))
    }

    fn restart(&mut self, step: &mut Step<'_>) {
        let (space, template) = (&self.candidates.space, &self.candidates.template);
        *self = Self::begin(
            step,
            (space.clone(), template.clone()),
            self.after,
            self.what,
        );
    }

    fn cancel(&mut self, _: &mut Step<'_>) -> Cancelled {
        Cancelled::Ended(Outcome::Cancelled)
    }
}
