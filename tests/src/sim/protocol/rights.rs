//! Draws the rights of clients for a run: the policy of one space names the clients that
//! may write, read and take there, and entries have access lists.

use std::collections::BTreeSet;

use bts_core::configuration::{Allow, SpacePolicy};
use bts_core::content::Attributes;
use bts_core::ids::PublicKey;

use crate::kit::constants::{FINAL_CLIENTS, MALICIOUS};
use crate::kit::rng::Rng;
use crate::sim::setup::{Setup, public};

/// Combined with the seed of a run to get an independent random sequence.
const RIGHTS: u64 = 0x41c7;
/// Runs in 1000 in which clients have different rights.
const RIGHTS_PER_MILLE: u64 = 300;

/// The parameters from which the access lists of entries are drawn.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessLists {
    /// How many of 1000 entries have access lists.
    pub per_mille: u64,
    /// The number of entries that are written first and that only the final clients may see.
    pub hidden: u64,
    /// The clients that a list may contain.
    clients: Vec<PublicKey>,
    /// The final clients. Every list contains the final clients, because they take the remaining
    /// entries at the end.
    final_clients: Vec<PublicKey>,
}

impl AccessLists {
    /// Returns the attributes of the next entry.
    pub fn draw(&self, rng: &mut Rng) -> Option<Attributes> {
        if self.per_mille == 0 || !rng.chance(self.per_mille) {
            return None;
        }
        let mut list = || rng.chance(600).then(|| self.some(rng, 500));
        Some(Attributes {
            read: list(),
            take: list(),
            ..Attributes::default()
        })
    }

    /// Returns access lists that hide an entry from all clients but the final ones.
    pub(crate) fn hide(&self) -> Attributes {
        Attributes {
            read: Some(self.final_clients.clone()),
            ..Attributes::default()
        }
    }

    /// Returns the final clients, and each other client with this probability.
    fn some(&self, rng: &mut Rng, per_mille: u64) -> Vec<PublicKey> {
        let chosen = self.clients.iter().filter(|_| rng.chance(per_mille));
        chosen.chain(&self.final_clients).copied().collect()
    }
}

/// Draws the rights in the space [`restricted`](crate::kit::constants::restricted) and the access
/// lists, or `None` if all clients have the same rights.
pub(crate) fn draw_rights(
    setup: &Setup,
    clients: usize,
    malicious_clients: usize,
) -> Option<(SpacePolicy, AccessLists)> {
    let mut rng = Rng::new(setup.seed ^ RIGHTS);
    if !rng.chance(RIGHTS_PER_MILLE) {
        return None;
    }
    let key = |number| public(&setup.client_key(number));
    let malicious = (0..malicious_clients).map(|number| MALICIOUS + number);
    let lists = AccessLists {
        per_mille: rng.one_of([200, 600, 900]),
        hidden: rng.sometimes(500, 2, 8),
        clients: (0..clients).chain(malicious).map(key).collect(),
        final_clients: (FINAL_CLIENTS..FINAL_CLIENTS + 2).map(key).collect(),
    };
    let mut some = |per_mille| {
        let keys: BTreeSet<_> = lists.some(&mut rng, per_mille).into_iter().collect();
        Allow::Keys(keys)
    };
    let rights = SpacePolicy {
        insert: some(800),
        read: some(700),
        take: some(700),
        sealed: false,
    };
    Some((rights, lists))
}
