//! Lists and counts a space at the end of a run with ranks. If all correct replicas
//! hold the same contents throughout, liars must not change any number.

use std::collections::{BTreeMap, BTreeSet};

use bts_core::client::{Counts, Op, Outcome};
use bts_core::ids::{ContentHash, SpaceName};
use bts_core::template::{Pattern, Template};

use crate::kit::tuples::anything;
use crate::sim::protocol::run::Run;

impl Run {
    pub(crate) fn list_and_count(&mut self, client: usize, space: &SpaceName) {
        if !self.params.workload.has_ranks {
            return;
        }
        self.list_all(client, space);
        let mut rng = self.fork();
        let template = self.params.workload.template(&mut rng);
        let positions = (0..).zip(template.patterns());
        let by = positions
            .filter(|(_, pattern)| !matches!(pattern, Pattern::Exact(_)) && rng.chance(600));
        let by: Vec<u8> = by.map(|(position, _)| position).collect();
        let before = self.common_contents();
        let count = Op::Count {
            space: space.clone(),
            template: template.clone(),
            by: by.clone(),
        };
        let handle = self.world.invoke(client, count);
        self.require("a count ends", move |world| world.outcome(handle).is_some());
        let Some((held, _)) = before.as_ref().filter(|_| self.common_contents() == before) else {
            return;
        };
        let expected = self.count(client, space, &template, &by, held);
        if !expected.groups.is_empty() {
            self.world.observer.coverage.mark("matches counted");
        }
        let (outcome, expected) = (self.world.outcome(handle), Outcome::Counted(expected));
        if outcome != Some(&expected) {
            let wrong = format!("a count returns {outcome:?} instead of {expected:?}");
            self.world.violation(wrong);
        }
    }

    /// Lists a whole space. The listings of the workload rarely have several parts.
    fn list_all(&mut self, client: usize, space: &SpaceName) {
        let list = Op::List {
            space: space.clone(),
            template: anything(self.params.workload.fields),
            after: None,
        };
        let handle = self.world.invoke(client, list);
        self.require("a listing ends", move |world| {
            world.outcome(handle).is_some()
        });
    }

    /// Returns the contents of the connected correct replicas if all hold the same, and how many
    /// contents were ever stored.
    fn common_contents(&self) -> Option<(BTreeSet<ContentHash>, usize)> {
        let held = |id| {
            let contents = self.world.replicas[&id].machine.present_contents();
            contents.into_iter().map(|(_, hash)| hash).collect()
        };
        let mut all: BTreeSet<_> = self.connected_replicas().into_iter().map(held).collect();
        let common = all.pop_first().filter(|_| all.is_empty())?;
        Some((common, self.world.contents.stored.len()))
    }

    fn count(
        &self,
        client: usize,
        space: &SpaceName,
        template: &Template,
        by: &[u8],
        held: &BTreeSet<ContentHash>,
    ) -> Counts {
        let key = self.world.clients[client].identity.key;
        let policy = self.world.configuration.policy();
        let mut groups = BTreeMap::new();
        for stored in held
            .iter()
            .filter_map(|hash| self.world.contents.stored.get(hash))
        {
            let (tuple, attributes) = (&stored.new.tuple, stored.new.attributes.as_ref());
            let is_match = stored.id.space() == space && template.matches(tuple);
            if is_match && policy.may_read(&key, space, attributes) {
                let values = by.iter().map(|at| tuple.0[usize::from(*at)].clone());
                *groups.entry(values.collect()).or_default() += 1;
            }
        }
        Counts {
            groups: groups.into_iter().collect(),
            quota_bytes: self.params.setup.limits.stored_bytes_per_client,
        }
    }
}
