//! Batched reservation: reads several versions, which the replicas reserve for this client
//! (R-4.3d). One read then serves many take requests, which can share a signature.

use super::read::{ReadState, Reading};
use super::{Cancelled, Operation};
use crate::client::demands::Query;
use crate::client::op::{Outcome, Reserved, Wanted};
use crate::client::step::Step;
use crate::client::timer::Wake;
use crate::ids::ReplicaId;
use crate::message::{ReadMode, Reply};

/// Maximum number of retries because the replicas reserved different versions. Afterwards, the
/// operation writes versions back like any read, because a malicious creator may have sent
/// different entries to each replica.
const REISSUES_MAX: u32 = 3;

#[derive(Debug)]
pub(super) struct Reserve {
    query: Query,
    mode: ReadMode,
    count: usize,
    reading: Reading,
    reissues: u32,
    /// Whether the client has just handled a batch of inputs, and has sent its take requests.
    is_batch_over: bool,
}

impl Reserve {
    pub(super) fn begin(step: &mut Step<'_>, wanted: Wanted) -> Self {
        let query = (wanted.space, wanted.template);
        let mode = if wanted.wait {
            ReadMode::Reserve
        } else {
            ReadMode::ReserveNow
        };
        let count = wanted.count.clamp(1, mode.candidates_max());
        if wanted.has_lost {
            step.shared.spreads.widen(&query, step.now, count);
        }
        Self {
            reading: Reading::unasked(step, query.clone(), mode, count),
            query,
            mode,
            count,
            reissues: 0,
            is_batch_over: false,
        }
    }

    fn finish(&mut self, step: &mut Step<'_>, outcome: Outcome) -> Option<Outcome> {
        self.reading.close(step);
        Some(outcome)
    }
}

impl Operation for Reserve {
    fn on_batch_end(&mut self) {
        self.is_batch_over = true;
    }

    fn on_reply(&mut self, step: &mut Step<'_>, from: ReplicaId, reply: Reply) -> Option<Outcome> {
        self.reading.on_reply(step, from, reply);
        None
    }

    fn advance(&mut self, step: &mut Step<'_>, wake: &mut Wake) -> Option<Outcome> {
        let is_batch_over = std::mem::take(&mut self.is_batch_over);
        // The read follows the take requests for the previous reservation, so that replicas do not
        // report those versions again.
        if !self.reading.is_asked() && !is_batch_over {
            step.wait_for_batch();
            return None;
        }
        let is_incomplete = self.reading.candidates.has_unusable(step);
        if is_incomplete && self.reading.expects_answers(step, wake) {
            return None;
        }
        let found = self.reading.candidates.choose_many(step, self.count, wake);
        if !found.is_empty() && found.len() < self.count && !is_batch_over {
            // The remaining inputs of the batch may offer more.
            step.wait_for_batch();
            return None;
        }
        let is_competing = 2 * found.len() < self.count && self.reading.has_differing_lists(step);
        if is_competing && self.reissues < REISSUES_MAX {
            let listed = self.reading.candidates.views.len();
            step.shared.spreads.widen(&self.query, step.now, listed);
            if found.is_empty() {
                self.reissues += 1;
                self.reading.reissue(step, self.count);
                return None;
            }
        }
        if !found.is_empty() {
            let was_contended = is_competing || self.reissues > 0;
            return self.finish(
                step,
                Outcome::Reserved(Reserved {
                    found,
                    was_contended,
                }),
            );
        }
        match self.reading.advance(step, wake) {
            ReadState::Pending => None,
            ReadState::Absent => self.finish(step, Outcome::None),
            ReadState::Refused(refused) => self.finish(step, Outcome::Refused(refused)),
        }
    }

    fn restart(&mut self, step: &mut Step<'_>) {
        self.reading = Reading::unasked(step, self.query.clone(), self.mode, self.count);
    }

    fn cancel(&mut self, step: &mut Step<'_>) -> Cancelled {
        self.reading.close(step);
        Cancelled::Ended(Outcome::Cancelled)
    }
}
