//! Maps whose keys are version ids. Ids are long, and those of one session differ only in their last bytes. So a map first
//! compares a 64-bit hash of the ids, which nearly always differs. The order of keys has no meaning, but it is the same in each
//! run.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeMap;

use crate::ids::VersionId;

#[derive(Debug)]
pub(in crate::replica) struct IdMap<V>(BTreeMap<HashedId, V>);

/// An id that is compared by its short hash first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::replica) struct HashedId {
    short_hash: u64,
    id: VersionId,
}

impl HashedId {
    pub(in crate::replica) fn id(&self) -> &VersionId {
        &self.id
    }
}

impl From<HashedId> for VersionId {
    fn from(hashed: HashedId) -> Self {
        hashed.id
    }
}

impl From<VersionId> for HashedId {
    fn from(id: VersionId) -> Self {
        Self {
            short_hash: id.short_hash(),
            id,
        }
    }
}

trait Hashed {
    fn short_hash(&self) -> u64;
    fn id(&self) -> &VersionId;
}

impl Hashed for HashedId {
    fn short_hash(&self) -> u64 {
        self.short_hash
    }

    fn id(&self) -> &VersionId {
        &self.id
    }
}

/// A borrowed id with its short hash, for lookups.
struct At<'a>(u64, &'a VersionId);

impl Hashed for At<'_> {
    fn short_hash(&self) -> u64 {
        self.0
    }

    fn id(&self) -> &VersionId {
        self.1
    }
}

impl Ord for dyn Hashed + '_ {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_hash = self.short_hash().cmp(&other.short_hash());
        by_hash.then_with(|| self.id().cmp(other.id()))
    }
}

impl PartialOrd for dyn Hashed + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for dyn Hashed + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for dyn Hashed + '_ {}

impl Ord for HashedId {
    fn cmp(&self, other: &Self) -> Ordering {
        let (one, other): (&dyn Hashed, &dyn Hashed) = (self, other);
        one.cmp(other)
    }
}

impl PartialOrd for HashedId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<'a> Borrow<dyn Hashed + 'a> for HashedId {
    fn borrow(&self) -> &(dyn Hashed + 'a) {
        self
    }
}

impl<V> Default for IdMap<V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<V> IdMap<V> {
    pub(in crate::replica) fn get(&self, id: &VersionId) -> Option<&V> {
        let at = At(id.short_hash(), id);
        self.0.get::<dyn Hashed>(&at)
    }

    pub(in crate::replica) fn get_mut(&mut self, id: &VersionId) -> Option<&mut V> {
        let at = At(id.short_hash(), id);
        self.0.get_mut::<dyn Hashed>(&at)
    }

    pub(in crate::replica) fn contains_key(&self, id: &VersionId) -> bool {
        self.get(id).is_some()
    }

    pub(in crate::replica) fn insert(&mut self, id: VersionId, value: V) -> Option<V> {
        self.0.insert(id.into(), value)
    }

    pub(in crate::replica) fn get_or_insert_with(
        &mut self,
        id: &VersionId,
        new: impl FnOnce() -> V,
    ) -> &mut V {
        self.0.entry(id.clone().into()).or_insert_with(new)
    }

    pub(in crate::replica) fn remove(&mut self, id: &VersionId) -> Option<V> {
        let at = At(id.short_hash(), id);
        self.0.remove::<dyn Hashed>(&at)
    }

    pub(in crate::replica) fn retain(&mut self, mut keeps: impl FnMut(&VersionId, &V) -> bool) {
        self.0.retain(|key, value| keeps(&key.id, value));
    }

    pub(in crate::replica) fn keys(&self) -> impl Iterator<Item = &VersionId> {
        self.0.keys().map(HashedId::id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{PublicKey, Seq, Session, SpaceName};

    fn ids() -> Vec<VersionId> {
        let space = SpaceName::new("s").expect("legal");
        let mut ids = Vec::new();
        for (session, seq) in (0..4).flat_map(|session| (0..40).map(move |seq| (session, seq))) {
            let key = PublicKey([(session % 2) as u8; 32]);
            let written = VersionId::written(space.clone(), key, Session(session), Seq(seq));
            let swapped = written.at(1 + seq % 3);
            ids.extend([written, swapped]);
        }
        ids
    }

    #[test]
    fn id_map_is_a_map() {
        let (mut map, mut twin) = (IdMap::default(), BTreeMap::new());
        for (number, id) in ids().iter().enumerate() {
            assert_eq!(
                map.insert(id.clone(), number),
                twin.insert(id.clone(), number)
            );
        }
        for id in ids().iter().step_by(3) {
            assert_eq!(map.remove(id), twin.remove(id));
            *map.get_or_insert_with(id, || 7) += 1;
            twin.insert(id.clone(), 8);
            assert_eq!(map.get_mut(id).copied(), Some(8));
        }
        for id in ids().iter().step_by(5) {
            assert_eq!(map.remove(id), twin.remove(id));
            assert!(!map.contains_key(id) && map.get(id).is_none());
        }
        assert!(ids().iter().all(|id| map.get(id) == twin.get(id)));
        let sorted: BTreeMap<_, _> = map.keys().map(|id| (id, map.get(id))).collect();
        assert!(
            sorted
                .into_iter()
                .eq(twin.iter().map(|(id, n)| (id, Some(n))))
        );
        assert_eq!(map.keys().count(), twin.len());
    }

    /// Creators can choose ids with equal short hashes. The map must still tell these ids apart.
    #[test]
    fn id_map_tells_ids_with_equal_hashes_apart() {
        let all = ids();
        let equal = |short_hash| {
            all.iter().map(move |id| HashedId {
                short_hash,
                id: id.clone(),
            })
        };
        let set: std::collections::BTreeSet<_> = equal(1).collect();
        assert_eq!(set.len(), all.len());
        assert!(equal(1).all(|id| set.contains(&id)));
        assert!(equal(2).all(|id| !set.contains(&id)));
    }
}
