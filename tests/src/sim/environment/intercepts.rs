//! The messages that a test delays or drops.

use std::fmt;

use crate::kit::node::Envelope;

/// The handle of an interception.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interception(usize);

/// All interceptions of a run. An interception that has ended stays in the list, so that the
/// handles of the others stay valid.
#[derive(Default)]
pub(crate) struct Intercepts(Vec<Intercept>);

type Filter = Box<dyn Fn(&Envelope) -> bool + Send>;

struct Intercept {
    /// Picks the messages. `None` if the interception has ended.
    filter: Option<Filter>,
    verdict: Verdict,
    held: Vec<Envelope>,
}

/// The treatment of the messages that a filter picks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Hold,
    Drop,
}

impl Intercepts {
    /// Returns the message, unless a filter picks it.
    pub(crate) fn pass(&mut self, envelope: Envelope) -> Option<Envelope> {
        let picks = |i: &&mut Intercept| i.filter.as_ref().is_some_and(|filter| filter(&envelope));
        let Some(intercept) = self.0.iter_mut().find(picks) else {
            return Some(envelope);
        };
        if intercept.verdict == Verdict::Hold {
            intercept.held.push(envelope);
        }
        None
    }

    /// Returns the delayed messages so far.
    pub(crate) fn held(&self, of: Interception) -> &[Envelope] {
        &self.0[of.0].held
    }

    /// Ends an interception, and returns the messages that it delayed, in order.
    pub(crate) fn end(&mut self, of: Interception) -> Vec<Envelope> {
        let intercept = &mut self.0[of.0];
        intercept.filter = None;
        std::mem::take(&mut intercept.held)
    }

    pub(crate) fn add(&mut self, verdict: Verdict, filter: Filter) -> Interception {
        self.0.push(Intercept {
            filter: Some(filter),
            verdict,
            held: Vec::new(),
        });
        Interception(self.0.len() - 1)
    }
}

impl fmt::Debug for Intercepts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} interceptions", self.0.len())
    }
}
