//! Quorum reads: `rdp` and `rd`, and the read with which `inp`, `in` and swaps begin. After
//! each reply, the client checks whether it can return a version (R-4.2a), or has proved that
//! nothing matches (R-4.2c). Replicas push later matches to `rd` and `in`.
//!
//! A reader writes back versions that too few replicas have, as in the ABD algorithm (Attiya,
//! Bar-Noy and Dolev, "Sharing memory robustly in message-passing systems", 1995).

use std::sync::Arc;

use super::absent::Absence;
use super::timing::ReadTiming;
use super::{Cancelled, Operation};
use crate::client::candidates::Candidates;
use crate::client::demands::Query;
use crate::client::op::Outcome;
use crate::client::replies::{Answer, Answers, Refusals};
use crate::client::step::Step;
use crate::client::timer::Wake;
use crate::hash::{Domain, Hasher};
use crate::ids::{AbsenceCheckId, ReplicaId, ReplicaSet, RequestId, SpaceName};
use crate::message::{
    Candidate, ClientBody, ReadMode, ReadRequest, Refused, Reply, ReplyBody, Since,
};
use crate::rank::ReadOrder;
use crate::template::Template;
use crate::time::Time;

/// The search for a matching version, which reads and takes share.
#[derive(Debug)]
pub(super) struct Reading {
    pub(super) candidates: Candidates,
    /// The request of round 1.
    request: RequestId,
    /// Whether the client has sent round 1.
    is_asked: bool,
    mode: ReadMode,
    /// The replica that sends contents instead of hashes.
    source: ReplicaId,
    /// Maximum number of versions that each replica reports.
    count: usize,
    /// When the read joined the wait queue of a key, if it did.
    queued_since: Option<u64>,
    answers: Answers,
    /// The replicas that have reported a match since the client last repeated the read. Because
    /// replies may be reordered, an empty answer from one of these replicas may be older than its
    /// report.
    has_reported: ReplicaSet,
    absence: Absence,
    /// The replicas that have evicted an absence check of this read.
    evicted_by: ReplicaSet,
    refusals: Refusals,
    /// The reason, once `f+1` replicas refuse.
    refused: Option<Refused>,
    timing: ReadTiming,
}

/// The state of a read while it has no usable candidate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ReadState {
    Pending,
    /// Nothing matched at one instant.
    Absent,
    /// `f+1` replicas refuse.
    Refused(Refused),
}

impl Reading {
    /// Begins a read, and asks the replicas.
    pub(super) fn begin(
        step: &mut Step<'_>,
        space: SpaceName,
        template: Template,
        mode: ReadMode,
    ) -> Self {
        let count = usize::from(step.shared.options.candidates);
        Self::begin_with(step, space, template, mode, count)
    }

    /// Begins a read that asks each replica for at most `count` versions.
    pub(super) fn begin_with(
        step: &mut Step<'_>,
        space: SpaceName,
        template: Template,
        mode: ReadMode,
        count: usize,
    ) -> Self {
        let mut reading = Self::unasked(step, (space, template), mode, count);
        reading.ask(step);
        reading
    }

    /// Like [`begin_with`](Self::begin_with), but sends no request until
    /// [`advance`](Self::advance).
    pub(super) fn unasked(
        step: &mut Step<'_>,
        (space, template): Query,
        mode: ReadMode,
        count: usize,
    ) -> Self {
        let candidates = Candidates::new(space, template, mode.is_take());
        let mut reading = Self::with_candidates(step, candidates, mode);
        reading.count = count;
        reading
    }

    /// Begins a read that joins the wait queue of a key.
    pub(super) fn queued(
        step: &mut Step<'_>,
        space: SpaceName,
        template: Template,
        since_us: u64,
    ) -> Self {
        let candidates = Candidates::new(space, template, true);
        let mut reading = Self::with_candidates(step, candidates, ReadMode::In);
        reading.queued_since = Some(since_us);
        reading.ask(step);
        reading
    }

    fn with_candidates(step: &mut Step<'_>, candidates: Candidates, mode: ReadMode) -> Self {
        Self {
            candidates,
            request: step.new_request_id(),
            is_asked: false,
            source: ReplicaId::default(),
            mode,
            count: usize::from(step.shared.options.candidates),
            queued_since: None,
            answers: Answers::new(),
            has_reported: ReplicaSet::default(),
            absence: Absence::new(),
            evicted_by: ReplicaSet::default(),
            refusals: Refusals::default(),
            refused: None,
            timing: ReadTiming::new(step.now),
        }
    }

    /// Begins the same read in the next configuration.
    pub(super) fn restart(&mut self, step: &mut Step<'_>) {
        let (space, template) = (&self.candidates.space, &self.candidates.template);
        *self = match self.queued_since {
            Some(since_us) => Self::queued(step, space.clone(), template.clone(), since_us),
            None => Self::begin(step, space.clone(), template.clone(), self.mode),
        };
    }

    /// Replaces the read with a new read, which uses the client's current spread and asks each
    /// replica for `count` versions.
    pub(super) fn reissue(&mut self, step: &mut Step<'_>, count: usize) {
        self.close(step);
        let (space, template) = (&self.candidates.space, &self.candidates.template);
        *self = Self::begin_with(step, space.clone(), template.clone(), self.mode, count);
    }

    /// Returns how many versions the read requests from each replica.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn mode(&self) -> ReadMode {
        self.mode
    }

    /// Returns when the client last sent round 1 to all replicas.
    pub(super) fn began(&self) -> Time {
        self.timing.began()
    }

    pub(super) fn is_answered(&self, step: &Step<'_>) -> bool {
        self.answers.len() >= step.size().quorum()
    }

    /// Returns whether a correct replica may have more free matches than it has listed.
    pub(super) fn has_more(&self, step: &Step<'_>) -> bool {
        self.correct_replica_answers(step, |answer| answer.is_full)
    }

    /// Returns whether a correct replica has used most of the waiter's credit.
    pub(super) fn needs_credit(&self, step: &Step<'_>) -> bool {
        let most = self.mode.credit(self.count) * 5 / 8;
        self.correct_replica_answers(step, |answer| answer.offers >= most)
    }

    fn correct_replica_answers(&self, step: &Step<'_>, is_so: impl Fn(&Answer) -> bool) -> bool {
        let answers = self.answers.values().filter(|answer| is_so(answer));
        answers.count() >= step.size().weak_quorum()
    }

    pub(super) fn has_slow_source(&self, step: &Step<'_>) -> bool {
        step.shared.rtt.is_slow(self.source, step.now)
    }

    /// Returns whether further answers or contents may make versions ready. Fetches the contents
    /// that the source has not sent in time.
    pub(super) fn expects_ready(&mut self, step: &mut Step<'_>, wake: &mut Wake) -> bool {
        if self.is_answered(step) && !self.candidates.has_unusable(step) {
            return false;
        }
        if self.expects_answers(step, wake) {
            return true;
        }
        let due_at = self.began() + step.timeout();
        let is_connected = step.shared.rtt.connected().contains(self.source);
        if is_connected && !self.answers.contains_key(&self.source) && step.now < due_at {
            wake.at(due_at);
            return true;
        }
        self.candidates.fetch_for_ready(step, wake)
    }

    pub(super) fn is_asked(&self) -> bool {
        self.is_asked
    }

    /// Returns whether the client still waits for answers to round 1.
    pub(super) fn expects_answers(&mut self, step: &mut Step<'_>, wake: &mut Wake) -> bool {
        self.refused.is_none() && !self.timing.is_wait_over(step, &self.answers, None, wake)
    }

    /// Returns whether `q` replicas have each listed the maximum number of versions, and the lists
    /// differ.
    pub(super) fn has_differing_lists(&self, step: &Step<'_>) -> bool {
        let views = &self.candidates.views;
        let is_full = |replica: &&ReplicaId| {
            let listed = views.values().filter(|view| view.is_listed_by(**replica));
            listed.count() >= self.count
        };
        views.len() > self.count
            && self.answers.keys().filter(is_full).count() >= step.size().quorum()
    }

    fn ask(&mut self, step: &mut Step<'_>) {
        self.is_asked = true;
        let start = self
            .queued_since
            .unwrap_or_else(|| read_start(step, self.request));
        let query = (
            self.candidates.space.clone(),
            self.candidates.template.clone(),
        );
        let spread = if self.mode.is_take() {
            step.shared.spreads.size(&query, step.now)
        } else {
            1
        };
        self.candidates.order = ReadOrder { start, spread };
        let asked = self.timing.begin(step, self.mode);
        let source = step.shared.rtt.pick(asked.iter().copied(), step.now);
        self.source = source.unwrap_or_default();
        let body = |full| {
            Arc::new(ClientBody::Read(ReadRequest {
                space: self.candidates.space.clone(),
                template: self.candidates.template.clone(),
                mode: self.mode,
                start,
                spread,
                candidates: self.count.min(self.mode.candidates_max()) as u8,
                full,
            }))
        };
        let common = body(self.source);
        // Every replica sends the content, because a whole wait queue would otherwise depend on one
        // replica.
        let bodies = asked.into_iter().map(|to| match self.queued_since {
            Some(_) => (to, body(to)),
            None => (to, Arc::clone(&common)),
        });
        step.ask_each(self.request, bodies);
    }

    pub(super) fn on_reply(&mut self, step: &mut Step<'_>, from: ReplicaId, reply: Reply) {
        let Reply { request, body } = reply;
        let is_round_1 = request == self.request;
        match body {
            ReplyBody::Found { candidates, check } if is_round_1 => {
                self.on_found(step, from, candidates, check);
            }
            ReplyBody::NewMatch(candidate) if is_round_1 => {
                self.on_new_match(step, from, *candidate)
            }
            ReplyBody::NewEvents if is_round_1 => {
                self.has_reported.insert(from);
                self.answers.entry(from).and_modify(|answer| {
                    answer.may_change = true;
                    answer.offers = u32::MAX;
                });
            }
            ReplyBody::Refused(refused) if is_round_1 => {
                let reason = self.refusals.count(from, refused, step.size());
                self.refused = self.refused.take().or(reason);
            }
            ReplyBody::EmptySince {
                nonce,
                check,
                since,
            } => {
                if since == Since::UnknownCheck
                    && self.evicted_by.insert(from)
                    && self.evicted_by.len() == step.size().weak_quorum()
                {
                    step.shared.window.on_congestion();
                }
                if self.absence.on_empty_since(from, nonce, check, since) {
                    self.answers.remove(&from);
                    step.ask_again(self.request, [from]);
                }
            }
            body => self
                .candidates
                .on_reply(step, from, Reply { request, body }),
        }
    }

    /// Continues the search. The caller has found no candidate that it can use.
    pub(super) fn advance(&mut self, step: &mut Step<'_>, wake: &mut Wake) -> ReadState {
        if !self.is_asked {
            self.candidates.clear(step);
            self.ask(step);
        }
        if let Some(refused) = &self.refused {
            return ReadState::Refused(refused.clone());
        }
        if !self.mode.waits() && self.absence.advance(step, &self.answers, wake) {
            return ReadState::Absent;
        }
        let (timing, request, answers) = (&mut self.timing, self.request, &self.answers);
        timing.extend_quorum(step, request, answers, wake);
        if timing.is_wait_over(step, answers, self.absence.expected_until(), wake) {
            self.candidates.resolve(step, false, wake);
            if timing.repeat(step, request, answers, !self.candidates.is_empty(), wake) {
                self.has_reported = ReplicaSet::default();
            }
        }
        ReadState::Pending
    }

    /// Repeats the read of a waiter under the same request id, which renews its credit.
    pub(super) fn renew(&mut self, step: &mut Step<'_>) {
        self.answers.clear();
        self.has_reported = ReplicaSet::default();
        self.timing.start_over(step.now);
        step.ask_again(self.request, step.everyone());
    }

    /// Notes that a take has got a version. Resets the backoff of the read, and drops the old
    /// candidates, which other clients have probably taken.
    pub(super) fn on_progress(&mut self, step: &mut Step<'_>) {
        self.timing.reset_backoff(step.now, step.timeout().times(4));
        self.candidates.drop_old(step);
    }

    /// Ends the read. If the read waits for matches, also cancels it at the replicas.
    pub(super) fn close(&mut self, step: &mut Step<'_>) {
        if self.mode.waits() && self.is_asked {
            let waiter = self.request;
            step.tell(step.everyone(), ClientBody::Cancel { waiter });
        }
        step.close(self.request);
        self.absence.close(step);
        self.candidates.clear(step);
    }

    fn on_found(
        &mut self,
        step: &mut Step<'_>,
        from: ReplicaId,
        candidates: Vec<Candidate>,
        check: Option<AbsenceCheckId>,
    ) {
        if candidates.len() > self.mode.candidates_max() {
            return step.accuse(from, "sent more entries than a reply may contain");
        }
        let has_candidates = !candidates.is_empty();
        let free = candidates.iter().filter(|found| !found.status.is_reserved);
        let is_full = free.count() >= self.count;
        let empty = check.filter(|_| !has_candidates);
        if self
            .candidates
            .replace_reports(step, from, candidates)
            .is_none()
        {
            return;
        }
        if has_candidates {
            self.has_reported.insert(from);
        }
        let may_change = if self.mode.waits() {
            self.has_reported.contains(from)
        } else {
            empty.is_none()
        };
        let answer = Answer {
            may_change,
            empty,
            is_full,
            offers: 0,
        };
        self.answers.insert(from, answer);
        if let Some((wait, took)) = self.timing.on_answer(step, from, &self.answers) {
            self.absence.set_timeouts(wait, took);
        }
    }

    /// Records a version that a replica has reported as a new match.
    fn on_new_match(&mut self, step: &mut Step<'_>, from: ReplicaId, candidate: Candidate) {
        self.has_reported.insert(from);
        if let Some(answer) = self.answers.get_mut(&from) {
            answer.may_change = true;
            answer.offers = answer.offers.saturating_add(1);
        }
        if self.candidates.has_too_many_from(from) {
            return;
        }
        let resolve_at = self.timing.on_new_match(step, self.candidates.is_empty());
        self.candidates.add_offer(step, from, candidate, resolve_at);
    }
}

/// Returns the hash at which this request starts to search. The hash differs between requests, so
/// that clients find different versions.
fn read_start(step: &Step<'_>, request: RequestId) -> u64 {
    Hasher::new(Domain::ReadStart)
        .part(&step.shared.me.key.0)
        .number(step.shared.me.session.0)
        .number(request.0)
        .finish()
        .head()
}

/// An `rdp` or `rd`.
#[derive(Debug)]
pub(super) struct Read {
    reading: Reading,
}

impl Read {
    pub(super) fn begin(
        step: &mut Step<'_>,
        space: SpaceName,
        template: Template,
        wait: bool,
    ) -> Self {
        let mode = if wait { ReadMode::Rd } else { ReadMode::Rdp };
        let reading = Reading::begin(step, space, template, mode);
        Self { reading }
    }
}

impl Operation for Read {
    fn on_reply(&mut self, step: &mut Step<'_>, from: ReplicaId, reply: Reply) -> Option<Outcome> {
        self.reading.on_reply(step, from, reply);
        None
    }

    fn advance(&mut self, step: &mut Step<'_>, wake: &mut Wake) -> Option<Outcome> {
        let outcome = match self.reading.candidates.first_present(step, wake) {
            Some(found) => Outcome::Found(found),
            None => match self.reading.advance(step, wake) {
                ReadState::Pending => return None,
                ReadState::Absent => Outcome::None,
                ReadState::Refused(refused) => Outcome::Refused(refused),
            },
        };
        self.reading.close(step);
        Some(outcome)
    }

    fn restart(&mut self, step: &mut Step<'_>) {
        self.reading.restart(step);
    }

    fn cancel(&mut self, step: &mut Step<'_>) -> Cancelled {
        self.reading.close(step);
        Cancelled::Ended(Outcome::Cancelled)
    }
}
