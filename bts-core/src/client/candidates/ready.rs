//! Moves candidates to the stock of a demand (R-4.3c). A version is *ready* if `q` replicas report
//! it as uncontested and as reserved for no other client, and the client has its content.

use super::Candidates;
use super::view::Required;
use crate::client::demands::ReadyVersion;
use crate::client::step::Step;
use crate::client::timer::Wake;
use crate::ids::ReplicaSet;
use crate::time::Span;

/// Minimum age at which a candidate is dropped, if takes get other versions meanwhile.
const OLD_AFTER: Span = Span::from_millis(40);

impl Candidates {
    /// Removes and returns the ready versions, in the order of the read. Leaves a ranked version
    /// while an earlier one is not ready yet.
    pub(in crate::client) fn remove_ready(&mut self, step: &mut Step<'_>) -> Vec<ReadyVersion> {
        let mut ready = Vec::new();
        for (id, view) in &self.views {
            if let Some(hash) = view.exclusive_content(step.size())
                && let Some(content) = view.contents.get(&hash)
                && !step.shared.taken_versions.is_removed(id)
                && !step.shared.taken_versions.must_skip(id, step.op_id)
                && self.preceded_since(step, view).is_none()
            {
                let key = self.order.key(content.position(id).head());
                ready.push((key, id.clone(), hash));
            }
        }
        ready.sort_unstable_by_key(|(key, ..)| *key);
        let remove = |(_, id, hash)| self.views.remove(&id)?.into_ready(step, hash);
        ready.into_iter().filter_map(remove).collect()
    }

    /// Fetches the contents of the versions that are otherwise ready. Returns whether there are
    /// any.
    pub(in crate::client) fn fetch_for_ready(
        &mut self,
        step: &mut Step<'_>,
        wake: &mut Wake,
    ) -> bool {
        let mut is_fetching = false;
        for view in self.views.values_mut() {
            if let Some(hash) = view.exclusive_content(step.size())
                && !view.contents.contains_key(&hash)
                && step.shared.taken_versions.is_available(&view.id)
            {
                view.fetch_content(step, hash, wake);
                is_fetching = true;
            }
        }
        is_fetching
    }

    /// Removes and returns the version that [`choose`](Self::choose) returns.
    pub(in crate::client) fn remove_chosen(
        &mut self,
        step: &mut Step<'_>,
        required: Required,
        wake: &mut Wake,
    ) -> Option<ReadyVersion> {
        let chosen = self.choose(step, required, wake)?;
        let view = self.views.remove(&chosen.id)?;
        let holders: ReplicaSet = view.holders(chosen.hash).collect();
        let missing_at = step.everyone().filter(|to| !holders.contains(*to));
        Some(ReadyVersion {
            partial_content: chosen.partial_content,
            missing_at: missing_at.collect(),
            ..view.into_ready(step, chosen.hash)?
        })
    }

    /// Returns whether a correct replica has reserved a candidate for another client.
    pub(in crate::client) fn has_reserved(&self, step: &Step<'_>) -> bool {
        let mut views = self.views.values();
        views.any(|view| view.is_reserved(step.size()))
    }

    /// Drops the candidates that are removed, or have not become ready within two round trips.
    pub(in crate::client) fn drop_old(&mut self, step: &mut Step<'_>) {
        self.drop_taken(step);
        let age_max = OLD_AFTER.max(step.timeout().times(2));
        self.views.retain(|_, view| {
            let is_old = step.now.since(view.first_seen) > age_max;
            if is_old {
                view.close_requests(step);
            }
            !is_old
        });
    }
}
