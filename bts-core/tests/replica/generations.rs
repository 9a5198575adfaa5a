//! Tests of what a generation forgets, and of what operators drop.

use bts_core::configuration::Genesis;
use bts_core::content::{Attributes, NewTuple};
use bts_core::generation::Generation;
use bts_core::hash::FileId;
use bts_core::invalid::InvalidMessage;
use bts_core::key;
use bts_core::message::{ClientBody, FetchTarget, PeerMessage, ReplyBody};
use bts_core::reconfiguration::{InvalidChange, Selection, Successor};
use bts_core::replica::{Input, Outputs, Record};
use bts_core::time::Span;
use bts_test_signing::Keys;

use crate::keys::{Version, log_index, unwritten};
use crate::limits::ENTRY_BYTES;
use crate::merge::{merge_dropping, with_faulty};
use crate::queries::{ACK, State, assert_refused};
use crate::signed_messages::{
    Client, Target, after, jobs, lease_of, patched_at, removed_at, set_field, task,
};
use crate::support::{ALL, Plan, SECOND, World};

impl World {
    /// Begins the next generation without s3, and without this data. Client 1 is connected there.
    fn drop_data(&mut self, drops: &[Selection]) -> Client {
        self.begin_next(Plan::default(), drops)
    }

    fn begin_next(&mut self, plan: Plan, drops: &[Selection]) -> Client {
        let merged = merge_dropping(self, &[0, 1, 2], drops, |i| self.records(i));
        let mut state = merged.expect("nobody lies");
        let generation = state.forget(&self.keys.verifier, drops);
        let initial = state.initial_state(&self.keys.configuration, generation);
        let keys = self.keys.after_checkpoint(initial.genesis);
        *self = Self::with_keys(plan, keys, Some((&initial, &[])));
        self.client(1)
    }

    fn make_checkpoint(&mut self) -> Client {
        self.drop_data(&[])
    }

    fn generation(&self) -> Generation {
        self.keys.configuration.generation()
    }

    fn delete(&mut self, client: &Client, old: &Version, number: u64) -> Version {
        let deleted = Some(key::tuple("k", None).into());
        self.submit(
            client,
            &client.key.take(number, old.0.clone(), old.1, deleted),
            &ALL,
        )
    }

    /// Returns whether replica 0 has a version of this key.
    fn knows(&mut self, client: &Client, key: &Version) -> bool {
        self.get(client, 0, key)
            .is_some_and(|version| version.1 != key::UNWRITTEN)
    }
}

/// Returns a cluster with a present entry, and one that was taken by a client that never settles.
fn with_present_and_taken() -> (World, Target, Target) {
    let (mut world, client) = World::with_client(&ALL);
    let [present, taken] = [1, 2].map(|n| world.out(&client, n, task(n), &ALL));
    world.submit(&client, &client.take(&taken, 0), &ALL);
    (world, present, taken)
}

#[test]
fn generation_r99_keeps_an_outcome_while_it_is_recent_and_then_only_what_is_present() {
    let (mut world, present, taken) = with_present_and_taken();
    let client = world.make_checkpoint();
    assert_eq!(world.state(&client, 0, &taken), State::Decided);
    assert!(world.report(&client, 0).forgettable_bytes > 0);
    let client = world.make_checkpoint();
    assert_eq!(world.records(0).len(), 1);
    assert_eq!(world.report(&client, 0).forgettable_bytes, 0);
    assert_eq!(world.state(&client, 0, &present), State::Present);
}

const QUOTA_BYTES: u64 = 1 << 18;

fn with_small_quotas() -> Plan {
    let mut plan = Plan::default();
    plan.limits.stored_bytes_per_client = QUOTA_BYTES;
    plan
}

/// Lets new sessions of this client key write and take a tuple, until this many more bytes are
/// forgettable.
fn leave_garbage(world: &mut World, owner: u8, bytes: u64) {
    let forgettable = |world: &mut World| world.replica(0).summary().forgettable_bytes;
    let (before, first) = (forgettable(world), world.generation().first_seq().0);
    for session in (first + before..).take(1000) {
        let client = world.session(owner, session + 1);
        let written = world.out(&client, first, task(0), &ALL);
        world.submit(&client, &client.take(&written, 0), &ALL);
        world.pass_ms(300);
        if forgettable(world) >= before + bytes {
            return;
        }
    }
    panic!("nothing becomes forgettable");
}

#[test]
fn generation_r910_checkpoint_does_not_cause_another() {
    let mut world = World::new(with_small_quotas());
    for _ in 0..3 {
        leave_garbage(&mut world, 1, QUOTA_BYTES / 10);
        assert!(!world.replica(0).checkpoint_helps(0));
        leave_garbage(&mut world, 1, QUOTA_BYTES / 30);
        assert!(world.replica(0).checkpoint_helps(0));
        world.begin_next(with_small_quotas(), &[]);
        assert!(!world.replica(0).checkpoint_helps(0));
    }
}

#[test]
fn generation_r910_client_near_its_quota_hastens_a_checkpoint_only_if_it_gains() {
    let mut world = World::new(with_small_quotas());
    let full = world.client(1);
    for number in 1..2000 {
        world.out(&full, number, task(number), &ALL);
        if !world.report(&full, 0).near_limits.is_empty() {
            break;
        }
    }
    leave_garbage(&mut world, 2, QUOTA_BYTES / 100);
    assert!(!world.replica(0).checkpoint_helps(0));
    leave_garbage(&mut world, 1, QUOTA_BYTES / 100);
    assert!(world.replica(0).checkpoint_helps(0));
}

/// Makes a checkpoint as a process does: the timers pause until the new replicas serve.
fn make_checkpoint_with_timers(world: &mut World, pause: Span) {
    let ttls = ALL.map(|i| {
        world.step(i, Input::Tick);
        (i, world.replica(i).remaining_ttls())
    });
    world.make_checkpoint();
    let (now, out) = (world.now + pause, &mut Outputs::default());
    world.now = now;
    for (i, ttls) in ttls {
        world.replica(i).handle(now, Input::Serve(ttls), out);
    }
}

#[test]
fn generation_r84_timers_continue_after_checkpoints_and_the_pauses_do_not_count() {
    let (mut world, client) = World::with_client(&ALL);
    let [taken, present] = [1, 2].map(|n| world.out(&client, n, task(n), &ALL));
    let parents = [(3, None), (4, Some(&taken.id)), (5, Some(&present.id))];
    let ids = parents.map(|(n, parent)| {
        let entry = client.entry_with(n, task(n), removed_at(after(3_000, parent)));
        let target = world.target(entry);
        for i in ALL {
            world.ask(&client, i, target.write_back());
        }
        target.id
    });
    world.submit(&client, &client.take(&taken, 0), &ALL);
    for _ in 0..2 {
        world.pass(SECOND);
        make_checkpoint_with_timers(&mut world, SECOND.times(60));
    }
    for (ms, expected) in [(990, [false; 3]), (20, [true, true, false])] {
        world.pass_ms(ms);
        let is_removed = |id| world.is_removed(&client, 0, id);
        assert_eq!(ids.each_ref().map(is_removed), expected);
    }
}

#[test]
fn generation_r98_forgotten_entry_cannot_be_replayed() {
    let (mut world, _, taken) = with_present_and_taken();
    let Some(entry @ Record::Entry(signed, _)) = &world.records(0).get(1).cloned() else {
        panic!("the second record is the entry");
    };
    world.make_checkpoint();
    let client = world.make_checkpoint();
    world.send_copies(3, 0, [signed.clone()]);
    world.ask(&client, 0, taken.write_back());
    world.ask_out(&client, signed.clone());
    assert_eq!(world.state(&client, 0, &taken), State::Collected);
    let with_lie = with_faulty(&world, &[2], 3, std::slice::from_ref(entry));
    assert_eq!(with_lie.expect("one is faulty").present().len(), 1);
}

#[test]
fn generation_r910_the_last_one_never_ends() {
    let last = (1 << 24) - 1;
    for (number, expected) in [
        (last - 1, None),
        (last, Some(InvalidChange::LastGeneration)),
    ] {
        let keys = Keys::of_four().after_checkpoint(Genesis {
            generation: Generation {
                number,
                ..Generation::default()
            },
            decisions_root: FileId::of(&[]).hash,
            state: FileId::of(&[]),
        });
        assert_eq!(
            Generation::of(keys.configuration.generation().first_seq()),
            number
        );
        let checkpoint = Successor {
            change: None,
            snapshots: Vec::new(),
            genesis: keys.configuration.genesis(),
        };
        assert_eq!(checkpoint.verify(&keys.verifier).err(), expected);
    }
}

#[test]
fn generation_r98_only_recent_messages_are_accepted() {
    let (mut world, present, _) = with_present_and_taken();
    let client = world.client(1);
    let (take, future) = (client.take(&present, 1), client.entry(1 << 40, task(3)));
    let invalid = world.keys.verifier.entry(future.clone());
    assert_eq!(invalid.err(), Some(InvalidMessage::NotRecent(1)));
    world.make_checkpoint();
    assert!(
        world.keys.verifier.entry(future).is_ok() && world.keys.verifier.take(take.clone()).is_ok()
    );
    let client = world.make_checkpoint();
    assert_refused!(world.ask_vote(&client, 0, &take), Forged(_));
    world.submit(&client, &client.take(&present, 2), &ALL);
    world.pass(SECOND);
    assert_eq!(world.state(&client, 0, &present), State::Decided);
}

/// The next merge could drop such a content although a client has read it, because an old entry
/// needs `f+1` snapshots.
#[test]
fn generation_r98_old_entry_gets_no_further_content() {
    let (mut world, client) = World::with_client(&ALL);
    let present = world.out(&client, 1, task(1), &ALL);
    let signed = client.entry(1, task(2));
    let second = world.target(signed.clone());
    world.make_checkpoint();
    let client = world.make_checkpoint();
    world.send_copies(3, 0, [signed.clone()]);
    world.ask(&client, 0, second.write_back());
    world.ask_out(&client, signed);
    assert_eq!(world.records(0).len(), 1);
    assert_eq!(world.state(&client, 0, &present), State::Present);
}

/// The decision of a swap would make its replacement present again, so the tombstone outlasts the
/// entry's own age.
#[test]
fn generation_r99_old_entry_with_a_recent_swap_stays_removed() {
    let (mut world, present, _) = with_present_and_taken();
    world.make_checkpoint();
    let (swapper, taker) = (world.make_checkpoint(), world.client(2));
    let (id, hash) = world.submit(
        &swapper,
        &swapper.take_and_replace(&present, 1, task(7)),
        &ALL,
    );
    world.submit(&taker, &taker.key.take(0, id.clone(), hash, None), &ALL);
    world.settled.insert(taker.at, 1);
    world.send_settled(&taker, &ALL);
    world.pass(SECOND.times(10));
    assert_eq!(world.report(&taker, 0).kept_decisions, 1);
    let client = world.make_checkpoint();
    assert!(world.is_removed(&client, 0, &id));
    world.make_checkpoint();
    assert_eq!(world.records(0), []);
}

#[test]
fn generation_r99_forgotten_key_begins_above_all_its_versions() {
    let (mut world, client) = World::with_client(&ALL);
    let set = world.submit(&client, &client.put(&unwritten(0), 0, None), &ALL);
    let deleted = world.delete(&client, &set, 1);
    let client = world.make_checkpoint();
    world.assert_current(&client, &deleted);
    let client = world.make_checkpoint();
    assert_eq!(
        (world.records(0), world.generation().key_floor),
        (vec![], 3)
    );
    for stale in [unwritten(0), deleted] {
        let answer = world.ask_vote(&client, 0, &client.put(&stale, 2, None));
        assert_eq!(answer, Some(ReplyBody::Removed { id: stale.0 }));
    }
    world.wire.clear();
    world.peer(1, 0, PeerMessage::Fetch(FetchTarget::Decision(set.0)));
    let spares_later_versions =
        |message: &_| matches!(message, PeerMessage::Collected { until: 3, .. });
    assert_eq!(world.sent(spares_later_versions), 1);

    let first = (unwritten(0).0.at(3), key::UNWRITTEN);
    let set = world.submit(&client, &client.put(&first, 3, None), &ALL);
    world.pass(SECOND);
    world.restart_with(0, &[&client]);
    world.assert_current(&client, &set);
}

#[test]
fn generation_r99_deleted_key_stays_below_a_higher_index() {
    let (mut world, client) = World::with_client(&ALL);
    let set = [0, 1, 2]
        .map(|index| world.submit(&client, &client.put(&unwritten(index), index, None), &ALL));
    world.delete(&client, &set[0], 3);
    world.delete(&client, &set[2], 4);
    world.make_checkpoint();
    let client = world.make_checkpoint();
    assert_eq!(
        set.map(|key| world.knows(&client, &key)),
        [true, true, false]
    );
}

#[test]
fn drop_r911_of_a_client_removes_what_it_has_made_permanent() {
    let (mut world, present, _) = with_present_and_taken();
    let (alice, mallory) = (world.client(1), world.client(2));
    let own = world.out(&mallory, 1, task(1), &ALL);
    let spoiled = world.out(&alice, 3, task(3), &ALL);
    let permanent = NewTuple {
        tuple: task(4),
        attributes: Some(Attributes::PERMANENT),
    };
    let (spoiled, _) = world.submit(
        &mallory,
        &mallory.take_or_swap(&spoiled, 0, Some(permanent)),
        &ALL,
    );
    let passed_on = world.submit(
        &mallory,
        &mallory.take_and_replace(&present, 1, task(5)),
        &ALL,
    );
    let key = world.submit(
        &mallory,
        &mallory.put(&unwritten(0), 2, Some(Attributes::PERMANENT)),
        &ALL,
    );
    let alice = world.drop_data(&[Selection::Client(mallory.at.key)]);
    world.ask(&alice, 0, own.write_back());
    assert!(world.is_removed(&alice, 0, &own.id) && world.is_removed(&alice, 0, &spoiled));
    assert!(
        world
            .replica(0)
            .present_contents()
            .any(|content| content == passed_on)
    );
    let deleted = world.get(&alice, 0, &key).expect("a version");
    assert_eq!(deleted.0, key.0.next());
    let set = world.submit(&alice, &alice.put(&deleted, 1, None), &ALL);
    world.pass(SECOND);
    world.assert_current(&alice, &set);
}

/// A claim keeps the access lists of its task, which contain the creator. A patch must not shield
/// other lists from the drop.
#[test]
fn drop_r911_of_a_client_spares_only_claims_that_the_creator_can_still_take() {
    let (mut world, [alice, mallory]) = World::with_clients(&ALL);
    let (own, both) = (vec![mallory.at.key], vec![alice.at.key, mallory.at.key]);
    let lists = [(1, &both, &both), (2, &own, &both), (3, &both, &own)];
    let claims = lists.map(|(n, read, take)| {
        let attributes =
            patched_at(after(u64::MAX, None), set_field(0, "late")).map(|attributes| Attributes {
                read: Some(read.clone()),
                take: Some(take.clone()),
                ..attributes
            });
        let (target, tuple) = (world.out(&alice, n, task(n), &ALL), task(n));
        let claim = mallory.take_or_swap(&target, n, Some(NewTuple { tuple, attributes }));
        world.submit(&mallory, &claim, &ALL)
    });
    assert_eq!(world.replica(0).present_contents().count(), 3);
    world.drop_data(&[Selection::Client(mallory.at.key)]);
    let present: Vec<_> = world.replica(0).present_contents().collect();
    assert_eq!(present, claims[..1]);
}

#[test]
fn drop_r911_of_a_space_leaves_nothing_of_old_data() {
    let (mut world, ..) = with_present_and_taken();
    let client = world.client(1);
    world.submit(&client, &client.put(&unwritten(0), 1, None), &ALL);
    world.make_checkpoint();
    world.drop_data(&[Selection::Space(jobs())]);
    assert_eq!(
        (world.records(0), world.generation().key_floor),
        (vec![], 3)
    );
}

#[test]
fn drop_r911_trims_a_log_whose_indexes_are_never_reused() {
    let (mut world, client) = World::with_client(&ALL);
    (0..3).for_each(|index| _ = world.submit(&client, &client.append(index), &ALL));
    let (space, name_hash) = (jobs(), key::hash_of("k"));
    world.drop_data(&[Selection::Keys {
        space,
        name_hash,
        below: 2,
    }]);
    world.make_checkpoint();
    let client = world.make_checkpoint();
    assert_eq!(world.records(0).len(), 2);
    world.submit(&client, &client.append(0), &ALL);
    let answer = world.ask(&client, 0, ClientBody::Get { id: log_index(0).0 });
    assert_eq!(answer, Some(ReplyBody::Removed { id: log_index(1).0 }));
    let appended = world.submit(&client, &client.append(3), &ALL);
    world.pass(SECOND);
    world.assert_current(&client, &appended);
}

#[test]
fn drop_r911_spares_held_locks_and_the_values_of_a_client_in_logs() {
    let (mut world, client) = World::with_client(&ALL);
    let lease = lease_of(client.at.key, 15_000);
    let held = world.submit(&client, &client.put(&unwritten(0), 0, lease), &ALL);
    let appended = world.submit(&client, &client.append(0), &ALL);
    let client = world.drop_data(&[Selection::Client(client.at.key)]);
    world.assert_current(&client, &held);
    world.assert_current(&client, &appended);
}

#[test]
fn generation_r72_gives_no_client_another_copy_quota() {
    let plan = || {
        let mut plan = Plan::default();
        plan.limits.stored_bytes_per_client = 4 * ENTRY_BYTES;
        plan
    };
    let (mut world, mut stored) = (World::new(plan()), 0);
    let mut client = world.client(1);
    for _ in 0..5 {
        let first = world.generation().first_seq().0;
        let is_stored = |seq: &u64| world.write_back(&client, client.entry(*seq, task(1))) == ACK;
        stored += (first..first + 100).take_while(is_stored).count();
        client = world.begin_next(plan(), &[]);
    }
    assert!((4..=10).contains(&stored), "{stored}");
}
