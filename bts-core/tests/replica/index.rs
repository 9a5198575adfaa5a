//! Tests of building indexes. Only reads that need a new index wait for it.

use bts_core::ids::{ReplicaId, RequestId, SpaceName};
use bts_core::limits::{SHAPES_MAX, WAITER_OVERHEAD_BYTES};
use bts_core::message::{ClientBody, ReadMode, ReplyBody};
use bts_core::replica::{DiskState, Input, Outputs};
use bts_core::template::{Origin, Pattern, Template};
use bts_core::time::Span;
use bts_core::tuple::{FieldType, Tuple};

use crate::queries::assert_refused;
use crate::signed_messages::{Client, any, list, read, task};
use crate::support::World;

/// Creates a replica with 20 tasks that builds indexes in steps of 4 entries.
fn with_20_tasks() -> (World, Client) {
    let mut world = World::with_limits(&[0], |limits| limits.index_chunk = 4);
    let client = world.client(1);
    world.out_tasks(&client, 0..20, &[0]);
    (world, client)
}

/// Returns a template for pairs with this number. Its shape differs from that of `any_pair`.
fn numbered(number: u64) -> Template {
    let field = Pattern::Exact(number.into());
    [Pattern::Any, field].into_iter().collect()
}

fn any_pair() -> Template {
    [Pattern::Any, Pattern::Any].into_iter().collect()
}

/// Returns a template for pairs that matches no task. Each number below 25 gives another shape.
fn shaped(number: u64) -> Template {
    use FieldType::*;
    let types = [Float, Bool, Bytes, Int, Uint];
    let field = |digit: u64| Pattern::Typed(types[digit as usize % 5]);
    Template::new(vec![field(number), field(number / 5)])
}

/// Returns the number of candidates in the last answer, or None if there is no answer yet.
fn answered(world: &World, request: RequestId) -> Option<usize> {
    let mut found = world.replies.iter().filter(|(_, _, r, _)| *r == request);
    found.next_back().map(|(_, _, _, body)| match body {
        ReplyBody::Found { candidates, .. } => candidates.len(),
        ReplyBody::Page { candidates, .. } => candidates.len(),
        other => panic!("{other:?}"),
    })
}

/// Lets the replica take one step of building an index. Returns false if it builds none.
fn build_chunk(world: &mut World) -> bool {
    // The replica may have to repeat a vote meanwhile.
    if let Some((at, "ballot timeout")) = world.replica(0).deadline()
        && at.since(world.now) < Span::from_millis(50)
    {
        world.pass(at.since(world.now));
    }
    let deadline = world.replica(0).deadline();
    let build = deadline.filter(|(_, what)| what.contains("index"));
    if let Some((at, _)) = build {
        world.now = world.now.max(at);
        world.step(0, Input::Tick);
    }
    build.is_some()
}

fn build_index(world: &mut World) -> usize {
    (0..1000).take_while(|_| build_chunk(world)).count()
}

#[test]
fn index_r42_is_built_in_chunks() {
    let (mut world, client) = with_20_tasks();
    let first = world.send(&client, 0, read(any_pair(), ReadMode::Rdp));
    let listing = world.send(&client, 0, list(any_pair(), None));
    let other = world.send(&client, 0, read(numbered(7), ReadMode::Rdp));
    for round in 0..3 {
        assert_eq!(answered(&world, first), None);
        world.out(&client, 100 + round, task(100 + round), &[0]);
        assert!(build_chunk(&mut world));
    }
    let rest = build_index(&mut world);
    assert!((5..20).contains(&rest), "{rest} steps for two indexes");
    assert!(answered(&world, first) > Some(0));
    assert_eq!(answered(&world, listing), Some(23), "with the new entries");
    assert_eq!(answered(&world, other), Some(1));
    let again = world.send(&client, 0, read(numbered(101), ReadMode::Rdp));
    assert_eq!(answered(&world, again), Some(1), "at once");
}

#[test]
fn index_r42_incomplete_index_does_not_prove_absence() {
    let (mut world, client) = with_20_tasks();
    for number in 0..20 {
        let field = Pattern::Exact(number.into());
        let template = Template::new(vec![Pattern::Typed(FieldType::Text), field]);
        let request = world.send(&client, 0, read(template, ReadMode::Rdp));
        assert_ne!(answered(&world, request), Some(0), "{number} is there");
        build_chunk(&mut world);
    }
}

#[test]
fn index_r42_cancelled_read_is_not_answered_and_leaves_no_waiter() {
    let (mut world, client) = with_20_tasks();
    let waiter = world.send(&client, 0, read(numbered(500), ReadMode::Rd));
    let other = world.send(&client, 0, read(numbered(1), ReadMode::Rdp));
    world.send(&client, 0, ClientBody::Cancel { waiter });
    build_index(&mut world);
    assert_eq!(answered(&world, other), Some(1));
    world.out(&client, 500, task(500), &[0]);
    assert_eq!(answered(&world, waiter), None, "nobody waits for it");
}

#[test]
fn index_r42_reads_of_disconnected_clients_are_dropped() {
    let (mut world, client) = with_20_tasks();
    let request = world.send(&client, 0, read(any_pair(), ReadMode::Rd));
    world.step(0, Input::ClientDisconnected(client.at));
    build_index(&mut world);
    assert_eq!(answered(&world, request), None);
}

#[test]
fn index_r42_keys_take_turns() {
    for (greedy, modest) in [(2, 3), (3, 2)] {
        let (mut world, _) = with_20_tasks();
        let (greedy, modest) = (world.client(greedy), world.client(modest));
        for bits in 0..12 {
            world.send(&greedy, 0, read(shaped(bits), ReadMode::Rdp));
        }
        let request = world.send(&modest, 0, read(numbered(3), ReadMode::Rdp));
        let mut steps = 0;
        while answered(&world, request).is_none() {
            assert!(build_chunk(&mut world));
            steps += 1;
        }
        assert!(steps <= 2 * 6, "{steps} steps for two indexes");
    }
}

/// The build in a large space of one client does not delay the build in a small space of another.
#[test]
fn index_r73_long_build_delays_no_other_client() {
    let (mut world, modest) = with_20_tasks();
    let greedy = world.client(2);
    for number in 0..200 {
        world.out(&greedy, number, Tuple(vec![number.into()]), &[0]);
    }
    let long = world.send(
        &greedy,
        0,
        read(Template::new(vec![Pattern::Any]), ReadMode::Rdp),
    );
    let short = world.send(&modest, 0, read(numbered(3), ReadMode::Rdp));
    (0..10).for_each(|_| assert!(build_chunk(&mut world)));
    assert_eq!(
        (answered(&world, long), answered(&world, short)),
        (None, Some(1))
    );
}

/// The driver charges the time of a request to its sender, and limits the time of ticks.
#[test]
fn index_r73_is_built_only_in_ticks() {
    let (mut world, client) = with_20_tasks();
    let request = world.send(&client, 0, read(numbered(3), ReadMode::Rdp));
    for _ in 0..20 {
        world.now = world.now + Span::from_millis(1);
        let (now, input) = (world.now, Input::PeerDisconnected(ReplicaId(3)));
        world.replica(0).handle(now, input, &mut Outputs::default());
    }
    assert!(build_index(&mut world) >= 5);
    assert_eq!(answered(&world, request), Some(1));
}

/// A client whose timeout is shorter than the build succeeds at a later attempt.
#[test]
fn index_r42_build_continues_after_its_read_is_cancelled() {
    let (mut world, client) = with_20_tasks();
    let waiter = world.send(&client, 0, read(numbered(3), ReadMode::Rdp));
    build_chunk(&mut world);
    world.send(&client, 0, ClientBody::Cancel { waiter });
    build_index(&mut world);
    let again = world.send(&client, 0, read(numbered(3), ReadMode::Rdp));
    assert_eq!(answered(&world, again), Some(1), "at once");
}

/// A client with many different shapes of templates could keep a replica busy with building and
/// dropping indexes. So it must wait if it uses too many shapes, while others need not.
#[test]
fn index_r42_client_with_too_many_shapes_is_delayed() {
    let (mut world, greedy) = with_20_tasks();
    let modest = world.client(2);
    // One further shape gets the temporary index.
    let limit = SHAPES_MAX as u64 + 1;
    for number in 0..=limit {
        let request = world.send(&greedy, 0, read(shaped(number), ReadMode::Rdp));
        while answered(&world, request).is_none() {
            assert!(build_chunk(&mut world));
        }
    }
    let began = world.now;
    let next = world.send(&greedy, 0, read(shaped(limit + 1), ReadMode::Rdp));
    let other = world.send(&modest, 0, read(numbered(3), ReadMode::Rdp));
    while answered(&world, other).is_none() {
        assert!(build_chunk(&mut world));
    }
    assert!(world.now.since(began) <= Span::from_millis(10));
    world.pass_ms(50);
    assert_eq!(answered(&world, next), None);
    world.pass_ms(200);
    assert_eq!(answered(&world, next), Some(0));
}

#[test]
fn index_r73_further_shape_evicts_no_index_in_use() {
    let (mut world, client) = with_20_tasks();
    let kept = SHAPES_MAX as u64;
    for number in 0..kept + 3 {
        let request = world.send(&client, 0, read(shaped(number), ReadMode::Rdp));
        world.pass_ms(500);
        assert_eq!(answered(&world, request), Some(0));
    }
    for number in 0..kept {
        let request = world.send(&client, 0, read(shaped(number), ReadMode::Rdp));
        assert_eq!(answered(&world, request), Some(0), "shape {number} at once");
    }
    let request = world.send(&client, 0, read(any_pair(), ReadMode::Rdp));
    assert!(answered(&world, request) > Some(0), "a scan finds a match");
}

#[test]
fn index_r73_sessions_of_a_key_take_turns() {
    let (mut world, _) = with_20_tasks();
    let (busy, other) = (world.session(1, 100), world.session(1, 101));
    let reads = [0, 1, 2].map(|number| world.send(&busy, 0, read(shaped(number), ReadMode::Rdp)));
    let request = world.send(&other, 0, read(numbered(3), ReadMode::Rdp));
    while answered(&world, request).is_none() {
        assert!(build_chunk(&mut world));
    }
    assert_eq!(answered(&world, reads[2]), None);
}

/// clients can read even if the disk is full.
#[test]
fn index_r33_is_built_even_if_the_disk_is_full() {
    let (mut world, client) = with_20_tasks();
    world.step(0, Input::Disk(DiskState::Full("full".into())));
    let request = world.send(&client, 0, read(numbered(3), ReadMode::Rdp));
    build_index(&mut world);
    assert_eq!(answered(&world, request), Some(1));
}

#[test]
fn index_r42_repeated_read_is_kept_once() {
    let (mut world, client) = with_20_tasks();
    let body = read(any_pair(), ReadMode::Rdp);
    let request = world.send(&client, 0, body.clone());
    (0..200).for_each(|_| world.send_as(&client, 0, request, body.clone()));
    let before = world.replies.len();
    build_index(&mut world);
    assert_eq!(world.replies.len(), before + 1);
}

/// An index is kept until all reads that waited for it are answered, however many shapes are in
/// use.
#[test]
fn index_r42_is_kept_until_its_readers_are_answered() {
    let (mut world, _) = with_20_tasks();
    let used = SHAPES_MAX as u64;
    let clients: Vec<_> = (1..=10).map(|seed| world.client(seed)).collect();
    let user = |number: u64| &clients[number as usize / 2];
    for number in 0..used {
        world.send(user(number), 0, read(shaped(number), ReadMode::Rdp));
        build_index(&mut world);
    }
    let reads = [
        world.send(user(0), 0, read(shaped(used), ReadMode::Rdp)),
        world.send(&clients[9], 0, read(shaped(used + 1), ReadMode::Rdp)),
    ];
    // The other indexes are in use all the time.
    for round in 0..200 {
        if !build_chunk(&mut world) {
            break;
        }
        let number = round % used;
        world.send(user(number), 0, read(shaped(number), ReadMode::Rdp));
    }
    for request in reads {
        assert_eq!(answered(&world, request), Some(0));
    }
}

/// Answers are large, so the replica sends a few of them at a time.
#[test]
fn index_r42_answers_are_spread_out() {
    let (mut world, client) = with_20_tasks();
    for _ in 0..100 {
        world.send(&client, 0, read(any_pair(), ReadMode::Rdp));
    }
    let mut most = 0;
    loop {
        let before = world.replies.len();
        if !build_chunk(&mut world) {
            break;
        }
        most = most.max(world.replies.len() - before);
    }
    assert_eq!(world.replies.len(), 20 + 100);
    assert!(most <= 16, "{most}");
}

#[test]
fn index_r71_reads_that_wait_are_limited_per_client() {
    let count = 5;
    let mut world = World::with_limits(&[0], |limits| {
        limits.index_chunk = 4;
        limits.waiting_bytes_per_client = (count - 1) * WAITER_OVERHEAD_BYTES;
    });
    let (client, other) = (world.client(1), world.client(2));
    world.out_tasks(&client, 0..20, &[0]);
    let requests: Vec<_> = (0..count)
        .map(|_| world.send(&client, 0, read(any_pair(), ReadMode::Rdp)))
        .collect();
    let of = |world: &World, request| world.answer(0, &client, request);
    let limit = of(&world, requests[count - 1]);
    assert_refused!(limit, Limit(_));
    let modest = world.send(&other, 0, read(any_pair(), ReadMode::Rdp));
    build_index(&mut world);
    assert!(answered(&world, modest) > Some(0));
    for request in &requests[..count - 1] {
        assert!(answered(&world, *request) > Some(0));
    }
}

/// A listing waits until a swap is decided. Meanwhile its index is dropped. The decision must not
/// make the replica build the index in one step, which would delay all clients.
#[test]
fn index_r42_deferred_listing_waits_for_its_index() {
    let (mut world, writer) = with_20_tasks();
    let client = world.client(2);
    let own = world.out(&client, 1, task(50), &[0]);
    for number in 0..SHAPES_MAX as u64 {
        world.send(&client, 0, read(shaped(number), ReadMode::Rdp));
        build_index(&mut world);
    }
    let page = list(any_pair(), None);
    world.send(&client, 0, page.clone());
    build_index(&mut world);
    let swap = client.take_and_replace(&own, 1, task(51));
    world.ask_vote(&client, 0, &swap);
    let listing = world.send(&client, 0, page);
    assert_eq!(answered(&world, listing), None, "it waits for the swap");
    world.send(&client, 0, read(shaped(SHAPES_MAX as u64), ReadMode::Rdp));
    build_index(&mut world);
    world.receive_decision(&swap);
    assert_eq!(answered(&world, listing), None, "it waits for the index");
    let other = world.send(&writer, 0, read(any("task"), ReadMode::Rdp));
    world.pass_ms(500);
    assert_eq!(answered(&world, listing), Some(21));
    assert!(answered(&world, other) > Some(0));
}

#[test]
fn index_r46_is_not_needed_to_read_one_entry() {
    let (mut world, client) = with_20_tasks();
    let entry = world.out(&client, 99, task(99), &[0]).id;
    let mut found = |template: Template, space: &str| {
        let template = template.with_origin(Origin::Entry(Box::new(entry.clone())));
        let ClientBody::Read(mut request) = read(template, ReadMode::Rdp) else {
            panic!("it is a read");
        };
        request.space = SpaceName::new(space).expect("a name");
        let request = world.send(&client, 0, ClientBody::Read(request));
        answered(&world, request)
    };
    assert_eq!(found(any_pair(), "jobs"), Some(1));
    assert_eq!(found(numbered(7), "jobs"), Some(0));
    assert_eq!(found(any_pair(), "another"), Some(0));
}
