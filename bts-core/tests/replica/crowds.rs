//! Tests with clients that have many blocked operations, or many entries that others may not see. These
//! clients must neither hide tuples from others nor make the requests of others expensive.

use bts_core::configuration::{Allow, Policy, SpacePolicy};
use bts_core::content::Attributes;
use bts_core::ids::{ClientRef, PublicKey, Session, SpaceName};
use bts_core::limits::{
    CONTENTS_PER_ID_MAX, CONTENTS_PER_STATUS_MAX, NOTIFICATIONS_PER_WAITER_MAX,
    WAITING_SHAPES_PER_CLIENT_MAX,
};
use bts_core::message::{Candidate, ClientBody, PeerMessage, ReadMode, Refused, ReplyBody, Since};
use bts_core::replica::Input;
use bts_core::template::{Pattern, Template};
use bts_core::time::Span;
use bts_core::tuple::{Field, FieldType, Tuple};

use crate::signed_messages::{Client, any, read, task};
use crate::support::{Plan, RESERVATION, World};

fn write(
    world: &mut World,
    writer: &Client,
    seq: u64,
    tuple: Tuple,
    attributes: Option<Attributes>,
) {
    let entry = writer
        .key
        .entry_with(writer.id_in("jobs", seq), tuple, attributes);
    let answer = world.ask(writer, 0, ClientBody::Out { entry });
    assert_eq!(answer, Some(ReplyBody::Ack));
}

fn only(read: Option<PublicKey>, take: Option<PublicKey>) -> Option<Attributes> {
    Some(Attributes {
        read: read.map(|key| vec![key]),
        take: take.map(|key| vec![key]),
        expiry: None,
    })
}

pub(crate) fn named(world: &mut World, client: &Client, mode: ReadMode) -> Vec<Candidate> {
    match world.ask(client, 0, read(any("task"), mode)) {
        Some(ReplyBody::Found { candidates, .. }) => candidates,
        other => panic!("{other:?}"),
    }
}

/// Returns a template of 12 fields. Its shape differs for each number below 4096.
fn shaped(number: usize) -> Template {
    let field = |bit: usize| match number >> bit & 1 {
        1 => Pattern::Any,
        _ => Pattern::Typed(FieldType::Bool),
    };
    (0..12).map(field).collect()
}

pub(crate) fn pushes(world: &World, client: ClientRef) -> usize {
    let push = |(_, to, _, body): &&(u16, ClientRef, _, ReplyBody)| {
        *to == client && matches!(body, ReplyBody::NewMatch(_))
    };
    world.replies.iter().filter(push).count()
}

/// However many entries a reader may not see, it finds those that it may see. An index contains, for each client, exactly these.
#[test]
fn crowds_h1_restricted_entries_do_not_hide_others() {
    let mut world = World::with_real(&[0]);
    let (writer, reader, taker) = (world.client(1), world.client(2), world.client(3));
    for seq in 0..200 {
        let attributes = match seq % 2 {
            0 => only(Some(writer.at.key), None),
            _ => only(None, Some(writer.at.key)),
        };
        write(&mut world, &writer, seq, task(seq), attributes);
    }
    assert_eq!(named(&mut world, &reader, ReadMode::Inp).len(), 0);
    write(&mut world, &writer, 900, task(900), None);
    let both = only(Some(taker.at.key), Some(taker.at.key));
    write(&mut world, &writer, 901, task(901), both);
    for (client, mode, expected) in [
        (&reader, ReadMode::Inp, 1),
        (&reader, ReadMode::In, 1),
        (&taker, ReadMode::Inp, 2),
        (&writer, ReadMode::Inp, 16),
        (&reader, ReadMode::Rdp, 16),
        (&taker, ReadMode::Rd, 16),
    ] {
        let found = named(&mut world, client, mode).len();
        assert_eq!(found, expected, "{:?} {mode:?}", client.at);
    }
    let list = |after| ClientBody::List {
        space: SpaceName::new("jobs").expect("a good name"),
        template: any("task"),
        after,
    };
    let (mut after, mut listed) = (None, 0);
    loop {
        let Some(ReplyBody::Page { candidates, next }) = world.ask(&reader, 0, list(after)) else {
            panic!("no page");
        };
        listed += candidates.len();
        match next {
            Some(_) => after = next,
            None => break,
        }
    }
    assert_eq!(listed, 101, "those that everybody reads");
}

/// If one `out` matches thousands of blocked `rd`s, the replica sends a few copies at a time.
#[test]
fn crowds_h2_pushes_to_many_blocked_reads_are_spread_out() {
    let mut world = World::with_real(&[0]);
    let (writer, crowd, single) = (world.client(1), world.client(2), world.client(3));
    for _ in 0..1000 {
        world.send(&crowd, 0, read(any("task"), ReadMode::Rd));
    }
    world.send(&single, 0, read(any("task"), ReadMode::Rd));
    let long = Tuple(vec!["task".into(), Field::Bytes(vec![7; 60_000])]);
    world.out(&writer, 1, long, &[0]);
    let at_once = pushes(&world, crowd.at);
    assert!((1..=64).contains(&at_once), "{at_once} copies at once");
    assert_eq!(pushes(&world, single.at), 1, "client keys take turns");
    world.pass(Span::from_millis(200));
    assert_eq!(
        pushes(&world, crowd.at),
        1000,
        "everybody is told in the end"
    );
}

/// A replica tells a blocked operation of a limited number of entries. When the client repeats its request, it hears of further
/// ones.
#[test]
fn crowds_h2_pushes_per_request_are_limited() {
    let mut world = World::with_real(&[0]);
    let (writer, mute) = (world.client(1), world.client(2));
    let request = world.send(&mute, 0, read(any("task"), ReadMode::Rd));
    for seq in 0..100 {
        world.out(&writer, seq, task(seq), &[0]);
    }
    world.pass(Span::from_millis(100));
    let told = NOTIFICATIONS_PER_WAITER_MAX as usize;
    assert_eq!(pushes(&world, mute.at), told);
    world.send_as(&mute, 0, request, read(any("task"), ReadMode::Rd));
    world.out(&writer, 100, task(100), &[0]);
    assert_eq!(pushes(&world, mute.at), told + 1);
}

/// When a client repeats a blocked read, the replica drops the messages that it had yet to send for it. Otherwise a client could
/// fill the memory by repeating its reads fast.
#[test]
fn crowds_h2_repeated_read_drops_its_pending_pushes() {
    let mut world = World::with_real(&[0]);
    let (writer, crowd) = (world.client(1), world.client(2));
    let requests: Vec<_> = (0..300)
        .map(|_| world.send(&crowd, 0, read(any("task"), ReadMode::Rd)))
        .collect();
    for seq in 0..20 {
        world.out(&writer, seq, task(seq), &[0]);
        for request in &requests {
            world.send_as(&crowd, 0, *request, read(any("task"), ReadMode::Rd));
        }
    }
    world.pass(Span::from_millis(200));
    let told = pushes(&world, crowd.at);
    assert!(told < 300, "{told} messages");
}

/// Thousands of `in`s that ignore every offer do not come before the `in` of another client.
#[test]
fn crowds_b4_unused_offers_to_one_key_do_not_delay_other_keys() {
    let mut world = World::with_real(&[0]);
    let (writer, mut crowd, worker) = (world.client(1), world.client(2), world.client(3));
    for session in 0..4 {
        crowd.at.session = Session(1000 + session);
        world.step(0, Input::ClientConnected(crowd.at));
        for _ in 0..500 {
            world.send(&crowd, 0, read(any("task"), ReadMode::In));
        }
    }
    world.send(&worker, 0, read(any("task"), ReadMode::In));
    world.out(&writer, 1, task(1), &[0]);
    world.pass(RESERVATION);
    assert_eq!(pushes(&world, worker.at), 1, "second at the latest");
    let before = world.replies.len();
    world.pass(RESERVATION.times(20));
    let offers = world.replies.len() - before;
    assert!(offers <= 20 * 16, "{offers} offers of one entry");
}

/// Each template shape makes every `out` more expensive, so a client key can wait only with a limited number of them.
#[test]
fn crowds_h3_shapes_of_blocked_operations_are_limited() {
    let mut world = World::with_real(&[0]);
    let (client, other) = (world.client(1), world.client(2));
    let mut wait = |client: &Client, number: usize| {
        let answer = world.ask(client, 0, read(shaped(number), ReadMode::Rd));
        !matches!(answer, Some(ReplyBody::Refused(Refused::Limit(_))))
    };
    for number in 0..WAITING_SHAPES_PER_CLIENT_MAX {
        assert!(wait(&client, number));
    }
    assert!(!wait(&client, WAITING_SHAPES_PER_CLIENT_MAX));
    assert!(wait(&client, 0), "a shape that it waits with already");
    assert!(wait(&other, WAITING_SHAPES_PER_CLIENT_MAX), "its own limit");
}

/// The limit on the bytes of waiting templates covers absence checks and blocked operations, and all sessions of a client key.
#[test]
fn crowds_h2_long_templates_are_limited_by_their_bytes() {
    let mut world = World::with_real(&[0]);
    let mut client = world.client(1);
    let long = |number: u64| {
        let bytes = [vec![7; 60_000], number.to_be_bytes().to_vec()].concat();
        Template(vec![Pattern::Exact(Field::Bytes(bytes))])
    };
    let (mut registered, mut refused) = (0, 0);
    for session in 0..4 {
        client.at.session = Session(1000 + session);
        world.step(0, Input::ClientConnected(client.at));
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
    // Absence checks find no room either, so the answer does not say that nothing matches.
    match world.ask(&client, 0, read(long(1000), ReadMode::Rdp)) {
        Some(ReplyBody::Found { check: None, .. }) => {}
        other => panic!("{other:?}"),
    }
    let first = ClientRef {
        session: Session(1000),
        ..client.at
    };
    world.step(0, Input::ClientGone(first));
    match world.ask(&client, 0, read(long(1000), ReadMode::Rdp)) {
        Some(ReplyBody::Found { check: Some(_), .. }) => {}
        other => panic!("{other:?}"),
    }
}

/// The limit also applies if a client registers short templates, and then repeats each request with a long one.
#[test]
fn crowds_h2_renewed_reads_are_limited_by_their_bytes() {
    let mut world = World::with_real(&[0]);
    let client = world.client(1);
    let exact = |bytes| Template(vec![Pattern::Exact(Field::Bytes(bytes))]);
    let requests: Vec<_> = (0..1000)
        .map(|_| world.send(&client, 0, read(exact(vec![1]), ReadMode::Rd)))
        .collect();
    world.replies.clear();
    for request in requests {
        world.send_as(
            &client,
            0,
            request,
            read(exact(vec![7; 60_000]), ReadMode::Rd),
        );
    }
    let renewed = world.replies.iter();
    let renewed = renewed.filter(|(_, _, _, body)| matches!(body, ReplyBody::Found { .. }));
    assert!((100..=280).contains(&renewed.count()));
}

/// A blocked read that was told of enough entries does not count until the client repeats it. Meanwhile the client can register
/// other reads, so the limit applies to repeated reads too.
#[test]
fn crowds_h3_shapes_are_limited_for_renewed_reads_too() {
    let mut world = World::with_real(&[0]);
    let (client, writer) = (world.client(1), world.client(2));
    let limit = WAITING_SHAPES_PER_CLIENT_MAX;
    let register = |world: &mut World, numbers: std::ops::Range<usize>| -> Vec<_> {
        let reads = numbers.map(|number| (number, read(shaped(number), ReadMode::Rd)));
        reads
            .map(|(number, body)| (number, world.send(&client, 0, body)))
            .collect()
    };
    let mut requests = register(&mut world, 0..limit);
    for seq in 0..u64::from(NOTIFICATIONS_PER_WAITER_MAX) {
        world.out(&writer, seq, Tuple(vec![Field::Bool(true); 12]), &[0]);
    }
    world.pass(Span::from_millis(100));
    requests.extend(register(&mut world, limit..2 * limit));
    world.replies.clear();
    for (number, request) in &requests {
        world.send_as(&client, 0, *request, read(shaped(*number), ReadMode::Rd));
    }
    let refused = world
        .replies
        .iter()
        .filter(|(_, _, _, body)| matches!(body, ReplyBody::Refused(Refused::Limit(_))));
    assert_eq!(refused.count(), limit);
}

/// After a match has arrived, the absence check stays broken, even if the entry is removed.
#[test]
fn crowds_b3_broken_absence_check_stays_broken() {
    let mut world = World::with_real(&[0]);
    let (client, writer) = (world.client(1), world.client(2));
    let answer = world.ask(&client, 0, read(any("task"), ReadMode::Rdp));
    let Some(ReplyBody::Found {
        check: Some(check), ..
    }) = answer
    else {
        panic!("{answer:?}");
    };
    let still_empty = |world: &mut World, nonce| {
        let question = ClientBody::StillEmpty { check, nonce };
        match world.ask(&client, 0, question) {
            Some(ReplyBody::EmptySince { since, .. }) => since,
            other => panic!("{other:?}"),
        }
    };
    world.out(&writer, 1, Tuple(vec!["other".into()]), &[0]);
    assert_eq!(still_empty(&mut world, 1), Since::Nothing);
    assert_eq!(still_empty(&mut world, 2), Since::Nothing);
    let target = world.out(&writer, 2, task(2), &[0]);
    assert_eq!(still_empty(&mut world, 3), Since::MaybeMatched);
    let decision = world.decision(&writer.take(&target, 1));
    world.peer(1, 0, PeerMessage::Decide(decision));
    assert_eq!(still_empty(&mut world, 4), Since::MaybeMatched);
}

#[test]
fn crowds_h5_answers_about_many_contents_of_one_id_are_limited() {
    let mut world = World::with_real(&[0]);
    let (writer, reader) = (world.client(1), world.client(2));
    let mut last = None;
    for number in 0..500 {
        let target = world.target(writer.entry(1, task(number)));
        world.ask(&writer, 0, target.write_back());
        last = Some(target);
    }
    let last = last.expect("some");
    let found = world.ask(&reader, 0, read(task(499).into(), ReadMode::Rdp));
    let Some(ReplyBody::Found { candidates, .. }) = found else {
        panic!("{found:?}");
    };
    let contents = &candidates[0].status.contents;
    assert_eq!(contents.len(), CONTENTS_PER_STATUS_MAX);
    assert_eq!(contents.first(), Some(&last.hash));
    assert!(!named(&mut world, &reader, ReadMode::Rdp).is_empty());
}

/// A writer signs many contents for one id. A waiting worker hears of the entry only twice, and the replica relays a limited
/// number of contents.
#[test]
fn crowds_h5_further_contents_cause_little_work_for_others() {
    let mut world = World::with_real(&[0]);
    let (writer, malicious, worker) = (world.client(1), world.client(2), world.client(3));
    world.send(&worker, 0, read(any("task"), ReadMode::In));
    let mut relayed = 0;
    for number in 0..50 {
        let target = world.target(writer.entry(1, task(number)));
        let answer = world.ask(&malicious, 0, target.write_back());
        assert_eq!(answer, Some(ReplyBody::Ack), "stored");
        let is_relay = |(_, to, message): &(u16, u16, PeerMessage)| {
            *to == 1 && matches!(message, PeerMessage::Relay { .. })
        };
        relayed += world.wire.drain(..).filter(is_relay).count();
    }
    assert_eq!(
        (pushes(&world, worker.at), relayed),
        (1, CONTENTS_PER_ID_MAX)
    );
    world.pass(RESERVATION.times(20));
    assert_eq!(
        pushes(&world, worker.at),
        2,
        "of all further ones it is told once"
    );
}

/// Two `in`s wait for different contents of one entry. Both hear of theirs, also if it arrives while the entry is being offered.
#[test]
fn crowds_h5_later_content_reaches_every_waiter() {
    for kinds in [["a", "b"], ["b", "a"]] {
        let mut world = World::with_real(&[0]);
        let (writer, worker) = (world.client(1), world.client(2));
        let waits = ["a", "b"].map(|kind| world.send(&worker, 0, read(any(kind), ReadMode::In)));
        for kind in kinds {
            let entry = writer.entry(1, Tuple(vec![kind.into(), 1_u64.into()]));
            let back = world.target(entry).write_back();
            world.ask(&writer, 0, back);
        }
        world.pass(RESERVATION.times(4));
        for wait in waits {
            let mut replies = world.replies.iter();
            let is_told = replies.any(|r| r.2 == wait && matches!(r.3, ReplyBody::NewMatch(_)));
            assert!(is_told, "{kinds:?}");
        }
    }
}

#[test]
fn crowds_h1_listing_of_a_closed_space_is_refused() {
    let closed = SpacePolicy {
        read: Allow::Keys([].into()),
        ..SpacePolicy::default()
    };
    let space = SpaceName::new("jobs").expect("a good name");
    let mut policy = Policy::default();
    policy.spaces.insert(space.clone(), closed);
    let mut world = World::new(Plan {
        real: vec![0],
        policy,
        ..Plan::default()
    });
    let client = world.client(1);
    world.out(&client, 1, task(1), &[0]);
    let list = ClientBody::List {
        space,
        template: any("task"),
        after: None,
    };
    let answer = world.ask(&client, 0, list);
    let is_refused = matches!(answer, Some(ReplyBody::Refused(Refused::Forbidden(_))));
    assert!(is_refused, "{answer:?}");
}

/// Listing a whole space takes one template for each length. If each needed an index, they would evict all others of the client.
#[test]
fn crowds_wildcards_of_all_lengths_share_one_index() {
    let mut world = World::with_real(&[0]);
    let client = world.client(1);
    for length in 1..=20 {
        write(
            &mut world,
            &client,
            length,
            Tuple(vec![Field::Bool(true); length as usize]),
            None,
        );
    }
    for length in 0..=64 {
        let template = Template(vec![Pattern::Any; length]);
        let answer = world.ask(&client, 0, read(template, ReadMode::Rd));
        let Some(ReplyBody::Found { candidates, .. }) = answer else {
            panic!("length {length} has no answer at once: {answer:?}");
        };
        assert_eq!(candidates.len(), usize::from((1..=20).contains(&length)));
    }
}
