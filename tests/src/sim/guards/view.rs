//! The facts of the specification that concern several replicas. As there, a quorum constrains only
//! its correct members: each faulty replica is assumed to have sent whatever is needed.

use std::collections::BTreeMap;
use std::ops::Range;

use bts_core::configuration::Configuration;
use bts_core::consensus::certificate::{Statement, VoteKind};
use bts_core::consensus::promise::PromisePayload;
use bts_core::ids::{Ballot, ClientId, Lsn, ReplicaId, TakeHash, TakeNumber, VersionId};

use super::history::{History, NEVER, Take, decode};

/// Fails with the name of a guard in `tests/proof`.
pub(super) type Checked = Result<(), &'static str>;

pub(super) fn require(guard: &'static str, holds: bool) -> Checked {
    holds.then_some(()).ok_or(guard)
}

/// A generation, at a step of one of its correct replicas.
pub(super) struct View<'a> {
    pub(super) own: &'a History,
    /// The last record of `own` that is synced.
    pub(super) durable: Lsn,
    /// Those of all correct replicas that have begun.
    pub(super) histories: &'a BTreeMap<ReplicaId, History>,
    /// The number of faulty replicas.
    pub(super) faulty: usize,
    pub(super) watermarks: &'a BTreeMap<ClientId, TakeNumber>,
    pub(super) configuration: &'a Configuration,
}

/// The sizes of `quorums.smt2`.
pub(super) struct Sizes {
    pub(super) quorum: usize,
    faults: usize,
    fast_quorum: usize,
    all_but_f: usize,
}

impl View<'_> {
    pub(super) fn sizes(&self) -> Sizes {
        let size = self.configuration.size();
        let (n, f) = (size.replicas(), size.faults());
        Sizes {
            quorum: (n + f + 2) / 2,
            faults: f,
            fast_quorum: (n + 3 * f) / 2 + 1,
            all_but_f: n - f,
        }
    }

    /// Returns `prepared` of `agreement.ivy`.
    pub(super) fn is_prepared(&self, id: &VersionId, ballot: Ballot, hash: TakeHash) -> bool {
        let kind = if ballot == Ballot::ZERO {
            VoteKind::First
        } else {
            VoteKind::Prepare
        };
        self.voters(id, kind, ballot, hash) >= self.sizes().quorum
    }

    /// Returns `decided` of `agreement.ivy`.
    pub(super) fn is_decided(&self, id: &VersionId, hash: TakeHash) -> bool {
        let sizes = self.sizes();
        let is_committed = |ballot| self.voters(id, VoteKind::Commit, ballot, hash) >= sizes.quorum;
        self.voters(id, VoteKind::First, Ballot::ZERO, hash) >= sizes.fast_quorum
            || self.ballots(id, VoteKind::Commit).any(is_committed)
    }

    /// Returns `justified` of `agreement.ivy`: whether any `P` promises allow this proposal
    ///
    pub(super) fn is_justified(&self, id: &VersionId, ballot: Ballot, hash: TakeHash) -> bool {
        let sizes = self.sizes();
        let needed = sizes.all_but_f.saturating_sub(self.faulty);
        let promises = self
            .histories
            .values()
            .flat_map(|history| history.promises_in(id));
        let promises = promises.map(|(_, promise)| promise);
        let promises: Vec<_> = promises
            .filter(|promise| promise.ballot == ballot)
            .collect();

        let is_highest = |highest: Ballot| {
            let lower = promises
                .iter()
                .filter(|promise| prepared_in(promise) <= Some(highest));
            self.is_prepared(id, highest, hash) && lower.count() >= needed
        };
        let mut certified = self.ballots(id, VoteKind::Prepare).chain([Ballot::ZERO]);
        if certified.any(is_highest) {
            return true;
        }

        let mut first_votes = BTreeMap::<Option<TakeHash>, usize>::new();
        for promise in promises.iter().filter(|promise| promise.prepared.is_none()) {
            *first_votes.entry(promise.first).or_default() += 1;
        }
        // With this many of `P` first votes, a request may be decided.
        let forcing = sizes.fast_quorum - 2 * sizes.faults;
        let own = first_votes.get(&Some(hash)).copied().unwrap_or(0);
        let usable = |(first, count): (&Option<TakeHash>, &usize)| match first {
            Some(_) if own + self.faulty < forcing => (forcing - 1).min(*count),
            Some(_) | None => *count,
        };
        first_votes.iter().map(usable).sum::<usize>() >= needed
    }

    /// Returns whether `f+1` replicas have said that they have collected the decisions about these
    /// versions of an entry.
    pub(super) fn peers_have_collected(&self, id: &VersionId, versions: Range<u64>) -> bool {
        self.count(|history| history.said_collected(id, &versions)) > self.sizes().faults
    }

    /// Checks that the replica may have collected a decision by this position.
    pub(super) fn check_collected(&self, take: &Take, at: Lsn) -> Checked {
        let Take { request, .. } = take;
        let is_replaced =
            request.replacement.is_none() || self.own.removed_at(&request.id.next()) <= at;
        require("replacement_keeps_its_proof", is_replaced)?;

        let version = request.id.version();
        if self.peers_have_collected(&request.id, version..version + 1) {
            return Ok(());
        }
        let is_settled = self.watermarks.get(&request.taker()) > Some(&request.number)
            || request.is_expiry()
            || !self.own.first.policy().admits(&request.client);
        require("collected_request_is_settled", is_settled)?;
        let storers = self.count(|history| history.removed_at(&request.id) != NEVER);
        require(
            "collected_decision_is_stored",
            storers >= self.sizes().all_but_f,
        )
    }

    fn voters(&self, id: &VersionId, kind: VoteKind, ballot: Ballot, hash: TakeHash) -> usize {
        self.count(|history| {
            let mut votes = history.votes_in(id, kind);
            votes.any(|vote| (vote.ballot, vote.hash) == (ballot, hash))
        })
    }

    /// Returns the ballots in which correct replicas have given votes of this kind.
    fn ballots(&self, id: &VersionId, kind: VoteKind) -> impl Iterator<Item = Ballot> {
        let histories = self.histories.values();
        let votes = histories.flat_map(move |history| history.votes_in(id, kind));
        votes.map(|vote| vote.ballot)
    }

    fn count(&self, has_done: impl Fn(&History) -> bool) -> usize {
        let histories = self.histories.values();
        histories.filter(|history| has_done(history)).count() + self.faulty
    }
}

/// Returns the ballot of the prepared certificate in a promise.
pub(super) fn prepared_in(promise: &PromisePayload) -> Option<Ballot> {
    let certificate = promise.prepared.as_ref()?;
    Some(decode::<(Statement, u64)>(&certificate.payload).0.ballot)
}
