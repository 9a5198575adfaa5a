//! Checks that nothing leaks: one client key with a quota of 1 MiB uses ever new names and
//! sessions. The variable `BTS_GENERATIONS` sets the length of the run.

use std::collections::VecDeque;

use bts_core::content::NewTuple;
use bts_core::key;
use bts_core::message::{PeerMessage, ReplyBody};
use bts_core::replica::{Input, Limits, Record};

use crate::merge::merge_dropping;
use crate::signed_messages::{jobs, lease_of, task};
use crate::support::{Plan, SECOND, World};

const CORRECT: [u16; 3] = [0, 1, 2];
/// The steps of each generation. A step uses one lock, one key and four sessions.
const STEPS: u64 = 50;
/// Every tenth holder of a lock crashes, and so does every tenth session.
const CRASH_EVERY: u64 = 10;

fn plan() -> Plan {
    let limits = Limits {
        stored_bytes_per_client: 1 << 20,
        ..Limits::default()
    };
    let real = CORRECT.into();
    Plan {
        real,
        limits,
        ..Plan::default()
    }
}

/// In two generations of four, s3 is down. In the others it replays the earlier logs, and puts them
/// into its snapshot.
#[test]
#[expect(clippy::disallowed_methods, reason = "a test has no arguments")]
fn churn_r99_leaves_nothing_behind() {
    let generations = std::env::var("BTS_GENERATIONS").map_or(Ok(6), |text| text.parse());
    let (mut world, mut past) = (World::new(plan()), VecDeque::new());
    let mut lengths = Vec::new();
    for generation in 0..generations.expect("BTS_GENERATIONS is a number") {
        let is_lying = generation % 4 >= 2;
        let replayed: Vec<_> = past
            .iter()
            .flatten()
            .filter(|_| is_lying)
            .cloned()
            .collect();
        replay(&mut world, &replayed);
        (generation * STEPS..)
            .take(STEPS as usize)
            .for_each(|step| work(&mut world, step));
        world.pass(SECOND.times(5));
        let refusal = world
            .replies
            .iter()
            .find(|reply| matches!(reply.3, ReplyBody::Refused(_)));
        assert_eq!(refusal, None, "in generation {generation}");
        past.push_front(world.records(0));
        past.truncate(3);
        let merging = [0, 1, 2, 3].split_at(3 + usize::from(is_lying)).0;
        let log = |i| {
            if i == 3 {
                // Old votes would discard the snapshot.
                replayed
                    .iter()
                    .filter(|record| matches!(record, Record::Entry(..)))
                    .cloned()
                    .collect()
            } else {
                world.records(i)
            }
        };
        let mut state = merge_dropping(&world, merging, &[], log).expect("one is faulty");
        assert_eq!(state.written, [], "all tuples were taken");
        let next = state.forget(&world.keys.verifier, &[]);
        let initial = state.initial_state(&world.keys.configuration, next);
        lengths.push(initial.records.len() as u64);
        let keys = world.keys.after_checkpoint(initial.genesis);
        world = World::with_keys(plan(), keys, Some((&initial, &[])));
    }
    println!(
        "the longest initial state has {:?} records",
        lengths.iter().max()
    );
    // An initial state has at most two records for each take request of the last generation.
    assert!(
        lengths.iter().all(|length| *length <= 2 * 8 * STEPS),
        "{lengths:?}"
    );
    let client = world.client(1);
    assert_eq!(world.report(&client, 0).entries, 2 * STEPS);
}

fn replay(world: &mut World, records: &[Record]) {
    for to in CORRECT {
        let mut entries = Vec::new();
        for record in records {
            match record.clone() {
                Record::Entry(entry, _) => entries.push(entry),
                Record::Decided(decision) => world.peer(3, to, PeerMessage::Decide(decision)),
                _ => {}
            }
        }
        if !entries.is_empty() {
            world.send_copies(3, to, entries);
        }
    }
}

/// Four new sessions each write a tuple and take it. The first two also lock and release a name, or
/// write and delete a key.
fn work(world: &mut World, step: u64) {
    let generation = world.keys.configuration.generation();
    for number in (4 * step..).take(4) {
        let client = world.session(1, number);
        let at = client.at;
        let written = world.out(&client, generation.first_seq().0, task(number), &CORRECT);
        world.submit(&client, &client.take(&written, 0), &CORRECT);
        let crashes = (step + number % 4).is_multiple_of(CRASH_EVERY);
        if number % 4 < 2 {
            let (name, is_lock) = (number.to_string(), number % 4 == 0);
            let mut version = (
                key::id(&jobs(), &name, 0).at(generation.key_floor),
                key::UNWRITTEN,
            );
            let lease = lease_of(at.key, 3_000).filter(|_| is_lock);
            let writes = [(1, Some(1_u64.into()), lease), (2, None, None)];
            for (take, value, attributes) in
                writes.into_iter().take(2 - usize::from(crashes && is_lock))
            {
                let tuple = key::tuple(&name, value);
                let new = Some(NewTuple { tuple, attributes });
                let request = client.key.take(take, version.0, version.1, new);
                version = world.submit(&client, &request, &CORRECT);
                world.pass_ms(300);
            }
        }
        world.pass_ms(300);
        world.settled.insert(at, if crashes { 0 } else { 3 });
        for i in CORRECT {
            world.ask(&client, i, written.fetch());
            world.step(i, Input::ClientDisconnected(at));
        }
    }
}
