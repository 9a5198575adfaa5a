//! Tests the indexes against a search through all tuples, and their limits.

use std::ops::Range;
use std::sync::Arc;

use super::group::Group;
use super::order::{HashPosition, Positioned, Walk};
use super::*;
use crate::configuration::Policy;
use crate::content::{Attributes, NewTuple};
use crate::ids::{ContentHash, PublicKey, Seq, Session, SpaceName, VersionId};
use crate::limits::{INDEX_CHUNK, INDEX_UNUSED_MS, SHAPES_MAX};
use crate::rank::UNRANKED;
use crate::state::{Note, State};
use crate::time::{Span, Time};

/// Returns a policy that lists the keys of [`Random::key`].
fn policy() -> Policy {
    Policy {
        clients: (0..3).map(|seed| PublicKey([seed; 32])).collect(),
        ..Policy::default()
    }
}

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
        let mut pattern = || match self.below(7) {
            0 | 1 => Pattern::Exact(self.field()),
            2 | 3 => Pattern::Typed(FieldType::ALL[self.below(3) as usize]),
            4 => Pattern::Prefix(["", "a"][self.below(2) as usize].into()),
            _ => Pattern::Any,
        };
        let template: Template = (0..3).map(|_| pattern()).collect();
        let scopes = [Scope::Visible, Scope::Claimable, Scope::Pending, Scope::All];
        let template = template.with_scope(scopes[self.below(4) as usize]);
        template.with_origin(match self.below(8) {
            0 => Origin::Creator(self.key()),
            1 => Origin::Author(self.key()),
            2 => Origin::Entry(Box::new(provenance(self.below(40), None).id.next())),
            _ => Origin::Any,
        })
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
        let state = match self.below(6) {
            0 => State::Unfinished(Note::default()),
            1 => State::Claimed { deliveries: 1 },
            2 => State::Staged { ttl_ms: None },
            _ => State::Free,
        };
        (self.below(2) == 0).then_some(Attributes {
            read,
            take,
            expiry: None,
            state,
            patch: None,
            rank: None,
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

/// Returns the provenance of the content with this number. There are three creators and three
/// signers.
fn provenance(number: u64, attributes: Option<&Attributes>) -> Provenance {
    let space = SpaceName::new("jobs").expect("a good name");
    let creator = PublicKey([(number % 3) as u8; 32]);
    let id = VersionId::written(space, creator, Session(1), Seq(number));
    let signer = PublicKey([(number / 3 % 3) as u8; 32]);
    Provenance::new(id.at(number % 2), signer, attributes)
}

impl Positioned for Item {
    fn head(&self) -> u64 {
        self.position().0.head()
    }

    fn position(&self) -> HashPosition {
        // Each group of three numbers shares the first 8 bytes of the position, so comparisons must
        // look at the rest. Numbers below 20 stand for contents with ranks.
        let head = self.0 / 3 + if self.0 < 20 { 0 } else { UNRANKED };
        let id_hash = Hasher::new(Domain::IdHash).number(self.0).finish();
        let id_hash = id_hash.with_head(head);
        (id_hash, ContentHash(id_hash))
    }

    fn body(&self) -> NewTuple {
        NewTuple {
            tuple: self.1.clone(),
            attributes: self.2.clone(),
        }
    }

    fn provenance(&self, attributes: Option<&Attributes>) -> Provenance {
        provenance(self.0, attributes)
    }

    fn weight(&self) -> usize {
        1 + codec::encoded_len(&self.1) / 1024
    }
}

/// Returns the positions that a read finds, after it has built its index if the group needs one.
fn find(
    group: &mut Group<Item>,
    template: &Template,
    viewer: &Viewer,
    walk: Walk,
) -> Vec<HashPosition> {
    assert!(group.ensure_index(&Shape::of(template), viewer.key, Time::ZERO, INDEX_CHUNK));
    let found = group.matches(template, viewer, walk, usize::MAX);
    found.map(|item| item.position()).collect()
}

/// Takes a step of a build. Returns whether the index is complete.
fn build(group: &mut Group<Item>, shape: &Shape, client: PublicKey, chunk: usize) -> bool {
    group.build(shape, client, Time::ZERO, chunk) != Build::Incomplete
}

/// The index holds exactly what a client may see.
#[test]
fn index_h1_agrees_with_a_scan() {
    let policy = policy();
    let space = SpaceName::new("s").expect("a good name");
    let mut random = Random(3);
    let mut index = Group::default();
    let mut scan: BTreeMap<HashPosition, Arc<Item>> = BTreeMap::new();
    for step in 0..3000 {
        let item = Arc::new(Item(random.below(60), random.tuple(), random.attributes()));
        let position = item.position();
        match random.below(3) {
            0 => {
                let there = scan.remove(&position);
                index.remove(there.as_ref().unwrap_or(&item), INDEX_CHUNK);
            }
            _ if !scan.contains_key(&position) => {
                index.insert(&item);
                scan.insert(position, item);
            }
            _ => {}
        }
        assert_eq!(index.len(), scan.len());
        let (template, viewer) = (random.template(), random.viewer());
        let start = random.below(20);
        let found = find(&mut index, &template, &viewer, Walk::Around(start));
        let matching = || {
            scan.iter()
                .filter(|(_, item)| template.selects(&item.1, &item.provenance(item.2.as_ref())))
                .filter(|(_, item)| {
                    policy.may(&viewer.key, &space, item.2.as_ref(), viewer.is_take)
                })
                .map(|(p, _)| *p)
        };
        let mut expected: Vec<_> = matching().collect();
        expected.sort_by_key(|position| (UNRANKED..UNRANKED + start).contains(&position.0.head()));
        assert_eq!(found, expected, "step {step}");
        let after = Some(position.0);
        let found = find(&mut index, &template, &viewer, Walk::After(after));
        assert!(
            matching()
                .filter(|position| Some(position.0) > after)
                .eq(found)
        );
    }
    assert!(index.shapes.len() > 10);
}

/// Texts have slashes, characters of one to four bytes, and lengths around the limit of a prefix.
#[test]
fn index_of_prefixes_agrees_with_a_scan() {
    let characters = ["/", "/", "a", "é", "è", "€", "🦀"];
    let mut random = Random(11);
    let text = |random: &mut Random, most| {
        let padding = ["", "", &"x/".repeat(125)][random.below(3) as usize].to_owned();
        let length = random.below(most);
        let drawn = (0..length).map(|_| characters[random.below(7) as usize]);
        padding + &drawn.collect::<String>()
    };
    let mut group = Group::default();
    let mut items = Vec::new();
    for number in 0..400 {
        let field = match number % 10 {
            0 => Field::Bytes(text(&mut random, 6).into()),
            _ => Field::Text(text(&mut random, 6)),
        };
        let item = Arc::new(Item(number, Tuple(vec![(number % 2).into(), field]), None));
        group.insert(&item);
        items.push(item);
    }
    items.sort_by_key(|item| item.position());
    let mut matches = 0;
    for _ in 0..600 {
        let parity = Pattern::Exact(random.below(2).into());
        let template = Template::new(vec![parity, Pattern::Prefix(text(&mut random, 4))]);
        if template.check().is_err() {
            continue;
        }
        let scanned = items.iter().filter(|item| template.matches(&item.1));
        let scanned: Vec<_> = scanned.map(|item| item.position()).collect();
        let found = find(&mut group, &template, &ANYBODY, Walk::After(None));
        assert_eq!(found, scanned, "{template:?}");
        matches += found.len();
    }
    assert!(matches > 10_000, "{matches}");
}

#[test]
fn index_is_shared_by_directories_of_one_depth() {
    let shape = |prefix: &str| Shape::of(&Template::new(vec![Pattern::Prefix(prefix.into())]));
    assert_eq!(shape("users/ann/"), shape("users/robert/"));
    assert_ne!(shape("users/ann"), shape("users/robert"));
}

/// An index that is built in chunks, while versions come and go, equals one that is built at once.
#[test]
fn index_built_in_chunks_equals_one_built_at_once() {
    let mut random = Random(5);
    for round in 0..200 {
        let (mut chunked, mut whole) = (Group::default(), Group::default());
        let mut there: BTreeMap<HashPosition, Arc<Item>> = BTreeMap::new();
        let mut change = |random: &mut Random, all: [&mut Group<Item>; 2]| {
            let item = Arc::new(Item(random.below(40), random.tuple(), random.attributes()));
            match there.remove(&item.position()) {
                Some(item) => all.into_iter().for_each(|index| index.remove(&item, 1)),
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
        while !build(&mut chunked, &shape, viewer.key, chunk) {
            let is_complete = chunked.ensure_index(&shape, viewer.key, Time::ZERO, chunk);
            assert!(!is_complete, "it was not continued");
            change(&mut random, [&mut chunked, &mut whole]);
        }
        let positions = |index| find(index, &template, &viewer, Walk::After(None));
        assert_eq!(
            positions(&mut chunked),
            positions(&mut whole),
            "round {round}"
        );
    }
}

/// the group grows and shrinks while indexes are built, so counters come and go.
#[test]
fn index_r48_counts_agree_with_a_scan() {
    let (policy, space) = (policy(), SpaceName::new("s").expect("a good name"));
    let (mut random, mut group) = (Random(7), Group::default());
    let (mut scan, mut largest) = (BTreeMap::<u64, Arc<Item>>::new(), 0);
    for step in 0..4000 {
        let number = random.below(400);
        if let Some(item) = scan.remove(&number) {
            group.remove(&item, INDEX_CHUNK);
        }
        if step / 1000 % 2 == 0 {
            let tuple = (0..3).map(|_| random.below(2).into()).collect();
            let item = Arc::new(Item(number, tuple, random.attributes()));
            group.insert(&item);
            scan.insert(number, item);
        }
        let first = [Pattern::Any, Pattern::Exact(random.below(2).into())];
        let first = first[random.below(2) as usize].clone();
        let template = Template::new(vec![first, Pattern::Any, Pattern::Any]);
        let by = [&[][..], &[2], &[1, 2]][random.below(3) as usize];
        let (key, is_take) = (random.key(), false);
        build(&mut group, &Shape::of_count(&template, by), key, 2);
        let (mut found, mut from) = (Vec::new(), Some(0));
        while let Some(hash) = from {
            let (page, next) = group.count(&template, by, &Viewer { key, is_take }, hash, 3);
            assert!(page.len() <= 3);
            found.extend(page);
            from = next;
        }
        let mut expected = BTreeMap::<Tuple, u64>::new();
        for Item(_, tuple, attributes) in scan.values().map(|item| &**item) {
            let is_visible = State::of(attributes.as_ref()).scope() == Scope::Visible;
            if is_visible
                && template.matches(tuple)
                && policy.may_read(&key, &space, attributes.as_ref())
            {
                let values = by.iter().map(|at| tuple.0[usize::from(*at)].clone());
                *expected.entry(values.collect()).or_default() += 1;
            }
        }
        found.sort();
        assert_eq!(
            found,
            expected.into_iter().collect::<Vec<_>>(),
            "step {step}"
        );
        largest = found.iter().map(|group| group.1).fold(largest, u64::max);
    }
    assert!(largest > 200);
}

#[test]
fn index_of_a_large_space_is_built_in_chunks() {
    let mut index = Group::default();
    let add = |index: &mut Group<Item>, i: u64, bytes: usize| {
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
    let ensure = |index: &mut Group<Item>, of: &Template, chunk| {
        index.ensure_index(&Shape::of(of), key, Time::ZERO, chunk)
    };
    assert!(!ensure(&mut index, &all, 9) && index.shapes.is_empty());
    assert!(ensure(&mut index, &all, 10));
    let made = |index: &mut Group<Item>, of: &Template| {
        let shape = Shape::of(of);
        1 + (0..1000)
            .take_while(|_| !build(index, &shape, key, 4))
            .count()
    };
    assert_eq!(made(&mut index, &typed), 3);
    assert!(ensure(&mut index, &typed, 4));
    assert_eq!(
        index
            .matches(&typed, &ANYBODY, Walk::After(None), 4)
            .count(),
        10
    );
    (10..20).for_each(|i| add(&mut index, i, 8 << 10));
    assert!(!ensure(&mut index, &other, 20), "few contents, but long");
    assert_eq!(index.shapes.len(), 2, "no incomplete index is left");
    let chunks = made(&mut index, &other);
    assert!(chunks >= 10, "a long one is a chunk of its own: {chunks}");
}

/// Returns a shape of 8 fields. Each bit of `number` chooses the kind of one field.
fn shape(number: usize) -> Shape {
    let pattern = |bit: u32| match number >> bit & 1 {
        1 => Pattern::Any,
        _ => Pattern::Typed(FieldType::Int),
    };
    Shape::of(&(0..8).map(pattern).collect())
}

/// A client with many shapes evicts its own indexes, and those of others only until the shares are
/// equal.
#[test]
fn index_h3_clients_share_a_bounded_number_of_shapes() {
    let mut group = Group::<Item>::default();
    add_items(&mut group, 0..10);
    let (modest, greedy, late) = (PublicKey([1; 32]), PublicKey([2; 32]), PublicKey([3; 32]));
    let mut now = Time::ZERO;
    let mut read = |group: &mut Group<Item>, client, numbers: Range<usize>| {
        for number in numbers {
            now = now + Span::from_millis(1);
            assert!(group.ensure_index(&shape(number), client, now, INDEX_CHUNK));
        }
    };
    read(&mut group, greedy, 0..SHAPES_MAX);
    read(&mut group, modest, 0..2);
    read(&mut group, greedy, 20..100);
    read(&mut group, late, 100..200);
    let share = |client| group.share_of(&client);
    assert_eq!([modest, greedy, late].map(share), [2, 7, 7]);
    assert!((0..2).all(|number| group.shapes.contains_key(&shape(number))));
}

/// Incomplete indexes count towards the limit, and are not evicted.
#[test]
fn index_h10_builds_wait_for_a_free_place() {
    let mut group = Group::<Item>::default();
    add_items(&mut group, 0..10);
    let client = |number| PublicKey([number as u8; 32]);
    for number in 0..2 * SHAPES_MAX {
        assert!(!build(&mut group, &shape(number), client(number), 5));
    }
    let (temporary, next) = (SHAPES_MAX, SHAPES_MAX + 1);
    assert_eq!(group.shapes.len(), SHAPES_MAX + 1);
    assert!(build(&mut group, &shape(temporary), client(temporary), 5));
    assert!(build(&mut group, &shape(next), client(next), 10));
    assert!(!group.shapes.contains_key(&shape(temporary)));
}

#[test]
fn index_that_no_read_uses_is_dropped() {
    let mut group = Group::<Item>::default();
    add_items(&mut group, 0..10);
    let at = |ms| Time::ZERO + Span::from_millis(ms);
    for (number, ms) in [(0, 0), (1, 0), (0, 1)] {
        group.ensure_index(&shape(number), ANYBODY.key, at(ms), INDEX_CHUNK);
    }
    (0..2).for_each(|_| group.drop_unused(at(INDEX_UNUSED_MS)));
    assert!(group.shapes.keys().eq([&shape(0)]));
}

fn add_items(index: &mut Group<Item>, numbers: Range<u64>) {
    for number in numbers {
        let tuple = [number.into()].into_iter().collect();
        index.insert(&Arc::new(Item(number, tuple, None)));
    }
}

/// Indexes of many small spaces would need far more memory than the versions.
#[test]
fn index_of_a_small_space_does_not_exist() {
    let mut index = Group::<Item>::default();
    let (template, start) = (Template::new(vec![Pattern::Any]), Walk::After(None));
    add_items(&mut index, 0..3);
    assert_eq!(find(&mut index, &template, &ANYBODY, start).len(), 3);
    assert!(index.shapes.is_empty());
    add_items(&mut index, 3..9);
    assert_eq!(find(&mut index, &template, &ANYBODY, start).len(), 9);
    assert_eq!(index.shapes.len(), 1);
    for number in 0..8 {
        let tuple = [number.into()].into_iter().collect();
        index.remove(&Arc::new(Item(number, tuple, None)), INDEX_CHUNK);
    }
    assert_eq!(find(&mut index, &template, &ANYBODY, start).len(), 1);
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
        let from = provenance(random.below(40), None);
        let groups = index.matching(&mut Projections::of(&tuple, from.clone()));
        let found: BTreeSet<_> = groups.into_iter().flatten().copied().collect();
        let expected = scan
            .iter()
            .filter(|(_, t)| t.selects(&tuple, &from))
            .map(|(k, _)| *k);
        assert_eq!(found, expected.collect(), "step {step}");
    }
    scan.iter()
        .for_each(|(key, template)| index.remove(template, key));
    assert!(index.shapes.is_empty(), "nothing is left behind");
}
