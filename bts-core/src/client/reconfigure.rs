//! Continues the operations of a client in the next configuration.

use std::sync::Arc;

use super::{Client, Outcome, Outputs};
use crate::configuration::Configuration;
use crate::message::Refused;
use crate::time::Time;

impl Client {
    pub(super) fn on_reconfigured(
        &mut self,
        now: Time,
        next: Arc<Configuration>,
        out: &mut Outputs,
    ) {
        // Signs first, so that no operation has to restart while it waits for a signature.
        self.sign(now, out);
        out.send.clear();
        // A new client may pass through old configurations that do not admit it yet, so it counts
        // as excluded only if it was admitted before. The client counts as admitted once `f+1`
        // replicas have accepted it, because faulty replicas can fake their acceptance.
        let size = self.shared.options.configuration.size();
        self.was_admitted |= std::mem::take(&mut self.accepted_by).len() >= size.weak_quorum();
        self.is_excluded |= self.was_admitted && !next.policy().admits(&self.shared.me.key);
        let is_light = next.genesis() == self.shared.options.configuration.genesis();
        self.shared.reconfigure(next);
        if self.is_excluded {
            for (op_id, queued) in std::mem::take(&mut self.queued) {
                self.shared.window.forget(op_id);
                self.deliver(queued.handle, Outcome::Refused(Refused::Excluded), out);
            }
        }
        let all: Vec<_> = self.running.keys().copied().collect();
        for op_id in all {
            if self.is_excluded {
                self.end(now, op_id, Outcome::Refused(Refused::Excluded), out);
                continue;
            }
            self.running
                .entry(op_id)
                .and_modify(|running| running.answered.clear());
            self.step(now, op_id, out, |operation, step| {
                if operation.abandon_if_old(step) {
                    return Some(Outcome::Refused(Refused::TooOld));
                }
                if is_light {
                    operation.resume(step)
                } else {
                    operation.restart(step)
                }
                None
            });
        }
    }
}
