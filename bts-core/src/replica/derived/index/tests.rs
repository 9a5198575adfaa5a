//! Tests the indexes against a search through all tuples, and their limits.

use std::ops::Range;
use std::sync::Arc;

use super::space::{HashPosition, Positioned, ShapeIndex, SpaceIndex};
use super::*;
use crate::configuration::Policy;
use crate::content::Attributes;
use crate::ids::{ContentHash, PublicKey, SpaceName};
use crate::limits::{SHAPES_MAX, SHAPES_PER_CLIENT_MAX};

struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self
            .0
            .wrapping_mul(6364136223846793005)
            .wrapping_add(1442695040888963407);
        (self.0 >> 33) % bound
    }

    fn field(&mut self) -> Field {
        match self.below(4) {
            0 => (self.below(5) as i64 - 2).into(),
            1 => (u64::MAX / 2 + self.below(3)).into(),
            2 => [Field::from(i64::MIN), Field::from(u64::MAX)][self.below(2) as usize].clone(),
            _ => Field::Text(["a", "b"][self.below(2) as usize].into()),
        }
    }

    fn tuple(&mut self) -> Tuple {
        (0..1 + self.below(3)).map(|_| self.field()).collect()
    }

    fn template(&mut self) -> Template {
        let mut pattern = || match self.below(3) {
            0 => Pattern::Exact(self.field()),
            1 => Pattern::Typed(FieldType::ALL[self.below(3) as usize]),
            _ => Pattern::Any,
        };
        (0..3).map(|_| pattern()).collect()
    }

    fn key(&mut self) -> PublicKey {
        PublicKey([self.below(3) as u8; 32])
    }

    fn viewer(&mut self) -> Viewer {
        let (key, is_take) = (self.key(), self.below(2) == 0);
        Viewer { key, is_take }
    }

    fn attributes(&mut self) -> Option<Attributes> {
        let mut list = || match self.below(3) {
            0 => None,
            count => Some((0..count).map(|_| self.key()).collect()),
        };
        let (read, take) = (list(), list());
        (self.below(2) == 0).then_some(Attributes {
            read,
            take,
            expiry: None,
        })
    }
}

#[derive(Debug)]
struct Item(u64, Tuple, Option<Attributes>);

/// A client that no access list names.
const ANYBODY: Viewer = Viewer {
    key: PublicKey([99; 32]),
    is_take: false,
};

impl Positioned for Item {
    fn head(&self) -> u64 {
        self.position().0.head()
    }

    fn position(&self) -> HashPosition {
        // Each group of three numbers shares the first 8 bytes of the position, so comparisons must look at the rest.
        let mut id_hash = Hasher::new(Domain::IdHash).number(self.0).finish();
        id_hash.0[..8].copy_from_slice(&(self.0 / 3).to_be_bytes());
        (id_hash, ContentHash(id_hash))
    }

    fn body(&self) -> (Tuple, Option<Attributes>) {
        (self.1.clone(), self.2.clone())
    }
}

/// The index holds exactly what a client may see.
#[test]
fn index_h1_agrees_with_a_scan() {
    let policy = Policy::default();
    let space = SpaceName::new("s").expect("a good name");
    let mut random = Random(3);
    let mut index = SpaceIndex::default();
    let mut scan: BTreeMap<HashPosition, Arc<Item>> = BTreeMap::new();
    for step in 0..3000 {
        let item = Arc::new(Item(random.below(60), random.tuple(), random.attributes()));
        let position = item.position();
        match random.below(3) {
            0 => {
                let there = scan.remove(&position);
                index.remove(there.as_ref().unwrap_or(&item));
            }
            _ if !scan.contains_key(&position) => {
                index.insert(&item);
                scan.insert(position, item);
            }
            _ => {}
        }
        assert_eq!(index.len(), scan.len());
        let (template, viewer) = (random.template(), random.viewer());
        let mut start = Hasher::new(Domain::ReadStart).number(step).finish();
        start.0[..8].copy_from_slice(&random.below(20).to_be_bytes());
        let found: Vec<_> = index
            .matches(&template, &viewer, start)
            .map(|item| item.position())
            .collect();
        let matching = || {
            scan.iter()
                .filter(|(_, item)| template.matches(&item.1))
                .filter(|(_, item)| {
                    policy.may(&viewer.key, &space, item.2.as_ref(), viewer.is_take)
                })
                .map(|(p, _)| *p)
        };
        let after = matching().filter(|position| position.0 >= start);
        let expected: Vec<_> = after
            .chain(matching().filter(|position| position.0 < start))
            .collect();
        assert_eq!(found, expected, "step {step}");
    }
    assert!(index.shapes.len() > 10);
}

/// An index that is built in chunks, while versions come and go, equals one that is built at once.
#[test]
fn index_built_in_chunks_equals_one_built_at_once() {
    let mut random = Random(5);
    for round in 0..200 {
        let (mut chunked, mut whole) = (SpaceIndex::default(), SpaceIndex::default());
        let mut there: BTreeMap<HashPosition, Arc<Item>> = BTreeMap::new();
        let mut change = |random: &mut Random, all: [&mut SpaceIndex<Item>; 2]| {
            let item = Arc::new(Item(random.below(40), random.tuple(), random.attributes()));
            match there.remove(&item.position()) {
                Some(item) => all.into_iter().for_each(|index| index.remove(&item)),
                None => {
                    all.into_iter().for_each(|index| index.insert(&item));
                    there.insert(item.position(), item);
                }
            }
        };
        (0..30).for_each(|_| change(&mut random, [&mut chunked, &mut whole]));
        let (template, chunk) = (random.template(), 1 + random.below(4) as usize);
        let shape = Shape::of(&template);
        let viewer = random.viewer();
        while !chunked.build(&shape, viewer.key, chunk) {
            let is_complete = chunked.ensure_index(&template, viewer.key, chunk);
            assert!(!is_complete, "it was not continued");
            change(&mut random, [&mut chunked, &mut whole]);
        }
        let positions = |index: &mut SpaceIndex<Item>| -> Vec<_> {
            let found = index.matches(&template, &viewer, Digest([0; 32]));
            found.map(|item| item.position()).collect()
        };
        assert_eq!(
            positions(&mut chunked),
            positions(&mut whole),
            "round {round}"
        );
    }
}

#[test]
fn index_of_a_large_space_is_built_in_chunks() {
    let mut index = SpaceIndex::default();
    let add = |index: &mut SpaceIndex<Item>, i: u64, bytes: usize| {
        let fields = [i.into(), Field::Bytes(vec![0; bytes])];
        let item = Arc::new(Item(i, fields.into_iter().collect(), None));
        index.insert(&item);
    };
    (0..10).for_each(|i| add(&mut index, i, 0));
    let [all, typed, other]: [Template; 3] = [
        [Pattern::Any, Pattern::Any].into_iter().collect(),
        [Pattern::Typed(FieldType::Uint), Pattern::Any]
            .into_iter()
            .collect(),
        [Pattern::Any, Pattern::Typed(FieldType::Bytes)]
            .into_iter()
            .collect(),
    ];
    let key = ANYBODY.key;
    assert!(!index.ensure_index(&all, key, 9) && index.shapes.is_empty());
    assert!(index.ensure_index(&all, key, 10));
    let made = |index: &mut SpaceIndex<Item>, of: &Template| {
        let shape = Shape::of(of);
        1 + (0..1000)
            .take_while(|_| !index.build(&shape, key, 4))
            .count()
    };
    assert_eq!(made(&mut index, &typed), 3);
    assert!(index.ensure_index(&typed, key, 4));
    assert_eq!(index.matches(&typed, &ANYBODY, Digest([0; 32])).count(), 10);
    (10..20).for_each(|i| add(&mut index, i, 8 << 10));
    let chunks = made(&mut index, &other);
    assert!(chunks >= 10, "a long one is a chunk of its own: {chunks}");
}

/// The number of indexes stays within the limits for a client key and for a space, however many shapes clients use.
#[test]
fn index_h3_keeps_a_bounded_number_of_shapes() {
    let mut index = SpaceIndex::<Item>::default();
    add_items(&mut index, 0..10);
    let (mut counts, start) = (Vec::new(), Digest([0; 32]));
    for bits in 0..200u32 {
        let pattern = |bit: u32| match bits >> bit & 1 {
            1 => Pattern::Any,
            _ => Pattern::Typed(FieldType::Int),
        };
        let template: Template = (0..8).map(pattern).collect();
        let key = PublicKey([bits as u8 / 20; 32]);
        let viewer = Viewer {
            key,
            is_take: false,
        };
        assert_eq!(index.matches(&template, &viewer, start).count(), 0);
        let is_own = |index: &&ShapeIndex<Item>| index.client() == key;
        counts.push(index.shapes.values().filter(is_own).count());
    }
    assert_eq!(counts.iter().max(), Some(&SHAPES_PER_CLIENT_MAX));
    assert_eq!(index.shapes.len(), SHAPES_MAX);
}

fn add_items(index: &mut SpaceIndex<Item>, numbers: Range<u64>) {
    for number in numbers {
        let tuple = [number.into()].into_iter().collect();
        index.insert(&Arc::new(Item(number, tuple, None)));
    }
}

/// Indexes of many small spaces would need far more memory than the versions.
#[test]
fn index_of_a_small_space_does_not_exist() {
    let mut index = SpaceIndex::<Item>::default();
    let (template, start) = (Template(vec![Pattern::Any]), Digest([0; 32]));
    add_items(&mut index, 0..3);
    assert_eq!(index.matches(&template, &ANYBODY, start).count(), 3);
    assert!(index.shapes.is_empty());
    add_items(&mut index, 3..9);
    assert_eq!(index.matches(&template, &ANYBODY, start).count(), 9);
    assert_eq!(index.shapes.len(), 1);
    for number in 0..8 {
        let tuple = [number.into()].into_iter().collect();
        index.remove(&Arc::new(Item(number, tuple, None)));
    }
    assert_eq!(index.matches(&template, &ANYBODY, start).count(), 1);
    assert!(index.shapes.is_empty());
}

#[test]
fn template_index_agrees_with_a_scan() {
    let mut random = Random(11);
    let mut index = TemplateIndex::default();
    let mut scan: BTreeMap<u64, Template> = BTreeMap::new();
    for step in 0..2000 {
        let key = random.below(40);
        if let Some(template) = scan.remove(&key) {
            index.remove(&template, &key);
        } else {
            let template = random.template();
            index.insert(&template, key);
            scan.insert(key, template);
        }
        let tuple = random.tuple();
        let groups = index.matching(&mut Projections::of(&tuple));
        let found: BTreeSet<_> = groups.into_iter().flatten().copied().collect();
        let expected = scan
            .iter()
            .filter(|(_, t)| t.matches(&tuple))
            .map(|(k, _)| *k);
        assert_eq!(found, expected.collect(), "step {step}");
    }
    scan.iter()
        .for_each(|(key, template)| index.remove(template, key));
    assert!(index.shapes.is_empty(), "nothing is left behind");
}
