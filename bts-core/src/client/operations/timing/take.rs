//! The timing of a take request. The replicas answer a repeated request when they know which request has won.

use crate::client::step::Step;
use crate::client::timer::{Backoff, Wake};
use crate::ids::{ReplicaId, ReplicaSet, RequestId};
use crate::time::{Span, Time};

/// Initial time after which the client repeats its take request, to show the replicas that it still waits. The time doubles with
/// each repetition.
const RETRY_INTERVAL: Span = Span::from_millis(200);
/// Minimum time for which the client waits for `F` first votes after `q` replicas have voted, unless a repetition is due earlier
/// anyway.
const RETRY_AFTER_QUORUM: Span = Span::from_millis(10);

/// Decides when the client repeats a take request, and notes which replicas vote late.
#[derive(Debug)]
pub(crate) struct TakeTiming {
    retry: Backoff,
    is_repeated: bool,
}

impl TakeTiming {
    pub(crate) fn new(step: &Step<'_>) -> Self {
        let due_at = step.now + step.timeout().max(RETRY_INTERVAL);
        Self {
            retry: Backoff::starting(due_at, RETRY_INTERVAL.doubled(1)),
            is_repeated: false,
        }
    }

    /// Notes a new vote, which `voted` already contains. The client first sent the request at `began`.
    pub(crate) fn on_vote(
        &mut self,
        step: &mut Step<'_>,
        from: ReplicaId,
        voted: ReplicaSet,
        began: Time,
    ) {
        if !self.is_repeated {
            step.shared.slow_voters.on_time(from);
        }
        if voted.len() == step.size().quorum() {
            self.on_quorum(step, voted, began);
        }
    }

    /// Repeats the take request if it is due.
    pub(crate) fn repeat(
        &mut self,
        step: &mut Step<'_>,
        request: RequestId,
        voted: ReplicaSet,
        wake: &mut Wake,
    ) {
        if self.retry.fires(step.now, step.timeout()) {
            if !self.is_repeated && voted.len() >= step.size().quorum() {
                for late in stragglers(step, voted) {
                    step.shared.slow_voters.on_late(late, step.now);
                }
            }
            self.is_repeated = true;
            step.ask_again(request, step.everyone());
        }
        wake.at(self.retry.due_at());
    }

    /// Decides when to repeat the take request after `q` replicas have voted for it.
    ///
    /// - If `F` first votes are possible without slow replicas, the client first waits for these votes.
    /// - Otherwise, if a slow replica is connected and its vote is missing, the client repeats the request at once.
    /// - If there is no such replica, the client need not repeat the request, because the others report the result.
    fn on_quorum(&mut self, step: &Step<'_>, voted: ReplicaSet, began: Time) {
        let (shared, size) = (&step.shared, step.size());
        let mut slow = stragglers(step, voted);
        slow.retain(|replica| shared.slow_voters.is_slow(*replica, step.now));
        let due_at = if size.replicas() - slow.len() >= size.fast_quorum() {
            step.now + step.now.since(began).times(2).max(RETRY_AFTER_QUORUM)
        } else if slow.iter().any(|it| shared.rtt.is_connected(*it)) {
            step.now
        } else {
            return;
        };
        self.retry = Backoff::starting(due_at.min(self.retry.due_at()), RETRY_INTERVAL);
    }
}

/// Returns the replicas that have not reported a vote.
fn stragglers(step: &Step<'_>, voted: ReplicaSet) -> Vec<ReplicaId> {
    let all = step.everyone();
    all.filter(|replica| !voted.contains(*replica)).collect()
}
