//! Samples of the messages of anti-entropy.

use bts_core::hash::Digest;
use bts_core::ids::{ContentHash, ReplicaId};
use bts_core::message::{AntiEntropyProgress, PeerMessage, RangeContents, RangeDigest};

use crate::samples::{Named, Samples};

impl Samples {
    /// Returns the progress of anti-entropy, as replicas report it to operators.
    pub(crate) fn anti_entropy_progress(&self) -> AntiEntropyProgress {
        AntiEntropyProgress {
            peer: ReplicaId(2),
            is_caught_up: true,
            began_with: 7,
            passed: 1,
            fetched: 2,
            fetching: 3,
            maybe_removed: 4,
            complete_at_us: Some(5),
        }
    }

    pub(crate) fn anti_entropy(&self) -> Vec<Named<PeerMessage>> {
        let compare = RangeDigest {
            from: None,
            to: Some(self.id()),
            digest: Digest([6; 32]),
        };
        let compared = |items| {
            PeerMessage::RangeContents(RangeContents {
                from: Some(self.id()),
                upto: None,
                items,
            })
        };
        let items = vec![(self.id(), ContentHash(Digest([7; 32])))];
        vec![
            ("peer.range-digest", PeerMessage::RangeDigest(compare)),
            ("peer.range-contents", compared(Some(items))),
            ("peer.range-contents-same", compared(None)),
        ]
    }
}
