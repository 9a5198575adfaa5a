//! Schedules after which an operation could wait forever (marks A9, B, D and E).

use bts_core::client::Outcome;
use bts_core::configuration::{Allow, Policy, SpacePolicy};
use bts_core::ids::{Ballot, ReplicaId, TakeNumber};
use bts_core::message::{ClientBody, PeerMessage, Proposal, ReadMode, ReadRequest, TakeRequest};
use bts_tests::adversary::forge;
use bts_tests::adversary::misbehavior::Misbehavior;
use bts_tests::adversary::scripted_replica::Heard;
use bts_tests::kit::node::{Flight, Message, Node, replica};
use bts_tests::kit::tuples::anything;
use bts_tests::sim::Interception;
use bts_tests::sim::cluster::{Cluster, out, space, take, template, tuple};
use bts_tests::sim::setup::Setup;

use crate::support::{
    Entry, MaliciousClient, beside, beside_an_accomplice, number_owned_by, overhear, promise_of_s3,
    promise_to_all, say,
};

/// Time limit for an operation when nothing hinders it any more, in milliseconds.
const SOON_MS: u64 = 2_000;

/// A9: three replicas name an entry before they have stored it, and its writer crashes. A client begins to take the entry. Then
/// the replicas lose it in a power failure. The client has the only copy, and must send it to them.
#[test]
fn a9_entry_lost_by_replicas_can_still_be_taken() {
    let setup = Setup {
        sync_us: (20_000, 20_000),
        ..Setup::calm(4, 1)
    };
    let mut c = Cluster::of(setup, &[]);
    let (writer, taker) = (c.client(), c.client());
    c.isolate(3);
    c.start(writer, out(tuple("x 1")));
    c.run_ms(5);
    c.crash_client(writer);
    let handle = c.start(taker, take(template("x *"), false));
    c.run_ms(5);
    for number in 0..3 {
        c.world.cut_power(ReplicaId(number));
    }
    c.run_ms(50);
    for number in 0..3 {
        c.world.restart_replica(ReplicaId(number));
    }
    c.run_ms(SOON_MS);
    assert!(!c.is_open(handle), "it waits for what nobody else has");
    assert!(matches!(c.finish(handle), Outcome::Taken(..)));
    c.check_history();
}

/// B1: s3 promises very high ballots, or always a slightly higher one than the others. A contested Take is still decided soon,
/// because one replica cannot make others enter a ballot.
#[test]
fn b1_one_replica_cannot_raise_ballots() {
    for ahead in [u32::MAX, 60, 2] {
        let mut c = Cluster::new(4, 1, &[3]);
        let taker = c.client();
        let mut attacker = MaliciousClient::join(&mut c);
        let entry = attacker.entry(&c, 1, tuple("x 1"));
        attacker.write(&mut c, &entry, &[0, 1, 2]);
        let request = attacker.take(&entry, 1, None);
        attacker.tell(&mut c, 0, ClientBody::Take(request.clone()));
        let handle = c.start(taker, take(template("x *"), false));
        for round in 0..20 {
            let ballot = ahead.saturating_add(round);
            let promise = promise_of_s3(&c, &entry, ballot, &request, false);
            promise_to_all(&mut c, &promise, &request);
            c.run_ms(SOON_MS / 20);
        }
        assert!(!c.is_open(handle), "still open with ballots {ahead} ahead");
        c.check_history();
    }
}

/// B2: a faulty client sends a Take to s0 only, and crashes. s3 claims that it has voted for this Take too. Others can still read
/// and take the entry.
#[test]
fn b2_take_of_a_crashed_client_does_not_block_others() {
    let mut c = beside(
        &[Misbehavior::FalseStatus, Misbehavior::Agree],
        Policy::default(),
    );
    let (reader, taker) = (c.client(), c.client());
    let mut attacker = MaliciousClient::join(&mut c);
    let entry = attacker.entry(&c, 1, tuple("x 1"));
    attacker.write(&mut c, &entry, &[0, 1, 2]);
    let request = attacker.take(&entry, 1, None);
    attacker.tell(&mut c, 0, ClientBody::Take(request));
    c.run_ms(30);
    c.world.crash_client(attacker.node);
    let read = c.start(
        reader,
        bts_tests::sim::cluster::read(template("x *"), false),
    );
    let taken = c.start(taker, take(template("x *"), false));
    c.run_ms(SOON_MS);
    assert!(!c.is_open(read), "the reader waits");
    assert!(!c.is_open(taken), "the taker waits");
    c.check_history();
}

/// B3 (i): s3 always reports an entry that was taken long ago. The client still returns None.
#[test]
fn b3_i_none_although_one_replica_reports_an_old_entry() {
    let mut c = beside(&[Misbehavior::Full], Policy::default());
    let client = c.client();
    for number in 0..5 {
        c.out(client, tuple(&format!("x {number}")));
        assert!(c.inp(client, template("x *")).is_some());
    }
    let handle = c.start(client, take(template("x *"), false));
    c.run_ms(SOON_MS);
    assert_eq!(c.finish(handle), Outcome::None);
    c.check_history();
}

/// B3 (ii): the answer of s2 to round 1 is late, and s3 does not answer round 2. The client sends round 2 again, also to s2.
#[test]
fn b3_ii_none_although_a_replica_stops_responding() {
    let mut c = Cluster::new(4, 1, &[]);
    let client = c.client();
    let slow = c.world.hold(|f| f.from == replica(2) && f.is("found"));
    c.world
        .lose(|f| f.from == replica(3) && f.is("empty since"));
    let handle = c.start(client, take(template("x *"), false));
    c.run_ms(30);
    assert!(c.is_open(handle));
    c.world.release(slow);
    c.run_ms(SOON_MS);
    assert_eq!(c.finish(handle), Outcome::None);
    c.check_history();
}

/// B3 (iii): at every moment, one of the entries `x`, `y` and `z` is present. But the read reaches s0, s1 and s2 at different
/// moments, at which each of them holds no match. The answer of s1 arrives when round 2 was already sent. The client must not
/// return None, because there was no moment at which nothing matched.
#[test]
fn b3_iii_no_none_if_a_match_was_always_present() {
    let mut c = beside_an_accomplice();
    let reader = c.client();
    let question = |c: &mut Cluster, to: u16| {
        c.world
            .hold(move |f| f.from == Node::Client(reader) && f.to == replica(to) && f.is("read"))
    };
    let (to_s0, to_s1) = (question(&mut c, 0), question(&mut c, 1));
    let answer = c
        .world
        .hold(move |f| f.from == replica(1) && f.to == Node::Client(reader) && f.is("found"));
    write_except(&mut c, "x 1", 2);
    let handle = c.start(
        reader,
        bts_tests::sim::cluster::read(template("* 1"), false),
    );
    c.run_ms(10);
    write_except(&mut c, "y 1", 1);
    take_for_good(&mut c, "x *");
    c.world.release(to_s1);
    c.run_ms(10);
    write_except(&mut c, "z 1", 0);
    take_for_good(&mut c, "y *");
    assert!(!c.world.held(answer).is_empty(), "s1 was empty");
    c.world.release(to_s0);
    c.run_until("round 2 is sent", |world| {
        world.observer.coverage.count("still empty") > 0
    });
    c.world.release(answer);
    assert!(matches!(c.finish(handle), Outcome::Found(_)), "z is there");
    c.check_history();
}

/// Writes a tuple to all replicas except one.
fn write_except(c: &mut Cluster, words: &str, never_to: u16) {
    let writer = c.client();
    c.world
        .lose(move |f| f.from == Node::Client(writer) && f.to == replica(never_to));
    c.out(writer, tuple(words));
    c.crash_client(writer);
}

/// Takes a tuple, and waits until all replicas that hold it know.
fn take_for_good(c: &mut Cluster, words: &str) {
    let taker = c.client();
    assert!(c.inp(taker, template(words)).is_some());
    c.run_ms(10);
}

/// B3 (iv): the connections end between round 1 and round 2, and the absence checks with them. The client repeats round 1, and
/// then returns None.
#[test]
fn b3_iv_none_after_lost_connections() {
    let mut c = Cluster::new(4, 1, &[3]);
    let client = c.client();
    let round_2 = c.world.hold(|f| f.is("still empty"));
    let handle = c.start(client, take(template("x *"), false));
    c.run_ms(20);
    for number in 0..3 {
        c.world.reset((Node::Client(client), replica(number)));
    }
    c.run_ms(100);
    c.world.release(round_2);
    c.run_ms(SOON_MS);
    assert_eq!(c.finish(handle), Outcome::None);
    c.check_history();
}

/// B4: a faulty key has fifty blocked `in`s that never take. Another client still gets each entry for which it waits.
#[test]
fn b4_blocked_ins_that_never_take_do_not_starve_others() {
    let mut c = Cluster::new(4, 1, &[]);
    let (writer, worker) = (c.client(), c.client());
    let mut attacker = MaliciousClient::join(&mut c);
    for start in 0..50 {
        for to in 0..4 {
            let read = ReadRequest {
                space: space(),
                template: anything(2),
                mode: ReadMode::In,
                start,
                candidates: 4,
                full: ReplicaId(0),
            };
            attacker.tell(&mut c, to, ClientBody::Read(read));
        }
    }
    for number in 0..6 {
        let waiting = c.start(worker, take(template("x *"), true));
        c.run_ms(50);
        c.out(writer, tuple(&format!("x {number}")));
        c.run_ms(SOON_MS);
        assert!(!c.is_open(waiting), "the mute ones have it all");
    }
    c.check_history();
}

/// D1: s2 is cut off for an hour, and knows a Take that is not decided. When it is back, the Take is decided soon, because s2 has
/// not entered high ballots alone.
#[test]
fn d1_take_is_decided_soon_after_a_long_partition() {
    let mut c = Cluster::new(4, 1, &[3]);
    let (writer, taker, reader) = (c.client(), c.client(), c.client());
    c.out(writer, tuple("x 1"));
    c.world.lose(|f| f.is("take") && f.to != replica(2));
    let handle = c.start(taker, take(template("x *"), false));
    c.run_ms(5);
    c.crash_client(taker);
    c.isolate(2);
    c.run_ms(3_600_000);
    assert!(c.is_open(handle));
    c.heal();
    let read = c.start(reader, take(template("x *"), false));
    c.run_ms(SOON_MS);
    assert!(!c.is_open(read), "an hour alone, and now an hour together");
    c.check_history();
}

/// E3: s0 and s1 enter ballot 1, whose owner is s3. s3 sends its proposal to s2 only, and nothing afterwards. s2 gives a prepare
/// vote, and so enters the ballot. It must also send a promise, because s0 and s1 need one to go on.
#[test]
fn e3_replica_that_enters_by_a_proposal_also_promises() {
    let mut c = Cluster::new(4, 1, &[3]);
    let reader = c.client();
    let mut attacker = MaliciousClient::join(&mut c);
    let seq = number_owned_by(&c, &attacker.forge, 3);
    let entry = attacker.entry(&c, seq, tuple("x 1"));
    attacker.write(&mut c, &entry, &[0, 1, 2]);
    c.run_ms(10);
    let slow = c.world.hold(|f| f.is("promise") && f.to == replica(2));
    let request = attacker.take(&entry, 1, None);
    for to in [0, 1] {
        attacker.tell(&mut c, to, ClientBody::Take(request.clone()));
    }
    c.run_until("s0 and s1 promise", |world| {
        world.observer.coverage.count("promise") >= 6
    });
    c.run_ms(10);
    let proposal = proposal_of_s3(&mut c, &entry, &request);
    say(&mut c, 3, 2, PeerMessage::Propose(proposal));
    c.world.crash_client(attacker.node);
    c.run_ms(20);
    c.world.release(slow);
    c.run_ms(SOON_MS);
    let read = c.start(
        reader,
        bts_tests::sim::cluster::read(template("x *"), false),
    );
    c.run_ms(SOON_MS);
    assert!(!c.is_open(read), "nobody can go on");
    c.check_history();
}

/// Returns a proposal of s3 with the promises of s0 and s1, and one of its own.
fn proposal_of_s3(c: &mut Cluster, entry: &Entry, request: &TakeRequest) -> Proposal {
    let hash = forge::take_hash_of(&c.world.configuration, &request.take);
    let mut promises = std::collections::BTreeMap::new();
    for heard in c.heard(3) {
        if let Heard::Peer(from, PeerMessage::Promise { promise, .. }) = heard {
            promises.insert(from, promise);
        }
    }
    assert_eq!(promises.len(), 2, "s0 and s1 promised");
    let own = promise_of_s3(c, entry, 1, request, true);
    Proposal {
        id: entry.id.clone(),
        ballot: Ballot(1),
        hash,
        promises: promises.into_values().chain([own]).collect(),
        takes: vec![request.take.clone()],
    }
}

/// E4: one `in` waits for a long time, while its session continues to take tuples. A blocked `in` has no number, so all earlier
/// Takes can be settled.
#[test]
fn e4_blocked_in_does_not_delay_settling() {
    let mut c = Cluster::new(4, 1, &[]);
    let client = c.client();
    let settled = overhear(&mut c, move |f| match &f.message {
        Message::Request(request) if f.from == Node::Client(client) => Some(request.settled_below),
        _ => None,
    });
    let waiting = c.start(client, take(template("never *"), true));
    for number in 0..200 {
        c.out(client, tuple(&format!("x {number}")));
        assert!(c.inp(client, template("x *")).is_some(), "take {number}");
        let settled = settled.lock().expect("one thread").iter().max().copied();
        assert!(settled >= Some(TakeNumber(number)), "{settled:?}");
    }
    assert!(c.is_open(waiting));
    c.out(client, tuple("never 1"));
    assert!(matches!(c.finish(waiting), Outcome::Taken(..)));
    c.check_history();
}

/// E5: `x` is taken, but s2 does not know it. The taker has crashed, and s3 is silent. When s2 connects to s0 and s1 again, it
/// learns from their streams of decisions that `x` is gone. There is no anti-entropy in this test.
#[test]
fn e5_missed_decision_is_found_through_streams() {
    let (mut c, reader, deaf) = missed_by_s2();
    c.run_ms(60_000);
    c.world.discard(deaf);
    c.world.lose(move |f| {
        let asks = ["read", "still empty"].iter().any(|kind| f.is(kind));
        f.to == replica(2) && f.from == Node::Client(reader) && !asks
    });
    c.world
        .lose(|f| f.is("range digest") || f.is("range contents"));
    for other in [0, 1] {
        c.world.reset((replica(2), replica(other)));
        c.world.reset((replica(other), replica(2)));
    }
    assert_none_soon(&mut c, reader);
}

/// E5: the same without streams. s2 names `x` to a reader, which tells it that `x` is gone. Then s2 asks the others.
#[test]
fn e5_missed_decision_is_found_through_readers() {
    let (mut c, reader, deaf) = missed_by_s2();
    c.world.discard(deaf);
    c.world.lose(|f| {
        let by_themselves = ["applied", "range digest", "range contents"];
        by_themselves.iter().any(|kind| f.is(kind))
    });
    assert_none_soon(&mut c, reader);
}

/// Creates a cluster in which a client has taken `x` and crashed. s2 does not know it, and receives only the messages of one
/// reader.
fn missed_by_s2() -> (Cluster, usize, Interception) {
    let mut c = beside(&[Misbehavior::Agree, Misbehavior::Boast], Policy::default());
    let (writer, taker, reader) = (c.client(), c.client(), c.client());
    c.out(writer, tuple("x 1"));
    c.run_ms(20);
    let is_other = move |f: &Flight| f.to == replica(2) && f.from != Node::Client(reader);
    let deaf = c.world.lose(is_other);
    // s3 does not announce the decision either. Otherwise the others could forget it.
    c.world.lose(|f| f.is("applied") && f.from == replica(3));
    assert!(c.inp(taker, template("x *")).is_some());
    c.run_ms(20);
    c.crash_client(taker);
    c.isolate(3);
    (c, reader, deaf)
}

fn assert_none_soon(c: &mut Cluster, reader: usize) {
    let handle = c.start(reader, take(template("x *"), false));
    c.run_ms(SOON_MS);
    assert!(!c.is_open(handle), "s2 was never told");
    assert_eq!(c.finish(handle), Outcome::None);
    c.check_history();
}

/// E6: a client that may read but not take calls `inp`. The operation ends soon, and the entry stays.
#[test]
fn e6_inp_without_the_right_to_take_ends() {
    let mut setup = Setup::calm(4, 1);
    let rights = SpacePolicy {
        take: Allow::Keys([bts_tests::sim::setup::public(&setup.client_key(0))].into()),
        ..SpacePolicy::default()
    };
    setup.policy.spaces.insert(space(), rights);
    let mut c = Cluster::of(setup, &[3]);
    let (entitled, other) = (c.client(), c.client());
    c.out(entitled, tuple("x 1"));
    let handle = c.start(other, take(template("x *"), false));
    c.run_ms(SOON_MS);
    assert!(!c.is_open(handle), "it waits for a right");
    assert!(!matches!(c.finish(handle), Outcome::Taken(..)));
    assert!(c.inp(entitled, template("x *")).is_some());
    c.check_history();
}

/// E6: a client that may take but not write calls `swapp`. All replicas refuse its Take because of the replacement. The operation
/// ends with the reason, and the entry stays.
#[test]
fn e6_swap_without_the_right_to_write_ends() {
    let mut setup = Setup::calm(4, 1);
    let rights = SpacePolicy {
        insert: Allow::Keys([bts_tests::sim::setup::public(&setup.client_key(0))].into()),
        ..SpacePolicy::default()
    };
    setup.policy.spaces.insert(space(), rights);
    let mut c = Cluster::of(setup, &[3]);
    let (entitled, other) = (c.client(), c.client());
    c.out(entitled, tuple("x 1"));
    let handle = c.start_swap(other, template("x *"), tuple("y 1"));
    c.run_ms(SOON_MS);
    assert!(!c.is_open(handle), "it waits for a right");
    assert!(matches!(c.finish(handle), Outcome::Refused(_)));
    assert!(c.inp(other, template("x *")).is_some(), "it may take");
    c.check_history();
}
