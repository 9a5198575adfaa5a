//! Accidents and attacks that could stop progress forever. Each schedule ends with operations of
//! correct clients, which must end.

use std::sync::atomic::Ordering;

use bts_core::client::Outcome;
use bts_core::content::Content;
use bts_core::ids::ReplicaId;
use bts_core::message::{FetchReply, PeerMessage, RangeContents};
use bts_core::replica::Input;
use bts_core::time::Span;

use super::Schedule;
use super::attackers::send_as_faulty;
use super::colluder;
use crate::adversary::forge::content_hash;
use crate::kit::node::{Node, replica};
use crate::sim::cluster::{Cluster, read, space, swap, take, template, tuple};
use crate::sim::setup::Setup;

pub(super) const ALL: &[Schedule] = schedules![
    replacement_wakes,
    a5_later_version_first,
    collected_by_one,
    hole_nobody_tells_of,
    removal_nobody_tells_of,
    fetch_reply_with_a_forged_entry,
    removal_without_decision_closes_instance,
    rd_beside_swaps,
    reads_postpone_no_commit_vote,
    votes_lost_without_recovery,
    a5_disconnected_winner_learns_that_it_won
];

/// s2 misses a swap, and receives votes for the take request of the replacement. Then the others
/// garbage-collect the entry, and s2 removes both versions without their decisions. It must not go
/// on with the instance of the replacement, and its log must stay readable.
fn removal_without_decision_closes_instance() {
    let mut setup = Setup::fault_free(4, 1);
    setup.ballot_timeout = Span::from_millis(500);
    let mut c = Cluster::of(setup, &[]);
    let [one, other] = c.clients();
    c.out(one, tuple("x 1"));
    c.run_ms(50);
    let late = replica(2);
    let dropped = c.world.lose(move |f| f.to == late);
    c.swapp(one, template("x *"), tuple("y 1"));
    c.run_ms(100);
    let heard = ["votes", "fetch_reply", "collected", "decide"];
    let mostly_dropped = c
        .world
        .lose(move |f| f.to == late && !heard.iter().any(|kind| f.is(kind)));
    let mute = c
        .world
        .hold(move |f| f.from == late && [replica(0), replica(1)].contains(&f.to));
    let decides = c
        .world
        .hold(move |f| f.from == replica(3) && f.to == late && f.is("decide"));
    c.world.discard(dropped);
    c.inp(other, template("y *"));
    c.run_ms(80);
    for client in [one, other] {
        c.rdp(client, template("nothing *"));
    }
    c.run_ms(330);
    c.world.release(mute);
    c.run_ms(10);
    c.world.release(decides);
    c.world.discard(mostly_dropped);
    c.run_ms(3_000);
    c.world.crash_replica(ReplicaId(2));
    c.world.restart_replica(ReplicaId(2));
    c.run_ms(1_000);
    c.check_history();
}

/// A client waits for a tuple that another one swaps all the time.
fn rd_beside_swaps() {
    let mut c = Cluster::new(4, 1, &[]);
    let [swapper, reader] = c.clients();
    c.out(swapper, tuple("a 0"));
    let waiting = c.start(reader, read(template("b *"), true));
    c.run_ms(20);
    for number in 0..20 {
        c.swapp(swapper, template("* *"), tuple(&format!("b {number}")));
    }
    c.finish(waiting);
    c.check_history();
}

/// One replica is silent. A client reads entries while another client takes them. The reads must
/// not make the replicas wait longer for the votes of the silent one.
fn reads_postpone_no_commit_vote() {
    let mut setup = Setup::fault_free(4, 1);
    setup.ballot_timeout = Span::from_millis(200);
    let mut c = Cluster::of(setup, &[3]);
    let [taker, reader] = c.clients();
    for number in 0..20 {
        c.out(taker, tuple(&format!("x {number}")));
    }
    c.run_ms(1_000);
    let began = c.world.now_us();
    for number in 0..20 {
        let wanted = || template(&format!("x {number}"));
        let taking = c.start(taker, take(wanted(), false));
        while c.is_open(taking) {
            c.run_ms(5);
            c.start(reader, read(wanted(), false));
        }
    }
    let took_ms = (c.world.now_us() - began) / 1_000;
    assert!(took_ms < 1_500, "20 takes lasted {took_ms} ms");
    c.check_history();
}

/// One of three replicas has crashed. A client takes a tuple, but the votes that the other two send
/// each other are lost. With `f = 0` a recovery needs all three replicas. So unless the two repeat
/// their votes, a read that matches the tuple never ends.
fn votes_lost_without_recovery() {
    let mut c = Cluster::new(3, 0, &[]);
    let [writer, taker, reader] = c.clients();
    c.out(writer, tuple("prize 1"));
    c.world.crash_replica(ReplicaId(2));
    let votes = c.world.lose(|f| f.is("votes"));
    assert!(c.inp(taker, template("prize *")).is_some());
    c.run_ms(20);
    c.world.discard(votes);
    assert_eq!(c.rdp(reader, template("prize *")), None);
    c.check_history();
}

/// The replacement of a swap wakes a blocked `in`.
fn replacement_wakes() {
    let mut c = Cluster::new(4, 1, &[]);
    let [writer, waiter, swapper] = c.clients();
    c.out(writer, tuple("todo 1"));
    let blocked = c.start(waiter, take(template("doing *"), true));
    c.run_ms(20);
    c.swapp(swapper, template("todo *"), tuple("doing 1"));
    c.finish(blocked);
    c.check_history();
}

/// A client has won a swap and does not know it. s2 has missed this swap, and receives the next one
/// first. If s2 then told the winner that another client took the entry, as the faulty replica
/// does, the winner would believe that it has lost (A5).
fn a5_later_version_first() {
    let (mut c, denies) = colluder::denying_cluster();
    let [writer, winner, other, reader] = c.clients();
    c.out(writer, tuple("todo 1"));
    c.run_ms(20);
    let dropped = c.world.lose(|f| f.to == replica(2));
    let news = c
        .world
        .lose(move |f| f.to == Node::Client(winner) && f.is("won"));
    let won = c.start(winner, swap(template("todo *"), false, tuple("doing 1")));
    c.run_ms(200);
    for number in 0..2 {
        c.cut(replica(number), Node::Client(winner));
    }
    c.world.discard(news);
    c.swapp(other, template("doing *"), tuple("done 1"));
    // The reader finds the last tuple at s0 and the colluder only, and sends s2 the decision that
    // created it.
    let others = c
        .world
        .lose(move |f| f.to == replica(2) && f.from != Node::Client(reader));
    c.world.discard(dropped);
    c.cut(Node::Client(reader), replica(1));
    c.start(reader, read(template("done *"), false));
    c.run_ms(100);
    c.world.discard(others);
    denies.store(true, Ordering::Relaxed);
    c.run_ms(2_000);
    c.heal();
    c.finish(won);
    c.check_history();
}

/// s0 alone learns that a take request was decided, and that its client knows of it. s1 and s2 have
/// voted, but cannot decide without s0. So s0 must keep the decision.
fn collected_by_one() {
    let mut c = Cluster::new(4, 1, &[]);
    let [writer, taker, reader] = c.clients();
    c.out(writer, tuple("prize 1"));
    let apart = c.world.lose(|f| {
        let is_between_replicas = matches!((f.from, f.to), (Node::Replica(_), Node::Replica(_)));
        is_between_replicas && f.to != replica(0)
    });
    assert!(c.inp(taker, template("prize *")).is_some());
    // s0 receives the votes.
    c.run_ms(20);
    c.world.crash_replica(ReplicaId(3));
    // With its next request, the client tells the replicas that it knows the outcome.
    c.start(taker, read(template("nothing *"), false));
    c.run_ms(500);
    c.crash_client(taker);
    c.world.discard(apart);
    assert_eq!(c.rdp(reader, template("prize *")), None);
    c.check_history();
}

/// An `Out` does not reach s2, and no reader can write the entry back to s2. Later another replica
/// that has the entry crashes. By then s2 must have found the entry by anti-entropy.
fn hole_nobody_tells_of() {
    let mut c = Cluster::new(4, 1, &[]);
    let [writer, reader] = c.clients();
    c.run_ms(1_000);
    c.world
        .lose(|f| (f.is("out") || f.is("write_back")) && f.to == replica(2));
    c.out(writer, tuple("prize 1"));
    c.crash_client(writer);
    c.run_ms(10_000);
    c.world.crash_replica(ReplicaId(3));
    assert!(c.rdp(reader, template("prize *")).is_some());
    c.check_history();
}

/// A replica misses that an entry was taken, and neither the announcements of peers nor clients
/// tell it. It must find out by anti-entropy.
fn removal_nobody_tells_of() {
    let mut c = Cluster::new(4, 1, &[]);
    let [writer, taker, reader] = c.clients();
    c.out(writer, tuple("prize 1"));
    let dropped = c.world.lose(|f| f.to == replica(2));
    assert!(c.inp(taker, template("prize *")).is_some());
    c.crash_client(taker);
    c.run_ms(10_000);
    c.world
        .lose(|f| (f.is("removal_hint") || f.is("applied")) && f.to == replica(2));
    c.world.discard(dropped);
    c.run_ms(10_000);
    c.world.crash_replica(ReplicaId(3));
    assert_eq!(c.rdp(reader, template("prize *")), None);
    c.check_history();
}

/// The faulty replica answers anti-entropy with an entry that its writer never signed.
fn fetch_reply_with_a_forged_entry() {
    let mut c = Cluster::new(4, 1, &[3]);
    let reader = c.client();
    let stranger = c.world.setup.client_forge(&c.world.configuration, 0);
    let id = stranger.id(&space(), 1);
    let mut entry = stranger.entry(id.clone(), tuple("prize 1"));
    let hash = content_hash(&c.world.configuration, &entry);
    entry.signature.of_root[0] ^= 1;
    for _ in 0..40 {
        c.run_ms(250);
        for heard in c.heard(3) {
            let Input::Peer(to, PeerMessage::RangeDigest(asked)) = heard else {
                continue;
            };
            let items = vec![(id.clone(), hash)];
            let answer = RangeContents {
                from: asked.from,
                upto: asked.to,
                items: Some(items),
            };
            let fetched = FetchReply::Content(id.clone(), Content::Signed(entry.clone()));
            let statement = [
                PeerMessage::RangeContents(answer),
                PeerMessage::FetchReply(fetched),
            ];
            for message in statement {
                send_as_faulty(&mut c, &[to.0], &message);
                c.run_ms(5);
            }
        }
    }
    assert_eq!(c.rdp(reader, template("prize *")), None);
    c.check_history();
}

/// A5: s0, s1 and s2 vote for a swap, but the client receives no answer and is cut off. The
/// replicas decide the swap. When the client is back, it learns that it won, and does not swap
/// again.
fn a5_disconnected_winner_learns_that_it_won() {
    let mut c = Cluster::new(4, 1, &[3]);
    let [writer, swapper] = c.clients();
    c.out(writer, tuple("count 1"));
    let lost = c.world.lose(|f| f.is("voted") || f.is("won"));
    let handle = c.start_swap(swapper, template("count *"), tuple("count 2"));
    c.run_ms(10);
    for number in 0..4 {
        c.cut(replica(number), Node::Client(swapper));
    }
    c.run_ms(2_000);
    assert!(c.is_open(handle), "the client is cut off");
    let found = c.rdp(writer, template("count *")).expect("one of them");
    assert_eq!(found.tuple, tuple("count 2"), "decided without it");
    c.world.discard(lost);
    c.heal();
    assert!(matches!(c.finish(handle), Outcome::Swapped(..)));
    assert_eq!(c.rdp(writer, template("count 1")), None);
    c.check_history();
}
