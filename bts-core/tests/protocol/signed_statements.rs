//! Signed statements about one instance. Each is made once and kept, because exhaustive checks
//! would be too slow with a signature at every step.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bts_core::consensus::certificate::{ValidQuorumCertificate, VoteKind};
use bts_core::consensus::choose::{Choice, choose};
use bts_core::consensus::promise::{PromiseFault, PromisePayload};
use bts_core::content::{TakePromise, TakeRequest};
use bts_core::ids::{Ballot, TakeHash, VersionId};
use bts_core::verified::Verified;
use bts_test_signing::{Keys, statement};

use crate::support::{entry_id, swap_by};

/// The number of a take request.
pub(crate) type Pick = u8;

/// The contents of a promise, with numbers for take requests.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReportedVotes {
    /// The take request of its first vote.
    pub(crate) first: Option<u8>,
    /// Ballot and take request of its prepared certificate.
    pub(crate) prepared: Option<(u32, Pick)>,
    /// Further take requests it names.
    pub(crate) takes: Vec<u8>,
}

/// Returns the contents of a promise.
pub(crate) fn reported(
    first: Option<Pick>,
    prepared: Option<(u32, Pick)>,
    takes: &[Pick],
) -> ReportedVotes {
    let takes = takes.to_vec();
    ReportedVotes {
        first,
        prepared,
        takes,
    }
}

pub(crate) struct Statements {
    pub(crate) cluster: Keys,
    pub(crate) id: VersionId,
    takes: Vec<Verified<TakeRequest>>,
    allowed: Vec<bool>,
    certificates: RefCell<BTreeMap<(u32, Pick), ValidQuorumCertificate>>,
    promises: RefCell<BTreeMap<(u16, u32, ReportedVotes), TakePromise>>,
}

impl Statements {
    /// Creates one take request of the entry for each flag. The flag says whether the policy allows
    /// the take request.
    pub(crate) fn new(cluster: Keys, allowed: &[bool]) -> Self {
        let id = entry_id();
        let take = |seed| swap_by(&cluster, seed, &id);
        let takes = (100..).take(allowed.len()).map(take).collect();
        Self {
            cluster,
            id,
            takes,
            allowed: allowed.to_vec(),
            certificates: RefCell::default(),
            promises: RefCell::default(),
        }
    }

    pub(crate) fn take(&self, number: u8) -> &Verified<TakeRequest> {
        &self.takes[usize::from(number)]
    }

    pub(crate) fn is_allowed(&self, number: u8) -> bool {
        self.allowed[usize::from(number)]
    }

    pub(crate) fn hash(&self, number: u8) -> TakeHash {
        self.take(number).hash()
    }

    /// Returns the numbers of all take requests.
    pub(crate) fn picks(&self) -> impl Iterator<Item = Pick> + use<> {
        0..self.takes.len() as u8
    }

    pub(crate) fn pick(&self, hash: TakeHash) -> Pick {
        let mut picks = self.picks();
        let pick = picks.find(|pick| self.hash(*pick) == hash);
        pick.expect("a known take request")
    }

    pub(crate) fn prepared(&self, ballot: u32, pick: Pick) -> ValidQuorumCertificate {
        let make = || {
            let kind = match ballot {
                0 => VoteKind::First,
                _ => VoteKind::Prepare,
            };
            let stmt = statement(&self.id, ballot, self.hash(pick));
            let q = self.cluster.configuration.size().quorum() as u16;
            let certificate = self.cluster.certificate(kind, &stmt, 0..q);
            let prepared = self
                .cluster
                .verifier
                .prepared_certificate(certificate, &self.id);
            prepared.expect("well-formed, and enough votes")
        };
        self.certificates
            .borrow_mut()
            .entry((ballot, pick))
            .or_insert_with(make)
            .clone()
    }

    /// Returns the promise of a replica for a ballot, if it is valid.
    pub(crate) fn promise(
        &self,
        replica: u16,
        ballot: u32,
        reported: &ReportedVotes,
    ) -> Result<TakePromise, PromiseFault> {
        let key = (replica, ballot, reported.clone());
        if let Some(promise) = self.promises.borrow().get(&key) {
            return Ok(promise.clone());
        }
        let promise = self.make_promise(replica, ballot, reported)?;
        self.promises.borrow_mut().insert(key, promise.clone());
        Ok(promise)
    }

    /// Returns the choice that these promises for `ballot` allow. They are of the replicas 0, 1 and
    /// so on.
    pub(crate) fn choose(
        &self,
        ballot: u32,
        promises: &[ReportedVotes],
    ) -> Choice<Verified<TakeRequest>> {
        let promises = (0..).zip(promises);
        let promises = promises.map(|(replica, reported)| self.promise(replica, ballot, reported));
        let valid: Vec<_> = promises
            .map(|promise| promise.expect("a valid promise"))
            .collect();
        choose(self.cluster.configuration.size(), &valid).expect("P promises")
    }

    fn make_promise(
        &self,
        replica: u16,
        ballot: u32,
        reported: &ReportedVotes,
    ) -> Result<TakePromise, PromiseFault> {
        let prepared = reported
            .prepared
            .map(|(ballot, pick)| self.prepared(ballot, pick));
        let payload = PromisePayload {
            id: self.id.clone(),
            ballot: Ballot(ballot),
            first: reported.first.map(|number| self.hash(number)),
            prepared: prepared.map(|prepared| prepared.certificate().clone()),
            takes: reported
                .takes
                .iter()
                .map(|number| self.hash(*number))
                .collect(),
        };
        let verifier = &self.cluster.verifier;
        let bytes = self.cluster.promise(replica, &payload);
        let promise = verifier
            .signed_promise(bytes)
            .expect("signed and well-formed");
        let known = |hash: &TakeHash| self.takes.iter().find(|take| take.hash() == *hash).cloned();
        let allows = |take: &Verified<TakeRequest>| self.is_allowed(self.pick(take.hash()));
        TakePromise::new(verifier, promise, known, allows)
    }
}
