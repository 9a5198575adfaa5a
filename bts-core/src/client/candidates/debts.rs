//! The *debts* of a listing: the contents that replicas have only summarized (R-4.6b). Once a
//! replica owes nothing, the client knows as much as if this replica had sent the contents.

use std::collections::BTreeMap;

use super::Candidates;
use super::view::VersionView;
use crate::client::contents::UnverifiedContent;
use crate::client::step::Step;
use crate::client::timer::Wake;
use crate::content::NewTuple;
use crate::hash::Digest;
use crate::ids::{ContentHash, ReplicaId, ReplicaSet, RequestId, VersionId};
use crate::message::{ClientBody, Disclosed, Outline, Summary};
use crate::rank;
use crate::template::Origin;

#[derive(Debug, Default)]
pub(in crate::client) struct Debts {
    owed: BTreeMap<VersionId, Vec<Debt>>,
    /// The requests that list one entry at a replica that no longer holds the owed version.
    relisted: BTreeMap<RequestId, (ReplicaId, VersionId)>,
}

/// A content that one replica owes.
#[derive(Debug)]
struct Debt {
    debtor: ReplicaId,
    hash: ContentHash,
    /// The position according to the debtor. A false one only cancels this debt, as if the debtor
    /// had omitted the version.
    position: Digest,
    outline: Option<Outline>,
    is_relisted: bool,
}

impl Debts {
    pub(in crate::client) fn add(&mut self, debtor: ReplicaId, summary: Summary) {
        let debt = Debt {
            debtor,
            hash: summary.hash,
            position: rank::position(&summary.id, summary.rank),
            outline: summary.outline.map(|Disclosed(outline)| outline),
            is_relisted: false,
        };
        let debts = self.owed.entry(summary.id).or_default();
        // Otherwise a faulty replica could confirm its own outline.
        debts.retain(|old| (old.debtor, old.hash) != (debtor, debt.hash));
        debts.push(debt);
    }

    /// Cancels the debts for contents that the client has or does not need. Returns the replicas
    /// that still owe a content.
    pub(in crate::client) fn settle(
        &mut self,
        step: &mut Step<'_>,
        candidates: &mut Candidates,
        is_in_range: impl Fn(Digest) -> bool,
    ) -> ReplicaSet {
        let arity = candidates.template.arity();
        self.owed.retain(|id, debts| {
            let Some(view) = candidates.views.get_mut(id) else {
                return false;
            };
            debts.retain(|debt| is_in_range(debt.position));
            adopt_outlines(step, view, debts, arity);
            let owed = debts.len();
            debts.retain(|debt| !is_known(step, view, debt.hash));
            // A malicious creator can sign hundreds of contents, which share one back-off.
            if debts.len() < owed {
                view.fetch.reset_backoff(step.now);
            }
            !debts.is_empty()
        });
        let debts = self.owed.values().flatten();
        debts.map(|debt| debt.debtor).collect()
    }

    /// Fetches the owed contents from their debtors.
    pub(in crate::client) fn collect(
        &self,
        step: &mut Step<'_>,
        candidates: &mut Candidates,
        wake: &mut Wake,
    ) {
        for (id, debts) in &self.owed {
            let Some(view) = candidates.views.get_mut(id) else {
                continue;
            };
            let mut debtors = BTreeMap::<_, Vec<_>>::new();
            for debt in debts.iter().filter(|debt| !debt.is_relisted) {
                debtors.entry(debt.hash).or_default().push(debt.debtor);
            }
            // The contents of a version share a retry timer, so each must get its turn.
            let asked = |debtors: &[ReplicaId]| {
                let times = debtors.iter().map(|debtor| view.fetch.times_asked(*debtor));
                times.min()
            };
            let mut debtors: Vec<_> = debtors.into_iter().collect();
            debtors.sort_by_key(|(_, debtors)| asked(debtors));
            for (hash, debtors) in debtors {
                view.fetch.ask(step, id, hash, debtors, wake);
            }
        }
    }

    /// Lists the entry alone at a replica that no longer holds this version, if the replica owes
    /// it. The entry may have been swapped, and must then not be missed.
    pub(in crate::client) fn on_gone(
        &mut self,
        step: &mut Step<'_>,
        candidates: &Candidates,
        from: ReplicaId,
        id: &VersionId,
    ) {
        let mut is_owed = false;
        for debt in self.owed.get_mut(id).into_iter().flatten() {
            if debt.debtor == from && !debt.is_relisted {
                (debt.is_relisted, is_owed) = (true, true);
            }
        }
        if is_owed {
            let entry = Origin::Entry(Box::new(id.at(0)));
            let body = ClientBody::List {
                space: candidates.space.clone(),
                template: candidates.template.clone().with_origin(entry),
                after: None,
            };
            let request = step.ask([from], body);
            self.relisted.insert(request, (from, id.clone()));
        }
    }

    /// Returns whether this request lists one entry. If so, its page settles the debts of its
    /// sender for this entry.
    pub(in crate::client) fn on_relisted(&mut self, request: RequestId) -> bool {
        let Some((from, id)) = self.relisted.remove(&request) else {
            return false;
        };
        if let Some(debts) = self.owed.get_mut(&id) {
            debts.retain(|debt| debt.debtor != from);
        }
        true
    }

    pub(in crate::client) fn close(self, step: &mut Step<'_>) {
        let requests = self.relisted.into_keys();
        requests.for_each(|request| step.close(request));
    }
}

/// Uses an outline instead of a missing content, if the content is present and `f+1` replicas agree
/// on the outline (R-4.6c). The other fields become `false`.
fn adopt_outlines(step: &Step<'_>, view: &mut VersionView, debts: &[Debt], arity: usize) {
    for debt in debts {
        let agrees = |other: &&Debt| (other.hash, &other.outline) == (debt.hash, &debt.outline);
        if let Some(outline) = &debt.outline
            && !view.contents.contains_key(&debt.hash)
            && view.is_present(step.size(), debt.hash)
            && debts.iter().filter(agrees).count() >= step.size().weak_quorum()
        {
            let (mut tuple, attributes) =
                (outline.first_fields.clone(), outline.attributes.clone());
            tuple.0.resize(arity, false.into());
            let content = NewTuple { tuple, attributes };
            let content = UnverifiedContent::without_proof(outline.signer, &content);
            view.contents.insert(debt.hash, content);
        }
    }
}

/// Returns whether the client knows enough of a content to return, write back or ignore it. A
/// write-back needs a valid proof, which the hash does not cover.
fn is_known(step: &mut Step<'_>, view: &mut VersionView, hash: ContentHash) -> bool {
    view.non_matching.contains(&hash)
        || (view.contents.contains_key(&hash) && view.is_present(step.size(), hash))
        || view.verified_content(step, hash).is_some()
}
