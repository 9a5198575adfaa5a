//! Fetches a content by its hash. The client first asks one replica that reports the version. It
//! then retries with all replicas that report the version, because the first replica may be faulty
//!

use std::collections::BTreeMap;

use crate::client::step::Step;
use crate::client::timer::{Backoff, Wake};
use crate::ids::{ContentHash, ReplicaId, RequestId, VersionId};
use crate::message::ClientBody;
use crate::time::{Span, Time};

/// Minimum timeout before the client asks the other replicas.
const TIMEOUT: Span = Span::from_millis(20);
/// For how many timeouts a request waits at most while replies are arriving, because a faulty
/// replica could send forever.
const ARRIVAL_TIMEOUTS_MAX: u64 = 16;
/// Maximum number of open requests. The client closes the oldest request beyond this limit.
const OPEN_MAX: usize = 8;

/// The requests for the contents of one version.
#[derive(Debug)]
pub(super) struct Fetch {
    open: Vec<OpenFetch>,
    /// How often each replica was asked for a content.
    times_asked: BTreeMap<ReplicaId, u32>,
    /// When the client may send the next request.
    retry: Backoff,
    /// Since when the next request waits for replies that are arriving.
    delayed_since: Option<Time>,
}

#[derive(Debug)]
struct OpenFetch {
    request: RequestId,
    wanted: ContentHash,
    to: Vec<ReplicaId>,
}

impl Default for Fetch {
    fn default() -> Self {
        Self {
            open: Vec::new(),
            times_asked: BTreeMap::new(),
            retry: Backoff::new(TIMEOUT),
            delayed_since: None,
        }
    }
}

impl Fetch {
    /// Returns the content that this request asks for.
    pub(super) fn wanted_by(&self, request: RequestId) -> Option<ContentHash> {
        let fetch = self.open.iter().find(|open| open.request == request);
        fetch.map(|fetch| fetch.wanted)
    }

    pub(super) fn times_asked(&self, replica: ReplicaId) -> u32 {
        self.times_asked.get(&replica).copied().unwrap_or(0)
    }

    /// Lets the client send the next request immediately.
    pub(super) fn reset_backoff(&mut self, now: Time) {
        let due = self.retry.due_at().min(now);
        self.retry = Backoff::starting(due, TIMEOUT);
    }

    /// Requests a content from its holders: first from one holder, and on retries from all. Skips
    /// the recipients of earlier requests for this content that are not fully answered.
    pub(super) fn ask(
        &mut self,
        step: &mut Step<'_>,
        id: &VersionId,
        hash: ContentHash,
        mut holders: Vec<ReplicaId>,
        wake: &mut Wake,
    ) {
        let open = self.open.iter().filter(|open| open.wanted == hash);
        let is_first = open.clone().next().is_none();
        let open = open.filter(|open| step.shared.requests.unanswered(open.request) > 0);
        let expected: Vec<_> = open.flat_map(|open| open.to.iter().copied()).collect();
        holders.retain(|holder| !expected.contains(holder));
        if holders.is_empty() {
            return;
        }
        if let Some(until) = self.delayed_until(step) {
            return wake.at(until);
        }
        if self.retry.fires(step.now, step.timeout()) {
            self.delayed_since = None;
            let one = step.shared.rtt.pick(holders.iter().copied(), step.now);
            let to: Vec<_> = if is_first {
                one.into_iter().collect()
            } else {
                holders
            };
            for replica in &to {
                *self.times_asked.entry(*replica).or_default() += 1;
            }
            let id = id.clone();
            let request = step.ask(to.iter().copied(), ClientBody::Fetch { id, hash });
            let wanted = hash;
            self.open.push(OpenFetch {
                request,
                wanted,
                to,
            });
            if self.open.len() > OPEN_MAX {
                step.close(self.open.remove(0).request);
            }
        }
        wake.at(self.retry.due_at());
    }

    pub(super) fn close(self, step: &mut Step<'_>) {
        let open = self.open.into_iter();
        open.for_each(|fetch| step.close(fetch.request));
    }

    /// Returns until when a due request waits, because a reply that is arriving may have the
    /// content.
    fn delayed_until(&mut self, step: &Step<'_>) -> Option<Time> {
        if step.now < self.retry.due_at() {
            return None;
        }
        let until = step.shared.requests.arriving_until(step.op_id, step.now)?;
        // The timeout is zero until the client has measured the round trips of a quorum.
        let resend = step.shared.options.resend;
        let measured = Some(step.timeout()).filter(|timeout| *timeout > Span::default());
        let longest = measured.unwrap_or(resend).times(ARRIVAL_TIMEOUTS_MAX);
        let since = *self.delayed_since.get_or_insert(step.now);
        let until = until.min(since + longest.max(resend));
        (step.now < until).then_some(until)
    }
}
