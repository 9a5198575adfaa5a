//! Tests of keys, logs, and reads of them.

use bts_core::configuration::Allow;
use bts_core::content::{Attributes, NewTuple};
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{ContentHash, SpaceName, VersionId};
use bts_core::key;
use bts_core::message::{ClientBody, Refused, ReplyBody};

use crate::forget::{A_WHILE, ALL};
use crate::initial_state::next;
use crate::merge::{log_of, merged};
use crate::signed_messages::{Client, bare};
use crate::support::{Plan, World};

/// A version of a key, as a take request names it.
pub(crate) type Version = (VersionId, ContentHash);

pub(crate) fn jobs() -> SpaceName {
    SpaceName::new("jobs").expect("a good name")
}

pub(crate) fn unwritten(index: u64) -> Version {
    (key::id(&jobs(), "k", index), key::UNWRITTEN)
}

fn log_index(index: u64) -> Version {
    (key::log_id(&jobs(), "k", index), key::UNWRITTEN)
}

impl Client {
    /// Returns a take request that writes its own number to a key.
    pub(crate) fn put(
        &self,
        old: &Version,
        number: u64,
        attributes: Option<Attributes>,
    ) -> SignedBytes {
        let tuple = key::tuple("k", Some(number.into()));
        let new = NewTuple { tuple, attributes };
        self.forge().take(number, old.0.clone(), old.1, Some(new))
    }

    fn append(&self, index: u64) -> SignedBytes {
        self.put(&log_index(index), 10 + index, Some(Attributes::PERMANENT))
    }
}

impl World {
    /// Sends a swap to these replicas. Returns the version that the swap writes if it wins.
    pub(crate) fn submit(&mut self, client: &Client, take: &SignedBytes, at: &[u16]) -> Version {
        for i in at {
            self.ask(client, *i, ClientBody::Take(bare(take)));
        }
        let take = self.keys.verifier.take(take.clone()).expect("a good Take");
        (take.id.next(), ContentHash(take.hash().0))
    }

    /// Returns the version of a key that a replica reports, or `None` if the replica waits.
    pub(crate) fn get(&mut self, client: &Client, at: u16, key: &Version) -> Option<Version> {
        let answer = self.ask(client, at, ClientBody::Get { id: key.0.at(0) });
        Some(match answer? {
            ReplyBody::Current(None) => (key.0.at(0), key::UNWRITTEN),
            ReplyBody::Current(Some((version, content))) => {
                let content = self.keys.verifier.content(content.0, &key.0.at(version));
                (key.0.at(version), content.expect("a valid decision").hash)
            }
            other => panic!("no version: {other:?}"),
        })
    }

    #[track_caller]
    pub(crate) fn assert_current(&mut self, client: &Client, version: &Version) {
        for i in self.real() {
            assert_eq!(self.get(client, i, version).as_ref(), Some(version), "s{i}");
        }
    }
}

#[test]
fn key_r81_replicas_choose_one_of_two_first_values() {
    let mut world = World::of_four();
    let client = world.client(1);
    world.assert_current(&client, &unwritten(0));
    assert_eq!(world.logged, [0; 4]);
    let one = world.submit(&client, &client.put(&unwritten(0), 1, None), &[0, 1]);
    let other = world.submit(&client, &client.put(&unwritten(0), 2, None), &[2, 3]);
    world.pass(A_WHILE);
    let chosen = world.get(&client, 0, &one).expect("a decision");
    assert!([one, other].contains(&chosen));
    world.assert_current(&client, &chosen);
}

/// The other replicas have forgotten the first decisions when replica 3 returns.
#[test]
fn key_r81_is_never_unwritten_again() {
    let mut world = World::of_four();
    let client = world.client(1);
    world.isolate(3);
    let mut version = unwritten(0);
    for number in 1..=3 {
        world.settled.insert(client.at, number);
        version = world.submit(&client, &client.put(&version, number, None), &[0, 1, 2]);
        world.pass(A_WHILE.times(10));
    }
    assert_eq!(world.report(&client, 0).kept_decisions, 1);
    world.prune(0, || true);
    world.restart_with(0, &[&client]);
    world.submit(&client, &client.put(&unwritten(0), 4, None), &ALL);
    world.heal();
    world.pass(A_WHILE.times(5));
    world.assert_current(&client, &version);
}

#[test]
fn key_r81_needs_the_rights_for_its_space() {
    let mut plan = Plan::default();
    plan.policy.spaces.entry(jobs()).or_default().read = Allow::Keys([].into());
    let mut world = World::new(plan);
    let client = world.client(1);
    let get = |id| ClientBody::Get { id };
    let put = ClientBody::Take(bare(&client.put(&unwritten(0), 1, None)));
    // The answers to these two would reveal the version.
    let (id, hash) = (unwritten(0).0.at(5), key::UNWRITTEN);
    let probe = ClientBody::Take(bare(&client.put(&(id.clone(), hash), 2, None)));
    for body in [
        put,
        probe,
        ClientBody::Fetch { id, hash },
        get(unwritten(0).0),
        get(client.id_in("tuples", 1)),
    ] {
        let answer = world.ask(&client, 0, body);
        assert!(matches!(
            answer,
            Some(ReplyBody::Refused(Refused::Forbidden(_)))
        ));
    }
}

/// each swap frees the quota of the first writer, so the second one must pay.
#[test]
fn key_r81_two_clients_cannot_store_more_than_their_quotas() {
    let mut plan = Plan::default();
    plan.limits.stored_bytes_per_client = 20_000;
    let mut world = World::new(plan);
    let (writer, other) = (world.client(1), world.client(2));
    for number in 0..30 {
        world.settled.insert(writer.at, number);
        let first = world.submit(&writer, &writer.put(&unwritten(number), number, None), &ALL);
        world.submit(&other, &other.put(&first, number, None), &ALL);
        world.pass(A_WHILE);
    }
    assert!(world.report(&writer, 0).entries <= 20);
}

/// a decided write survives, and so does one whose votes nobody has counted. A single vote does not.
#[test]
fn key_r81_survives_a_merge_of_snapshots() {
    let mut world = World::of_four();
    let client = world.client(1);
    let decided = world.submit(&client, &client.append(0), &ALL);
    world.pass(A_WHILE);
    ALL.iter().for_each(|i| world.isolate(*i));
    let uncounted = world.submit(&client, &client.put(&unwritten(0), 1, None), &ALL);
    world.submit(&client, &client.put(&unwritten(1), 2, None), &[0]);
    let state = merged(&world, &[3], |i| log_of(&world, i)).expect("one is lost");

    let mut world = next(&world, &state, &[3]);
    let client = world.client(1);
    world.pass(A_WHILE.times(5));
    let appended = world.submit(&client, &client.append(1), &ALL);
    world.pass(A_WHILE);
    for version in [decided, uncounted, unwritten(1), appended] {
        world.assert_current(&client, &version);
    }
}

#[test]
fn log_r82_index_waits_for_the_previous_one() {
    let mut world = World::of_four();
    let client = world.client(1);
    let second = world.submit(&client, &client.append(1), &ALL);
    world.submit(&client, &client.append(3), &ALL);
    world.pass(A_WHILE.times(3));
    assert_eq!(world.logged, [0; 4], "nobody votes");
    let first = world.submit(&client, &client.append(0), &ALL);
    world.pass(A_WHILE);
    world.submit(
        &client,
        &client.put(&first, 1, Some(Attributes::PERMANENT)),
        &ALL,
    );
    world.pass(A_WHILE);
    for version in [first, second, log_index(2), log_index(3)] {
        world.assert_current(&client, &version);
    }
}

#[test]
fn get_r83_waits_for_the_contested_version_but_not_for_later_ones() {
    let mut world = World::with_real(&[0]);
    let client = world.client(1);
    let take = client.put(&unwritten(0), 1, None);
    let first = world.submit(&client, &take, &[0]);
    world.restart_with(0, &[&client]);
    // The replica handles this deferred take request before the deferred read.
    world.submit(&client, &client.put(&first, 2, None), &[0]);
    let request = world.send(&client, 0, ClientBody::Get { id: unwritten(0).0 });
    assert_eq!(world.answer(0, &client, request), None);
    world.decide(&[0], &world.decision(&take));
    let answer = world.answer(0, &client, request);
    assert!(matches!(answer, Some(ReplyBody::Current(Some((1, _))))));
    assert_eq!(world.get(&client, 0, &first), None, "a new read waits");
}
