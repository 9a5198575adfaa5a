//! Applies replies to the candidates of an operation: reports of versions, contents, and removals.

use super::view::VersionView;
use super::{Candidates, Dropped};
use crate::client::contents::UnverifiedContent;
use crate::client::replies::VersionReport;
use crate::client::step::Step;
use crate::content::Content;
use crate::ids::{ContentHash, ReplicaId, RequestId, VersionId};
use crate::limits::CANDIDATES_MAX;
use crate::message::{Candidate, ClientBody, Disclosed, Refused, Reply, ReplyBody};
use crate::template::{Provenance, Template};
use crate::time::Time;

/// The client ignores further new matches from a replica that has reported this many candidates.
const CANDIDATES_PER_REPLICA_MAX: usize = 4 * CANDIDATES_MAX;

/// A well-formed report of one version.
struct WellFormedReport {
    id: VersionId,
    hash: ContentHash,
    full: Option<Disclosed<Content>>,
    report: VersionReport,
}

impl Candidates {
    /// Replaces the earlier reports of a replica with the reports in its answer to round 1. If a
    /// report is malformed, ignores the whole answer and returns `None`.
    pub(in crate::client) fn replace_reports(
        &mut self,
        step: &mut Step<'_>,
        from: ReplicaId,
        candidates: Vec<Candidate>,
    ) -> Option<()> {
        let checked = self.check_all(step, from, candidates)?;
        self.withdraw(step, from);
        for (earlier, report) in checked.into_iter().enumerate() {
            let id = report.id.clone();
            self.record(step, from, report, None);
            if let Some(view) = self.views.get_mut(&id) {
                view.listed_after.entry(from).or_insert(earlier);
            }
        }
        Some(())
    }

    /// Adds a new match that a replica has reported to a waiter. The client waits for the reports
    /// of other replicas until `resolve_at`.
    pub(in crate::client) fn add_offer(
        &mut self,
        step: &mut Step<'_>,
        from: ReplicaId,
        candidate: Candidate,
        resolve_at: Time,
    ) {
        if let Some(report) = self.check(step, from, candidate) {
            self.record(step, from, report, Some(resolve_at));
        }
    }

    /// Adds a page of a listing. If a report is malformed, ignores all of them and returns `None`.
    pub(in crate::client) fn add_reports(
        &mut self,
        step: &mut Step<'_>,
        from: ReplicaId,
        candidates: Vec<Candidate>,
    ) -> Option<()> {
        for report in self.check_all(step, from, candidates)? {
            self.record(step, from, report, None);
        }
        Some(())
    }

    /// Returns whether the client ignores further new matches from this replica.
    pub(in crate::client) fn has_too_many_from(&self, from: ReplicaId) -> bool {
        let reports = |view: &&VersionView| view.reports.contains_key(&from);
        self.views.values().filter(reports).count() >= CANDIDATES_PER_REPLICA_MAX
    }

    pub(in crate::client) fn clear(&mut self, step: &mut Step<'_>) {
        for view in std::mem::take(&mut self.views).values_mut() {
            view.close_requests(step);
        }
    }

    /// Handles a reply to a fetch or a write-back.
    pub(in crate::client) fn on_reply(
        &mut self,
        step: &mut Step<'_>,
        from: ReplicaId,
        reply: Reply,
    ) {
        let request = reply.request;
        match reply.body {
            ReplyBody::Ack => self.on_stored(from, request),
            ReplyBody::Removed { id } => self.on_removed(step, from, &id),
            ReplyBody::FetchReply {
                id,
                content: Disclosed(content),
            } => self.on_content(step, from, request, &id, content),
            ReplyBody::NotHeld { id, .. } => {
                if let Some(view) = self.views.get_mut(&id) {
                    view.fetch.reset_backoff(step.now);
                }
            }
            ReplyBody::Refused(refused) => self.on_refused(step, from, request, refused),
            _ => {}
        }
    }

    fn check_all(
        &self,
        step: &mut Step<'_>,
        from: ReplicaId,
        candidates: Vec<Candidate>,
    ) -> Option<Vec<WellFormedReport>> {
        let check = |candidate| self.check(step, from, candidate);
        candidates.into_iter().map(check).collect()
    }

    fn check(
        &self,
        step: &mut Step<'_>,
        from: ReplicaId,
        candidate: Candidate,
    ) -> Option<WellFormedReport> {
        let Candidate {
            id,
            hash,
            full,
            status,
        } = candidate;
        if *id.space() != self.space {
            step.accuse(
                from,
                format_args!("reported {id}, which is in another space"),
            );
            return None;
        }
        let Some(mut report) = VersionReport::of(status) else {
            step.accuse(from, format_args!("reported too many contents of {id}"));
            return None;
        };
        report.contents.insert(hash);
        Some(WellFormedReport {
            id,
            hash,
            full,
            report,
        })
    }

    fn record(
        &mut self,
        step: &mut Step<'_>,
        from: ReplicaId,
        report: WellFormedReport,
        offered_until: Option<Time>,
    ) {
        let taken_versions = &step.shared.taken_versions;
        if taken_versions.has_lost(&report.id) {
            return step.tell([from], ClientBody::RemovalHint { id: report.id });
        }
        if taken_versions.is_removed(&report.id) {
            return;
        }
        match self.dropped.get(&report.id) {
            Some(Dropped::Removed) => {
                return step.tell([from], ClientBody::RemovalHint { id: report.id });
            }
            Some(Dropped::Refused) => return,
            None => {}
        }
        let new = || VersionView::new(report.id.clone(), step.now, offered_until);
        let view = self.views.entry(report.id.clone()).or_insert_with(new);
        view.reports.insert(from, report.report);
        if let Some(Disclosed(content)) = report.full {
            add_content(
                &self.template,
                self.is_take,
                view,
                step,
                from,
                content,
                report.hash,
            );
        }
    }

    /// Drops the reports of a replica, and the versions that no other replica reports. Keeps recent
    /// offers, because the offers of other replicas may still be in flight.
    fn withdraw(&mut self, step: &mut Step<'_>, from: ReplicaId) {
        self.views.retain(|_, view| {
            if view.expects_offers_until(step.now).is_some() {
                return true;
            }
            view.reports.remove(&from);
            view.listed_after.remove(&from);
            let is_reported = !view.reports.is_empty();
            if !is_reported {
                view.close_requests(step);
            }
            is_reported
        });
    }

    /// Records that a replica acknowledged a write-back: the replica holds the version uncontested.
    fn on_stored(&mut self, from: ReplicaId, request: RequestId) {
        let Some(view) = self.written_back_by(request) else {
            return;
        };
        let write_back = view.write_back.as_ref();
        let hash = write_back.and_then(|write_back| write_back.sent_by(request));
        let report = VersionReport {
            contents: hash.into_iter().collect(),
            is_contested: false,
            is_reserved: false,
        };
        view.reports.insert(from, report);
    }

    fn on_removed(&mut self, step: &mut Step<'_>, from: ReplicaId, id: &VersionId) {
        let Some(view) = self.views.get_mut(id) else {
            return;
        };
        view.removed_by.insert(from);
        if view.removed_by.len() >= step.size().weak_quorum() {
            self.drop_removed(step, id);
        }
    }

    /// Drops a version if `f+1` replicas permanently refuse to store it, because the operation
    /// would otherwise wait forever. A temporary refusal means that the replica is out of capacity
    /// (R-4.2f).
    fn on_refused(
        &mut self,
        step: &mut Step<'_>,
        from: ReplicaId,
        request: RequestId,
        refused: Refused,
    ) {
        let size = step.size();
        let Some(view) = self.written_back_by(request) else {
            return;
        };
        // The decision that proves a replacement needs no free capacity, so its refusal has another
        // reason.
        if refused.is_temporary() && view.id.version() == 0 {
            let write_back = view.write_back.as_ref();
            let hash = write_back.and_then(|write_back| write_back.sent_by(request));
            let hash = hash.filter(|hash| view.is_allowed_entry(step, *hash));
            view.no_capacity.extend(hash.map(|hash| (from, hash)));
        }
        if view.refusals.count(from, refused, size).is_some() {
            let id = view.id.clone();
            self.drop_refused(step, &id);
        }
    }

    fn on_content(
        &mut self,
        step: &mut Step<'_>,
        from: ReplicaId,
        request: RequestId,
        id: &VersionId,
        content: Content,
    ) {
        let view = self.views.get_mut(id);
        let asked = view.and_then(|view| Some((view.fetch.wanted_by(request)?, view)));
        if let Some((wanted, view)) = asked {
            add_content(
                &self.template,
                self.is_take,
                view,
                step,
                from,
                content,
                wanted,
            );
        }
    }

    fn written_back_by(&mut self, request: RequestId) -> Option<&mut VersionView> {
        self.views
            .values_mut()
            .find(|view| view.is_written_back_by(request))
    }
}

impl VersionView {
    fn is_written_back_by(&self, request: RequestId) -> bool {
        let write_back = self.write_back.as_ref();
        write_back.is_some_and(|write_back| write_back.sent_by(request).is_some())
    }
}

/// Records a content of a candidate. `expected` is the hash that the replica reported, or that the
/// client requested.
///
/// A content that the client has no right to counts as not matching. Otherwise the operation would
/// wait forever, because correct replicas do not reveal the state of a version to an unauthorized
/// client.
fn add_content(
    template: &Template,
    is_take: bool,
    view: &mut VersionView,
    step: &mut Step<'_>,
    from: ReplicaId,
    content: Content,
    expected: ContentHash,
) {
    view.drop_unreported();
    let context = step.shared.options.configuration.signing_context();
    let checked = UnverifiedContent::new(context, &view.id, from, content);
    let has_expected_hash = |(hash, _): &(ContentHash, UnverifiedContent)| *hash == expected;
    let Some((_, content)) = checked.filter(has_expected_hash) else {
        view.fetch.reset_backoff(step.now);
        return step.accuse(
            from,
            format_args!("sent a content of {} that does not match its hash", view.id),
        );
    };
    if view.invalid_proofs.contains(&(expected, from)) {
        return view.fetch.reset_backoff(step.now);
    }
    let shared = &step.shared;
    let policy = shared.options.configuration.policy();
    let (space, attributes) = (view.id.space(), content.attributes.as_ref());
    let from = Provenance::new(view.id.clone(), content.author, attributes);
    if template.selects(&content.tuple, &from)
        && policy.may(&shared.me.key, space, attributes, is_take)
    {
        match view.contents.get_mut(&expected) {
            Some(known) if known.has_proof() => known.add(content),
            _ => drop(view.contents.insert(expected, content)),
        }
    } else {
        view.non_matching.insert(expected);
    }
}
