//! What a replica proposes and accepts while it keeps serving: a light change or a backup.

use super::agreement::Values;
use crate::reconfiguration::change::{SignedChange, StopOutcome, Successor};
use crate::time::Span;
use crate::verified::Verifier;

/// The values of a replica that has not stopped, while the reconfigurer handles one input.
pub(in crate::reconfiguration) struct LightValues<'a> {
    pub(in crate::reconfiguration) ending: &'a Verifier,
    /// The last approved light change.
    pub(in crate::reconfiguration) change: Option<&'a SignedChange>,
    /// Whether the replica gives its peers time to join its wish for a stop. Otherwise one operator
    /// and one faulty proposer could substitute backups for every full change.
    pub(in crate::reconfiguration) expects_stop: bool,
}

impl LightValues<'_> {
    fn allows_backup(&self) -> bool {
        self.change.is_none() && !self.expects_stop
    }
}

impl Values for LightValues<'_> {
    fn propose(&mut self) -> Option<StopOutcome> {
        let successor = Successor::light(self.change.cloned());
        let outcome = StopOutcome::Successor(Box::new(successor));
        self.accept(&outcome).then_some(outcome)
    }

    fn merge_time(&self) -> Span {
        Span::default()
    }

    fn accept(&mut self, outcome: &StopOutcome) -> bool {
        let StopOutcome::Successor(successor) = outcome else {
            return false;
        };
        successor.is_light()
            && (self.allows_backup() || !successor.is_backup())
            && successor.verify(self.ending).is_ok()
    }
}
