//! Tracks the latest replies of each replica: its answer to a read, its report about a version, and
//! its refusal.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{AbsenceCheckId, ContentHash, ReplicaId};
use crate::limits::CONTENTS_PER_STATUS_MAX;
use crate::message::{Refused, ReplyBody, VersionStatus};
use crate::quorum::ClusterSize;

/// A replica's answer to round 1 of a read, without the versions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Answer {
    /// Whether the answer may change: the replica reported a version, or could not tell whether
    /// there is one.
    pub(super) may_change: bool,
    /// The absence check that began with the answer, if nothing matches.
    pub(super) empty: Option<AbsenceCheckId>,
    /// Whether the replica listed as many unreserved versions as the client requested.
    pub(super) is_full: bool,
    /// The number of offers since the answer, each of which uses one credit.
    pub(super) offers: u32,
}

/// The newest answer of each replica.
pub(super) type Answers = BTreeMap<ReplicaId, Answer>;

/// The replicas that refuse an operation permanently. Temporary refusals do not count, because the
/// client retries.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    by: BTreeMap<ReplicaId, Refused>,
}

impl Refusals {
    /// Counts a refusal. Returns the reason once `f+1` replicas refuse.
    pub(super) fn count(
        &mut self,
        from: ReplicaId,
        refused: Refused,
        size: ClusterSize,
    ) -> Option<Refused> {
        if refused.is_temporary() {
            return None;
        }
        self.by.insert(from, refused);
        (self.by.len() >= size.weak_quorum()).then(|| self.reason())?
    }

    /// Returns a reason of the most frequent kind, so that a faulty replica cannot hide the reason
    /// that the correct replicas give.
    fn reason(&self) -> Option<Refused> {
        let alike = |refused: &Refused| {
            let kind = std::mem::discriminant(refused);
            let same = |other: &&Refused| std::mem::discriminant(*other) == kind;
            self.by.values().filter(same).count()
        };
        let most = self.by.values().max_by_key(|refused| alike(refused));
        most.cloned()
    }
}

/// Returns the reason if a reply is a temporary refusal.
pub(super) fn temporary_refusal(body: &ReplyBody) -> Option<Refused> {
    match body {
        ReplyBody::Refused(refused) if refused.is_temporary() => Some(refused.clone()),
        _ => None,
    }
}

/// The state of a version at one replica, as this replica reports it.
#[derive(Clone, Debug)]
pub(super) struct VersionReport {
    pub(super) contents: BTreeSet<ContentHash>,
    /// Whether the replica has cast a first or commit vote, in which case the version may already
    /// be taken.
    pub(super) is_contested: bool,
    pub(super) is_reserved: bool,
}

impl VersionReport {
    /// Converts the state that a replica reports. Returns `None` if the state lists more than
    /// `CONTENTS_PER_STATUS_MAX` contents.
    pub(super) fn of(status: VersionStatus) -> Option<Self> {
        let fits = status.contents.len() <= CONTENTS_PER_STATUS_MAX;
        fits.then(|| Self {
            contents: status.contents.into_iter().collect(),
            is_contested: status.is_contested,
            is_reserved: status.is_reserved,
        })
    }
}
