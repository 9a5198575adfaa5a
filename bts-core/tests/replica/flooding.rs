//! Tests with clients that have many waiters, or many entries that others may not see (R-4.2,
//! These clients must neither hide tuples from others nor make the requests of
//! others expensive.

use bts_core::content::Attributes;
use bts_core::ids::{ClientId, Session};
use bts_core::limits::{
    CONTENTS_PER_STATUS_MAX, NOTIFICATIONS_PER_WAITER_MAX, WAITING_SHAPES_PER_CLIENT_MAX,
};
use bts_core::message::{ReadMode, Refused, ReplyBody};
use bts_core::replica::Input;
use bts_core::template::{Pattern, Template};
use bts_core::time::Span;
use bts_core::tuple::{Field, FieldType, Tuple};

use crate::queries::{ACK, is_limit};
use crate::signed_messages::{Client, access, any, read, task};
use crate::support::{RESERVATION, World};

fn write(world: &mut World, writer: &Client, seq: u64, attributes: Option<Attributes>) {
    world.out_entry(writer, writer.entry_with(seq, task(seq), attributes), &[0]);
}

/// Returns a template of 12 fields. Its shape differs for each number below 4096.
fn shaped(number: usize) -> Template {
    let field = |bit: usize| match number >> bit & 1 {
        1 => Pattern::Any,
        _ => Pattern::Typed(FieldType::Bool),
    };
    (0..12).map(field).collect()
}

/// However many entries a reader may not see, it finds those that it may see. An index contains,
/// for each client, exactly these.
#[test]
fn flooding_h1_restricted_entries_do_not_hide_others() {
    let (mut world, [writer, reader, taker]) = World::with_clients(&[0]);
    for seq in 0..200 {
        let attributes = match seq % 2 {
            0 => access(Some(&[writer.at.key]), None),
            _ => access(None, Some(&[writer.at.key])),
        };
        write(&mut world, &writer, seq, attributes);
    }
    assert_eq!(world.find_tasks(&reader, ReadMode::Inp).len(), 0);
    write(&mut world, &writer, 900, None);
    let both = access(Some(&[taker.at.key]), Some(&[taker.at.key]));
    write(&mut world, &writer, 901, both);
    for (client, mode, expected) in [
        (&reader, ReadMode::Inp, 1),
        (&reader, ReadMode::In, 1),
        (&taker, ReadMode::Inp, 2),
        (&writer, ReadMode::Inp, 16),
        (&reader, ReadMode::Rdp, 16),
        (&taker, ReadMode::Rd, 16),
    ] {
        let found = world.find_tasks(client, mode).len();
        assert_eq!(found, expected, "{:?} {mode:?}", client.at);
    }
    let listed = world.list_tasks(&reader).len();
    assert_eq!(listed, 101, "the entries that all may read");
}

/// If one `out` matches thousands of blocked `rd`s, the replica sends a few copies at a time.
#[test]
fn flooding_h2_pushes_to_many_blocked_reads_are_spread_out() {
    let (mut world, [writer, flooder, single]) = World::with_clients(&[0]);
    for _ in 0..1000 {
        world.send(&flooder, 0, read(any("task"), ReadMode::Rd));
    }
    world.send(&single, 0, read(any("task"), ReadMode::Rd));
    let long = Tuple(vec!["task".into(), Field::Bytes(vec![7; 60_000])]);
    world.out(&writer, 1, long, &[0]);
    let at_once = world.pushes(&flooder);
    assert!((1..=64).contains(&at_once), "{at_once} copies at once");
    assert_eq!(world.pushes(&single), 1, "client keys take turns");
    world.pass_ms(200);
    assert_eq!(world.pushes(&flooder), 1000, "all get a push in the end");
}

/// A replica sends a limited number of entries to a waiter. It sends more when the client repeats
/// its request.
#[test]
fn flooding_h2_pushes_per_request_are_limited() {
    let (mut world, [writer, idle]) = World::with_clients(&[0]);
    let request = world.send(&idle, 0, read(any("task"), ReadMode::Rd));
    world.out_tasks(&writer, 0..100, &[0]);
    world.pass_ms(100);
    let limit = NOTIFICATIONS_PER_WAITER_MAX as usize;
    assert_eq!(world.pushes(&idle), limit);
    world.send_as(&idle, 0, request, read(any("task"), ReadMode::Rd));
    world.out(&writer, 100, task(100), &[0]);
    assert_eq!(world.pushes(&idle), limit + 1);
}

/// When a client repeats a blocked read, the replica drops the notifications that are still queued
/// for this read. Otherwise a client could fill the memory by repeating its reads fast.
#[test]
fn flooding_h2_repeated_read_drops_its_pending_pushes() {
    let (mut world, [writer, flooder]) = World::with_clients(&[0]);
    let requests: Vec<_> = (0..300)
        .map(|_| world.send(&flooder, 0, read(any("task"), ReadMode::Rd)))
        .collect();
    for seq in 0..20 {
        world.out(&writer, seq, task(seq), &[0]);
        for request in &requests {
            world.send_as(&flooder, 0, *request, read(any("task"), ReadMode::Rd));
        }
    }
    world.pass_ms(200);
    let pushed = world.pushes(&flooder);
    assert!(pushed < 300, "{pushed} messages");
}

/// Thousands of `in`s that ignore every offer do not come before the `in` of another client.
#[test]
fn flooding_b4_unused_offers_to_one_key_do_not_delay_other_keys() {
    let (mut world, [writer, _, worker]) = World::with_clients(&[0]);
    for session in 0..4 {
        let flooder = world.session(2, 1000 + session);
        for _ in 0..500 {
            world.send(&flooder, 0, read(any("task"), ReadMode::In));
        }
    }
    world.send(&worker, 0, read(any("task"), ReadMode::In));
    world.out(&writer, 1, task(1), &[0]);
    world.pass(RESERVATION);
    assert_eq!(world.pushes(&worker), 1, "the worker is first or second");
    let before = world.replies.len();
    world.pass(RESERVATION.times(20));
    let offers = world.replies.len() - before;
    assert!(offers <= 20 * 16, "{offers} offers of one entry");
}

/// Each template shape makes every `out` more expensive, so a client key can wait only with a
/// limited number of them.
#[test]
fn flooding_h3_shapes_of_blocked_operations_are_limited() {
    let (mut world, [client, other]) = World::with_clients(&[0]);
    let mut wait = |client: &Client, number: usize| {
        let answer = world.ask(client, 0, read(shaped(number), ReadMode::Rd));
        !is_limit(&answer)
    };
    for number in 0..WAITING_SHAPES_PER_CLIENT_MAX {
        assert!(wait(&client, number));
    }
    assert!(!wait(&client, WAITING_SHAPES_PER_CLIENT_MAX));
    assert!(wait(&client, 0), "a shape that is in use");
    assert!(wait(&other, WAITING_SHAPES_PER_CLIENT_MAX), "another key");
}

/// The limit on the bytes of waiting templates covers absence checks and waiters, and all sessions
/// of a client key.
#[test]
fn flooding_long_templates_are_limited_by_their_bytes() {
    let mut world = World::with_real(&[0]);
    let mut client = world.client(1);
    let long = |number: u64| {
        let bytes = [vec![7; 60_000], number.to_be_bytes().to_vec()].concat();
        Template::new(vec![Pattern::Exact(Field::Bytes(bytes))])
    };
    let (mut registered, mut refused) = (0, 0);
    for session in 0..4 {
        client = world.session(1, 1000 + session);
        for number in 0..100 {
            match world.ask(&client, 0, read(long(number), ReadMode::Rd)) {
                Some(ReplyBody::Found { .. }) => registered += 1,
                Some(ReplyBody::Refused(Refused::Limit(_))) => refused += 1,
                other => panic!("{other:?}"),
            }
        }
    }
    assert!(registered * 60_000 <= 17 << 20, "{registered} of 60 kB");
    assert!(registered > 200 && refused > 0);
    assert!(world.find(&client, long(1000), ReadMode::Rdp).1.is_some());
    let is_refused =
        |world: &mut World| is_limit(&world.ask(&client, 0, read(long(1000), ReadMode::Rd)));
    assert!(is_refused(&mut world));
    let first = ClientId {
        session: Session(1000),
        ..client.at
    };
    world.step(0, Input::ClientDisconnected(first));
    assert!(!is_refused(&mut world));
}

/// The limit also applies if a client registers short templates, and then repeats each request with
/// a long one.
#[test]
fn flooding_reissued_reads_are_limited_by_their_bytes() {
    let (mut world, client) = World::with_client(&[0]);
    let exact = |bytes| Template::new(vec![Pattern::Exact(Field::Bytes(bytes))]);
    let requests: Vec<_> = (0..1000)
        .map(|_| world.send(&client, 0, read(exact(vec![1]), ReadMode::Rd)))
        .collect();
    world.replies.clear();
    for request in requests {
        let long = read(exact(vec![7; 60_000]), ReadMode::Rd);
        world.send_as(&client, 0, request, long);
    }
    let reissued = world.replies.iter();
    let reissued = reissued.filter(|(_, _, _, body)| matches!(body, ReplyBody::Found { .. }));
    assert!((100..=280).contains(&reissued.count()));
}

/// A blocked read that has got its maximum of notifications keeps its shape until the client repeats
/// it. Otherwise a new read could take its place.
#[test]
fn flooding_h3_shapes_of_waiters_without_credit_count() {
    let (mut world, [client, writer]) = World::with_clients(&[0]);
    let limit = WAITING_SHAPES_PER_CLIENT_MAX;
    let register = |world: &mut World, numbers: std::ops::Range<usize>| -> Vec<_> {
        let reads = numbers.map(|number| (number, read(shaped(number), ReadMode::Rd)));
        reads
            .map(|(number, body)| (number, world.send(&client, 0, body)))
            .collect()
    };
    let requests = register(&mut world, 0..limit);
    for seq in 0..u64::from(NOTIFICATIONS_PER_WAITER_MAX) {
        world.out(&writer, seq, Tuple(vec![Field::Bool(true); 12]), &[0]);
    }
    world.pass_ms(100);
    let refusals = |world: &World| {
        let bodies = world.replies.iter().map(|(_, _, _, body)| body);
        let refused = bodies.filter(|body| matches!(body, ReplyBody::Refused(Refused::Limit(_))));
        refused.count()
    };
    register(&mut world, limit..2 * limit);
    assert_eq!(world.report(&client, 0).waiters, limit as u64);
    world.replies.clear();
    for (number, request) in &requests {
        world.send_as(&client, 0, *request, read(shaped(*number), ReadMode::Rd));
    }
    assert_eq!(refusals(&world), 0);
}

#[test]
fn flooding_h5_answers_about_many_contents_of_one_id_are_limited() {
    let (mut world, [writer, reader]) = World::with_clients(&[0]);
    let mut last = None;
    for number in 0..500 {
        let target = world.target(writer.entry(1, task(number)));
        world.ask(&writer, 0, target.write_back());
        last = Some(target);
    }
    let last = last.expect("some");
    for template in [task(499).into(), any("task")] {
        world.send(&reader, 0, read(template, ReadMode::Rdp));
    }
    // These contents are charged so much that their indexes need many steps.
    world.pass_ms(1_000);
    let (candidates, _) = world.find(&reader, task(499).into(), ReadMode::Rdp);
    let contents = &candidates[0].status.contents;
    assert_eq!(contents.len(), CONTENTS_PER_STATUS_MAX);
    assert_eq!(contents.first(), Some(&last.hash));
    assert!(!world.find_tasks(&reader, ReadMode::Rdp).is_empty());
}

/// A client that ignores offers makes the replica repeat them. One tick repeats only a few, and
/// authors take turns.
#[test]
fn flooding_r73_offers_are_repeated_in_small_steps() {
    let (mut world, client) = World::with_client(&[0]);
    for _ in 0..100 {
        world.send(&client, 0, read(any("task"), ReadMode::In));
    }
    world.out_tasks(&client, 0..50, &[0]);
    let other = world.client(2);
    world.out(&other, 0, task(0), &[0]);
    world.pass(RESERVATION.less(Span::from_millis(1)));
    let before = world.pushes(&client);
    world.now = world.now + Span::from_millis(1);
    world.step(0, Input::Tick);
    assert_eq!(world.pushes(&client), before + 16 + 1);
}

/// Reads log nothing, so they continue while a slow disk holds back their replies.
#[test]
fn flooding_r73_replies_that_wait_for_the_disk_are_limited() {
    let (mut world, [greedy, modest]) = World::with_clients(&[0]);
    let long = Tuple(vec![Field::Bytes(vec![0; 60_000])]);
    world.out(&greedy, 1, long.clone(), &[0]);
    world.slow.insert(0);
    world.send(&greedy, 0, greedy.out_task(2));
    for client in [[&greedy; 400].as_slice(), &[&modest]].concat() {
        world.send(client, 0, read(long.clone().into(), ReadMode::Rdp));
    }
    world.replies.clear();
    world.sync(0);
    let replies = |to: ClientId| world.replies.iter().filter(|reply| reply.1 == to).count();
    assert!((250..300).contains(&replies(greedy.at)));
    assert_eq!(replies(modest.at), 1);
}

/// A writer signs many contents for one id. A waiting worker gets only two notifications.
#[test]
fn flooding_h5_further_contents_cause_little_work_for_others() {
    let (mut world, [writer, malicious, worker]) = World::with_clients(&[0]);
    world.send(&worker, 0, read(any("task"), ReadMode::In));
    for number in 0..50 {
        let answer = world.write_back(&malicious, writer.entry(1, task(number)));
        assert_eq!(answer, ACK, "stored");
    }
    assert_eq!(world.pushes(&worker), 1);
    world.pass(RESERVATION.times(20));
    assert_eq!(
        world.pushes(&worker),
        2,
        "one push for all further contents"
    );
}

/// Two `in`s wait for different contents of one entry. Each gets a notification for its content,
/// also if that content arrives while the entry is being offered.
#[test]
fn flooding_h5_later_content_reaches_every_waiter() {
    for kinds in [["a", "b"], ["b", "a"]] {
        let (mut world, [writer, worker]) = World::with_clients(&[0]);
        let waits = ["a", "b"].map(|kind| world.send(&worker, 0, read(any(kind), ReadMode::In)));
        for kind in kinds {
            let entry = writer.entry(1, Tuple(vec![kind.into(), 1_u64.into()]));
            world.write_back(&writer, entry);
        }
        world.pass(RESERVATION.times(4));
        for wait in waits {
            let mut replies = world.replies.iter();
            let was_pushed = replies.any(|r| r.2 == wait && matches!(r.3, ReplyBody::NewMatch(_)));
            assert!(was_pushed, "{kinds:?}");
        }
    }
}

/// Listing a whole space takes one template for each length. If each needed an index, they would
/// evict all others of the client.
#[test]
fn flooding_wildcards_of_all_lengths_share_one_index() {
    let (mut world, client) = World::with_client(&[0]);
    for length in 1..=20 {
        let tuple = Tuple(vec![Field::Bool(true); length as usize]);
        world.out(&client, length, tuple, &[0]);
    }
    for length in 0..=64 {
        let template = Template::new(vec![Pattern::Any; length]);
        let (candidates, _) = world.find(&client, template, ReadMode::Rd);
        assert_eq!(candidates.len(), usize::from((1..=20).contains(&length)));
    }
}
