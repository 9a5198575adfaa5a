//! The proposers of ballots. Clients propose in ballot 0. In the higher ballots, `f+1` replicas take turns, so one of the proposers
//! is correct.

use crate::codec;
use crate::hash::{Domain, Hasher};
use crate::ids::{Ballot, ReplicaId, VersionId};
use crate::quorum::ClusterSize;

/// Returns the replica that may propose in this ballot of the instance `id`. The ballot must be at least 1.
pub fn proposer(size: ClusterSize, id: &VersionId, ballot: Ballot) -> ReplicaId {
    debug_assert!(ballot > Ballot::ZERO, "only clients propose in ballot 0");
    let n = size.replicas() as u64;
    let hasher = Hasher::new(Domain::Proposer).part(&codec::encode(id));
    let turn = u64::from(ballot.0.saturating_sub(1)) % size.ballot_proposers() as u64;
    ReplicaId(((hasher.finish().head() % n + turn) % n) as u16)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{PublicKey, Seq, Session, SpaceName};

    #[test]
    fn ballot_proposers_are_f_plus_1_in_turn() {
        let size = ClusterSize::new(7, 2).expect("legal");
        let space = SpaceName::new("s").expect("legal");
        for seq in 0..50 {
            let id = VersionId::written(space.clone(), PublicKey([1; 32]), Session(1), Seq(seq));
            let at = |b| proposer(size, &id, Ballot(b));
            assert_eq!(at(1), at(4));
            assert_eq!(at(2), at(5));
            assert_eq!(at(3), at(u32::MAX / 3 * 3));
            assert_ne!(at(1), at(2));
            assert_ne!(at(2), at(3));
        }
    }
}
