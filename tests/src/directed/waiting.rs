//! Attacks after which an operation could wait for a long time (marks A9, B, D and E). The
//! operation must end within [`SOON_MS`].

use bts_core::client::Outcome;
use bts_core::ids::{ReplicaId, TakeNumber};
use bts_core::message::{ClientBody, ReadMode, ReadRequest};

use super::Schedule;
use super::attackers::{FAULTY, MaliciousClient, cluster_with_liar, promise, send_promise};
use super::scenario::take_all;
use super::steps::run_attack;
use crate::adversary::misbehavior::Misbehavior;
use crate::kit::node::{Envelope, Message, Node, replica};
use crate::kit::short_or_long;
use crate::kit::tuples::anything;
use crate::sim::Interception;
use crate::sim::cluster::{Cluster, out, read, space, take, template, tuple};
use crate::sim::setup::Setup;

pub(super) const ALL: &[Schedule] = schedules![
    a9_entry_lost_by_replicas_can_still_be_taken,
    b1_ballot_of_one,
    b2_take_of_a_crashed_client_does_not_block_others,
    r42c_none_although_one_replica_reports_an_old_entry,
    r42c_none_although_a_replica_stops_responding,
    r42c_none_after_lost_connections,
    late_empty_answer_does_not_erase_a_new_match,
    b4_blocked_ins_that_never_take_do_not_starve_others,
    d1_climbing_alone,
    e3_joined_by_propose,
    e4_blocked_in_does_not_delay_settling,
    e5_missed_decide,
    e5_missed_decision_is_found_through_streams,
    e5_missed_decision_is_found_through_readers
];

/// Time limit for an operation when nothing hinders it any more, in milliseconds.
pub(super) const SOON_MS: u64 = 2_000;

/// A9: three replicas name an entry before they have stored it, and its writer crashes. A client
/// begins to take the entry. Then the replicas lose it in a power failure. The client has the only
/// copy, and must send it to them.
fn a9_entry_lost_by_replicas_can_still_be_taken() {
    let setup = Setup {
        sync_us: (20_000, 20_000),
        ..Setup::fault_free(4, 1)
    };
    let mut c = Cluster::of(setup, &[]);
    let [writer, taker] = c.clients();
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
    assert!(!c.is_open(handle), "the client does not resend the entry");
    assert!(matches!(c.finish(handle), Outcome::Taken(..)));
    c.check_history();
}

/// B1: the faulty replica promises very high ballots, or always a slightly higher one than the
/// others. A take request is still decided soon, because one replica cannot make others enter a
/// ballot.
fn b1_ballot_of_one() {
    for (ahead, is_contested) in [(u32::MAX, false), (u32::MAX, true), (60, true), (2, true)] {
        let mut c = Cluster::new(4, 1, &[FAULTY]);
        let taker = c.client();
        let [mut attacker] = MaliciousClient::join(&mut c);
        let item = attacker.item(1, "x 1");
        attacker.write(&mut c, &item, &[0, 1, 2]);
        let rival = attacker.take(1, &item, None);
        let taking = is_contested.then(|| {
            attacker.send_take(&mut c, &item, &rival, &[0]);
            c.start(taker, take(template("x *"), false))
        });
        for round in 0..20 {
            let ballot = ahead.saturating_add(round);
            let promise = promise(&c, &item, ballot, None, None, &[&rival]);
            send_promise(&mut c, promise, &[&rival], &[0, 1, 2]);
            c.run_ms(SOON_MS / 20);
        }
        let is_open = taking.is_some_and(|handle| c.is_open(handle));
        assert!(!is_open, "still open with ballots {ahead} ahead");
        take_all(&mut c);
    }
}

/// B2: a faulty client sends a take request to s0 only, and crashes. s3 claims that it has voted
/// for this take request too. Others can still read and take the entry.
fn b2_take_of_a_crashed_client_does_not_block_others() {
    let mut c = cluster_with_liar(&[Misbehavior::FalseStatus, Misbehavior::Agree]);
    let [reader, taker] = c.clients();
    let [mut attacker] = MaliciousClient::join(&mut c);
    let entry = attacker.item(1, "x 1");
    attacker.write(&mut c, &entry, &[0, 1, 2]);
    let rival = attacker.take(1, &entry, None);
    attacker.send_take(&mut c, &entry, &rival, &[0]);
    c.run_ms(30);
    c.world.crash_client(attacker.node);
    let read = c.start(reader, read(template("x *"), false));
    let taken = c.start(taker, take(template("x *"), false));
    c.run_ms(SOON_MS);
    assert!(!c.is_open(read), "the reader waits");
    assert!(!c.is_open(taken), "the taker waits");
    c.check_history();
}

/// R-4.2c: s3 always reports an entry that was taken long ago. The client still returns None.
fn r42c_none_although_one_replica_reports_an_old_entry() {
    let mut c = cluster_with_liar(&[Misbehavior::AlwaysMatch]);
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

/// R-4.2c: the answer of s2 to round 1 is late, and s3 does not answer round 2. The client sends
/// round 2 again, also to s2.
fn r42c_none_although_a_replica_stops_responding() {
    let mut c = Cluster::new(4, 1, &[]);
    let client = c.client();
    let slow = c.world.hold(|f| f.from == replica(2) && f.is("found"));
    c.world
        .lose(|f| f.from == replica(3) && f.is("empty_since"));
    let handle = c.start(client, take(template("x *"), false));
    c.run_ms(30);
    assert!(c.is_open(handle));
    c.world.release(slow);
    c.run_ms(SOON_MS);
    assert_eq!(c.finish(handle), Outcome::None);
    c.check_history();
}

/// R-4.2c: the connections end between round 1 and round 2, and the absence checks with them. The
/// client repeats round 1, and then returns None.
fn r42c_none_after_lost_connections() {
    let mut c = Cluster::new(4, 1, &[3]);
    let client = c.client();
    let round_2 = c.world.hold(|f| f.is("still_empty"));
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

/// The empty answer to a waiting take or read arrives after the report of a later match. The client
/// asks again.
fn late_empty_answer_does_not_erase_a_new_match() {
    for waiting in [take(template("x *"), true), read(template("x *"), true)] {
        let mut c = Cluster::new(4, 1, &[]);
        let [writer, reader] = c.clients();
        let mut held = Vec::new();
        for from in (0..4).map(replica) {
            for kind in ["new_match", "found"] {
                held.push(c.world.hold(move |f| f.from == from && f.is(kind)));
            }
        }
        let handle = c.start(reader, waiting);
        c.run_ms(20);
        c.out(writer, tuple("x 1"));
        c.run_ms(20);
        // Each empty answer erases the report of its replica before the next report arrives.
        for messages in held {
            c.world.release(messages);
            c.world.run_for(10);
        }
        c.run_ms(SOON_MS);
        assert!(!c.is_open(handle), "the client has forgotten the match");
        c.check_history();
    }
}

/// B4: a malicious client has 50 blocked `in`s that never take. Another client still gets each
/// entry for which it waits.
fn b4_blocked_ins_that_never_take_do_not_starve_others() {
    let mut c = Cluster::new(4, 1, &[]);
    let [writer, worker] = c.clients();
    let [mut attacker] = MaliciousClient::join(&mut c);
    for start in 0..50 {
        let read = ReadRequest {
            space: space(),
            template: anything(2),
            mode: ReadMode::In,
            start,
            spread: 1,
            candidates: 4,
            full: ReplicaId(0),
        };
        attacker.ask(&mut c, &[0, 1, 2, 3], &ClientBody::Read(read));
    }
    for number in 0..6 {
        let waiting = c.start(worker, take(template("x *"), true));
        c.run_ms(50);
        c.out(writer, tuple(&format!("x {number}")));
        c.run_ms(SOON_MS);
        assert!(!c.is_open(waiting), "the attacker starves the worker");
    }
    c.check_history();
}

/// D1: a replica is cut off for minutes or for an hour, and knows a take request that is not
/// decided. When it is back, the take request is decided soon, because the replica has not entered
/// high ballots alone.
fn d1_climbing_alone() {
    let long_ms = short_or_long(600_000, 3_600_000);
    for (alone, away_ms, pause_ms) in [(0, 200_000, 1_000), (2, long_ms, 0)] {
        let mut c = Cluster::new(4, 1, &[FAULTY]);
        let [writer, dead, taker] = c.clients();
        c.out(writer, tuple("x 1"));
        c.world
            .lose(move |f| f.is("take") && f.to != replica(alone));
        let abandoned = c.start(dead, take(template("x *"), false));
        c.run_ms(5);
        c.crash_client(dead);
        c.isolate(alone);
        c.run_ms(away_ms);
        assert!(c.is_open(abandoned));
        c.heal();
        c.run_ms(pause_ms);
        let taking = c.start(taker, take(template("x *"), false));
        c.run_ms(SOON_MS);
        assert!(!c.is_open(taking), "s{alone} is too many ballots ahead");
        c.check_history();
    }
}

/// E3: s0 and s1 enter ballot 1, with or without first votes. The faulty replica is its proposer.
/// It sends its proposal to s2 only, and nothing afterwards. s2 gives a prepare vote, and so enters
/// the ballot. It must also send a promise, because s0 and s1 need one to go on.
fn e3_joined_by_propose() {
    for voters in [&[][..], &[0, 1]] {
        run_attack(|s| {
            let item = s.item();
            let take = s.take(0, 0, &item, None);
            s.ask_votes(&take, voters);
            let [one, two] = s.enter_ballot(&item, 1, &[&take], [0, 1]);
            assert_eq!(s.promise_of(2, &item, 1), None, "only s0 and s1 promised");
            let lie = s.false_promise(&item, 1, voters.first().map(|_| &take), &[&take]);
            let statement = s.statement(&item, 1, &take);
            s.propose(&statement, &[one, two, lie], &[&take], &[2]);
            s.c.crash_client(s.clients[0].node);
            s.connect(&[0, 1, 2]);
            s.c.run_ms(SOON_MS);
            let reader = s.c.client();
            let reading = s.c.start(reader, read(template("prize *"), false));
            s.c.run_ms(SOON_MS);
            assert!(!s.c.is_open(reading), "the instance is stuck");
            Some(())
        });
    }
}

/// E4: one `in` waits for a long time, while its session continues to take tuples. A blocked `in`
/// has no take number yet, so all earlier take requests can be settled.
fn e4_blocked_in_does_not_delay_settling() {
    let mut c = Cluster::new(4, 1, &[]);
    let client = c.client();
    let settled = c.record(move |f| match &f.message {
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

/// E5: `x` is taken while s2 receives nothing. Then the taker and another replica crash.
fn e5_missed_decide() {
    let mut c = Cluster::new(4, 1, &[]);
    let (reader, dropped) = take_without_s2(&mut c);
    c.world.crash_replica(ReplicaId(3));
    c.run_ms(100);
    c.world.discard(dropped);
    assert_eq!(c.rdp(reader, template("x *")), None);
    c.check_history();
}

/// E5: `x` is taken, but s2 does not know it. The taker has crashed, and s3 is silent. When s2
/// connects to s0 and s1 again, it learns from their streams of decisions that `x` is removed.
/// There is no anti-entropy in this test.
fn e5_missed_decision_is_found_through_streams() {
    let (mut c, reader, dropped) = missed_by_s2();
    c.run_ms(60_000);
    c.world.discard(dropped);
    c.world.lose(move |f| {
        let asks = ["read", "still_empty"].iter().any(|kind| f.is(kind));
        f.to == replica(2) && f.from == Node::Client(reader) && !asks
    });
    c.world
        .lose(|f| f.is("range_digest") || f.is("range_contents"));
    for other in [0, 1] {
        c.world.reset((replica(2), replica(other)));
        c.world.reset((replica(other), replica(2)));
    }
    assert_none_soon(&mut c, reader);
}

/// E5: the same without streams. s2 reports `x` to a reader, and the reader tells s2 that `x` is
/// removed. Then s2 asks the others.
fn e5_missed_decision_is_found_through_readers() {
    let (mut c, reader, dropped) = missed_by_s2();
    c.world.discard(dropped);
    c.world.lose(|f| {
        let by_themselves = ["applied", "range_digest", "range_contents"];
        by_themselves.iter().any(|kind| f.is(kind))
    });
    assert_none_soon(&mut c, reader);
}

/// Runs [`take_without_s2`] with a faulty replica, which is silent afterwards.
fn missed_by_s2() -> (Cluster, usize, Interception) {
    let mut c = cluster_with_liar(&[Misbehavior::Agree, Misbehavior::FalseAck]);
    // s3 does not announce the decision. Otherwise the others could garbage-collect it.
    c.world
        .lose(|f| f.is("applied") && f.from == replica(FAULTY));
    let (reader, dropped) = take_without_s2(&mut c);
    c.isolate(FAULTY);
    (c, reader, dropped)
}

/// Lets a client take `x` and crash. Returns a reader, and the interception that drops the messages
/// of all others to s2.
fn take_without_s2(c: &mut Cluster) -> (usize, Interception) {
    let [writer, taker, reader] = c.clients();
    c.out(writer, tuple("x 1"));
    c.run_ms(20);
    let is_other = move |f: &Envelope| f.to == replica(2) && f.from != Node::Client(reader);
    let dropped = c.world.lose(is_other);
    assert!(c.inp(taker, template("x *")).is_some());
    c.run_ms(20);
    c.crash_client(taker);
    (reader, dropped)
}

fn assert_none_soon(c: &mut Cluster, reader: usize) {
    let handle = c.start(reader, take(template("x *"), false));
    c.run_ms(SOON_MS);
    assert!(!c.is_open(handle), "s2 was never told");
    assert_eq!(c.finish(handle), Outcome::None);
    c.check_history();
}
