//! `inspect`: requests a status report from each replica.

use std::collections::BTreeMap;

use super::{Cancelled, Operation};
use crate::client::op::Outcome;
use crate::client::step::Step;
use crate::ids::ReplicaId;
use crate::message::{ClientBody, Reply, ReplyBody, StatusReport};
use crate::time::{Span, Time};

#[derive(Debug)]
pub(super) struct Inspect {
    began: Time,
    reports: BTreeMap<ReplicaId, (StatusReport, Span)>,
}

impl Inspect {
    pub(super) fn begin(step: &mut Step<'_>) -> Self {
        step.ask(step.everyone(), ClientBody::Inspect);
        Self {
            began: step.now,
            reports: BTreeMap::new(),
        }
    }

    fn outcome(&mut self) -> Outcome {
        let reports = std::mem::take(&mut self.reports);
        Outcome::Inspected(reports)
    }
}

impl Operation for Inspect {
    fn on_reply(&mut self, step: &mut Step<'_>, from: ReplicaId, reply: Reply) -> Option<Outcome> {
        if let ReplyBody::Report(report) = reply.body {
            self.reports
                .insert(from, (*report, step.now.since(self.began)));
        }
        let is_done = self.reports.len() == step.size().replicas();
        is_done.then(|| self.outcome())
    }

    fn restart(&mut self, step: &mut Step<'_>) {
        *self = Self::begin(step);
    }

    fn cancel(&mut self, _: &mut Step<'_>) -> Cancelled {
        Cancelled::Ended(self.outcome())
    }
}
