//! Attacks on what readers conclude. A reader must not miss an entry that a swap replaced,
//! must not conclude "none" from replicas that were empty at different moments, and must not return
//! an entry that was taken. A [`colluder`] helps the attacker.

use std::sync::atomic::Ordering;

use bts_core::client::{Op, Outcome};
use bts_core::consensus::certificate::VoteKind;
use bts_core::message::{ClientBody, PeerMessage, ReplyBody};

use super::Schedule;
use super::attackers::cluster_with_liar;
use super::colluder::{self, COLLUDER};
use super::steps::run_attack;
use crate::adversary::misbehavior::Misbehavior::{Agree, FalseAck, FalseJournal, NeverMatch};
use crate::adversary::{Adversaries, FaultKind};
use crate::kit::messages::{found, uncontested};
use crate::kit::node::{Envelope, Message, Node, replica};
use crate::kit::rng::Rng;
use crate::sim::Interception;
use crate::sim::cluster::{Cluster, list, out, read, space, swap, take, template, tuple};
use crate::sim::setup::Setup;

pub(super) const ALL: &[Schedule] = schedules![
    a1_swap_half_seen,
    swap_between_rounds,
    none_before_a_take,
    b3_late_empty,
    none_of_two_moments,
    read_of_few,
    read_after_fast_take,
    read_after_recovered_take,
    reads_during_indexing,
    listing_after_a_fast_swap,
    listing_beside_a_replica_with_longer_pages,
    listings_beside_a_forger,
    a7_replacement_is_written_back_with_its_decision
];

/// Delays all messages between correct replicas, except votes.
fn let_only_votes_pass(c: &mut Cluster) -> Interception {
    c.world.hold(|f| {
        is_between_correct(f) && !matches!(f.message, Message::Peer(PeerMessage::Votes(_)))
    })
}

fn is_between_correct(envelope: &Envelope) -> bool {
    let is_correct = |node: Node| matches!(node, Node::Replica(id) if id.0 != COLLUDER);
    is_correct(envelope.from) && is_correct(envelope.to)
}

/// Delivers everything that was delayed, and checks that the history is linearizable.
fn recover(c: &mut Cluster, held: impl IntoIterator<Item = Interception>) {
    held.into_iter().for_each(|held| c.world.release(held));
    c.heal();
    c.run_ms(3_000);
    c.check_history();
}

fn has_vote(envelope: &Envelope, wanted: VoteKind) -> bool {
    let Message::Peer(PeerMessage::Votes(batch)) = &envelope.message else {
        return false;
    };
    batch.votes.iter().any(|(kind, _)| *kind == wanted)
}

/// Lets a client swap `todo 1`, which s2 lacks, for `doing 1`. Only s0 applies the swap, and s1 has
/// voted for it. Returns the interception that causes this.
fn swap_at_one(c: &mut Cluster, swapper: usize) -> Interception {
    c.cut(Node::Client(swapper), replica(2));
    let commits = c
        .world
        .hold(|f| (f.from, f.to) == (replica(0), replica(1)) && has_vote(f, VoteKind::Commit));
    c.start(swapper, swap(template("todo *"), false, tuple("doing 1")));
    c.run_ms(200);
    commits
}

/// Writes a tuple, but never to this replica.
fn out_without(c: &mut Cluster, writer: usize, number: u16, words: &str) {
    let lost = c
        .world
        .lose(move |f| f.is("out") && f.to == replica(number));
    c.out(writer, tuple(words));
    c.world.release(lost);
}

/// Only s0 has applied a swap. One reader asks s0 and finds that the old tuple is removed. Then
/// another reader looks for the new tuple and asks all replicas but s0. It must not conclude that
/// there is none (A1). A reader that reaches s0 finds the new tuple at once, although the client of
/// the swap has crashed.
fn a1_swap_half_seen() {
    let (mut c, is_empty) = colluder::cluster();
    let [writer, swapper, one, other] = c.clients();
    let apart = let_only_votes_pass(&mut c);
    out_without(&mut c, writer, 2, "todo 1");
    let commits = swap_at_one(&mut c, swapper);
    c.crash_client(swapper);
    is_empty.store(true, Ordering::Relaxed);
    c.cut(Node::Client(one), replica(1));
    assert_eq!(c.rdp(one, template("todo *")), None);
    c.cut(Node::Client(other), replica(0));
    c.start(other, read(template("doing *"), false));
    c.run_ms(100);
    assert!(c.rdp(writer, template("doing *")).is_some(), "s0 has it");
    recover(&mut c, [commits, apart]);
    assert_eq!(c.rdp(one, template("todo *")), None);
    assert!(c.rdp(one, template("doing *")).is_some());
    c.check_history();
}

/// Something matches all the time. s1 is empty when a reader asks it first. Before the reader asks
/// again, s1 votes for a swap whose replacement matches. Another reader sees that this swap has
/// happened. Then the only other match is taken.
fn swap_between_rounds() {
    let (mut c, is_empty) = colluder::cluster();
    let [writer, swapper, witness, taker, reader] = c.clients();
    let apart = let_only_votes_pass(&mut c);
    out_without(&mut c, writer, 2, "todo 1");
    out_without(&mut c, writer, 1, "doing 0");
    let asked = c
        .world
        .hold(move |f| f.is("read") && f.from == Node::Client(reader) && f.to == replica(2));
    is_empty.store(true, Ordering::Relaxed);
    c.cut(Node::Client(reader), replica(0));
    c.start(reader, read(template("doing *"), false));
    c.run_ms(10);
    let commits = swap_at_one(&mut c, swapper);
    c.cut(Node::Client(witness), replica(1));
    assert_eq!(c.rdp(witness, template("todo *")), None);
    is_empty.store(false, Ordering::Relaxed);
    c.cut(Node::Client(taker), replica(1));
    assert!(c.inp(taker, template("doing 0")).is_some());
    c.world.release(asked);
    c.run_ms(100);
    recover(&mut c, [commits, apart]);
}

/// s0 votes for the take request of a client that crashes. s0 must not tell a reader that nothing
/// matches: the entry is still there, and another client takes it later.
fn none_before_a_take() {
    let (mut c, is_empty) = colluder::cluster();
    let [writer, dead, reader, taker] = c.clients();
    let apart = c.world.hold(is_between_correct);
    out_without(&mut c, writer, 2, "prize 1");
    let lost = c.world.lose(|f| f.is("take") && f.to != replica(0));
    c.start(dead, take(template("prize *"), false));
    c.run_ms(20);
    c.crash_client(dead);
    c.world.discard(lost);
    is_empty.store(true, Ordering::Relaxed);
    c.cut(Node::Client(reader), replica(1));
    c.start(reader, read(template("prize *"), false));
    c.run_ms(100);
    is_empty.store(false, Ordering::Relaxed);
    c.start(taker, take(template("prize *"), false));
    c.run_ms(100);
    recover(&mut c, [apart]);
}

/// Something matches all the time, but each replica is empty at some moment. Two replicas report
/// "empty" before round 2 of the absence check, and the report of the third arrives late (B3).
fn b3_late_empty() {
    let (mut c, is_empty) = colluder::cluster();
    let [writer, reader, first, second] = c.clients();
    let apart = let_only_votes_pass(&mut c);
    out_without(&mut c, writer, 2, "job 1");
    let ask = |number: u16| {
        move |f: &Envelope| {
            f.is("read") && f.from == Node::Client(reader) && f.to == replica(number)
        }
    };
    let (asked, asked_last) = (c.world.hold(ask(0)), c.world.hold(ask(1)));
    let told_late = c
        .world
        .hold(move |f| f.is("found") && f.from == replica(2) && f.to == Node::Client(reader));
    is_empty.store(true, Ordering::Relaxed);
    let reading = c.start(reader, read(template("job *"), false));
    c.run_ms(10);
    is_empty.store(false, Ordering::Relaxed);
    out_without(&mut c, writer, 0, "job 2");
    c.cut(Node::Client(first), replica(2));
    assert!(c.inp(first, template("job 1")).is_some());
    c.world.release(asked);
    c.run_ms(4);
    out_without(&mut c, writer, 1, "job 3");
    c.cut(Node::Client(second), replica(0));
    assert!(c.inp(second, template("job 2")).is_some());
    c.world.release(asked_last);
    c.run_ms(10);
    assert!(!c.world.held(told_late).is_empty(), "s2 was empty");
    let round_2 = c.world.observer.coverage.count("still_empty");
    assert!(round_2 > 0, "round 2 is sent");
    c.world.release(told_late);
    c.run_ms(20);
    assert!(
        matches!(c.finish(reading), Outcome::Found(_)),
        "job 3 is there"
    );
    recover(&mut c, [apart]);
}

/// Something matches all the time. A reader hears that s2 was empty, and later that s0 and s1 are.
fn none_of_two_moments() {
    let (mut c, is_empty) = colluder::cluster();
    let [writer, reader, taker] = c.clients();
    let apart = let_only_votes_pass(&mut c);
    out_without(&mut c, writer, 2, "job 1");
    let asked = c.world.hold(move |f| {
        let is_early = f.to == replica(2) || f.to == replica(COLLUDER);
        f.is("read") && f.from == Node::Client(reader) && !is_early
    });
    is_empty.store(true, Ordering::Relaxed);
    c.start(reader, read(template("job *"), false));
    c.run_ms(10);
    is_empty.store(false, Ordering::Relaxed);
    out_without(&mut c, writer, 0, "job 2");
    c.cut(Node::Client(taker), replica(2));
    assert!(c.inp(taker, template("job 1")).is_some());
    c.world.release(asked);
    c.run_ms(20);
    recover(&mut c, [apart]);
}

/// Only s0 holds an entry that is being written. Before a reader returns this entry, it must make a
/// quorum hold it.
fn read_of_few() {
    let (mut c, is_empty) = colluder::cluster();
    let [writer, one, other] = c.clients();
    let apart = let_only_votes_pass(&mut c);
    let lost = c.world.lose(|f| f.is("out") && f.to != replica(0));
    c.start(writer, out(tuple("news 1")));
    c.run_ms(10);
    c.start(one, read(template("news *"), false));
    c.run_ms(50);
    is_empty.store(true, Ordering::Relaxed);
    c.cut(Node::Client(other), replica(0));
    c.start(other, read(template("news *"), false));
    c.run_ms(50);
    c.world.release(lost);
    recover(&mut c, [apart]);
}

/// All replicas have voted for a take request, whose client has left with the tuple, but no replica
/// has received the votes of others. The colluder names the entry to a reader.
fn read_after_fast_take() {
    let (mut c, _) = colluder::cluster();
    let [writer, taker, reader] = c.clients();
    let apart = c.world.hold(is_between_correct);
    c.out(writer, tuple("prize 1"));
    assert!(c.inp(taker, template("prize *")).is_some());
    c.cut(Node::Client(reader), replica(2));
    c.start(reader, read(template("prize *"), false));
    c.run_ms(40);
    recover(&mut c, [apart]);
}

/// s0, s1 and the faulty replica decide a take request in ballot 1. s1 has given no first vote. The
/// faulty replica names the entry to a reader that does not reach s0.
fn read_after_recovered_take() {
    run_attack(|s| {
        let item = s.item();
        let [taker, reader] = s.c.clients();
        let correct = [replica(1), replica(2)];
        s.c.world
            .lose(move |f| f.is("take") && correct.contains(&f.to));
        let taken = s.c.start(taker, take(template("prize *"), false));
        s.advance_ms(50);
        let won = s.take_of(taker);
        let promises = s.promises(&item, 1, &[&won], [0, 1], &won);
        let statement = s.statement(&item, 1, &won);
        let decision = s.lead_ballot(&statement, &promises, &[&won], &[0, 1]);
        s.decide(&decision.expect("the only take request"), &won, &[0]);
        let is_take = |asked: &ClientBody| matches!(asked, ClientBody::Take(_));
        s.reply(taker, is_take, ReplyBody::Won);
        s.c.finish(taken);
        s.c.cut(Node::Client(reader), replica(0));
        s.c.start(reader, read(template("prize *"), false));
        s.advance_ms(10);
        let named = found(vec![uncontested(item.id, item.content, None)]);
        let is_read = |asked: &ClientBody| matches!(asked, ClientBody::Read(_));
        s.reply(reader, is_read, named);
        s.advance_ms(100);
        s.c.heal();
        Some(())
    });
}

/// A client reads 20 tuples at once, each with its own template. The first read makes the replicas
/// begin an index for all of these templates, to which they add one entry at a time. The other
/// reads arrive before the index is complete. They must find their tuples too.
fn reads_during_indexing() {
    let mut setup = Setup::fault_free(4, 1);
    setup.limits.index_chunk = 1;
    let mut c = Cluster::of(setup, &[]);
    let [writer, reader] = c.clients();
    let jobs: Vec<_> = (0..20).map(|number| format!("job {number}")).collect();
    for job in &jobs {
        c.out(writer, tuple(job));
    }
    let reads: Vec<_> = jobs
        .iter()
        .map(|job| c.start(reader, read(template(job), false)))
        .collect();
    reads.into_iter().for_each(|read| drop(c.finish(read)));
    c.check_history();
}

/// A7: a swap of `x` to `y` is decided, but only s0 knows, and the client has crashed. A reader
/// finds `y` at s0. It writes back the whole decision to s2, which has `x`. So nobody finds `x`
/// afterwards, even if s0 is cut off.
fn a7_replacement_is_written_back_with_its_decision() {
    let mut c = cluster_with_liar(&[Agree, FalseAck, NeverMatch]);
    let [writer, reader, swapper] = c.clients();
    c.out(writer, tuple("x 1"));
    c.world
        .lose(move |f| f.from == Node::Client(swapper) && f.to == replica(2));
    // s1 receives first votes. Otherwise it would not help to decide.
    let lost = c.world.lose(|f| {
        let helps = f.to == replica(1) && has_vote(f, VoteKind::First);
        matches!(f.from, Node::Replica(_)) && [replica(1), replica(2)].contains(&f.to) && !helps
    });
    c.start_swap(swapper, template("x *"), tuple("y 1"));
    c.run_ms(500);
    c.crash_client(swapper);
    assert!(c.rdp(reader, template("y *")).is_some());
    c.isolate(0);
    c.world.release(lost);
    assert_eq!(c.rdp(reader, template("x *")), None, "x was taken");
    c.check_history();
}

/// One report is enough to list the replacement of a swap. One replica has longer pages, so it also
/// reports replacements that belong to later parts of the listing. The reader returns each only
/// once.
fn listing_beside_a_replica_with_longer_pages() {
    let mut setup = Setup::fault_free(4, 1);
    let configuration = setup.configuration();
    let options = setup.replica_options(&configuration, 0);
    let long =
        FaultKind::Liar(Vec::new()).machine(options, Adversaries::new(configuration), Rng::new(7));
    setup.limits.page_entries = 2;
    let mut c = Cluster::with(setup, vec![(0, long)]);
    let [writer, reader] = c.clients();
    for number in 0..6 {
        c.out(writer, tuple("todo 1"));
        let doing = tuple(&format!("doing {number}"));
        let swapping = c.start_swap(writer, template("todo 1"), doing);
        c.finish(swapping);
    }
    c.run_ms(1_000);
    let (mut listed, mut next) = (0, Some(None));
    while let Some(after) = next {
        let part = c.start(reader, list(template("doing *"), after));
        let Outcome::Listed(part) = c.finish(part) else {
            panic!("the listing has failed");
        };
        listed += part.found.len();
        next = part.end.map(Some);
    }
    assert_eq!(listed, 6, "a listing returns each entry once");
}

/// s0 withholds and forges contents as the source (R-4.6b), and forges outlines (R-4.6c). Its other
/// misbehavior has no effect here.
fn listings_beside_a_forger() {
    let mut setup = Setup::fault_free(4, 1);
    setup.limits.small_page_bytes = 0;
    let configuration = setup.configuration();
    let options = setup.replica_options(&configuration, 0);
    let forger = FaultKind::Liar(vec![(FalseJournal, 1000)]);
    let forger = forger.machine(options, Adversaries::new(configuration), Rng::new(7));
    let mut c = Cluster::with(setup, vec![(0, forger)]);
    let [writer, reader] = c.clients();
    let mut written = Vec::from_iter((0..12).map(|number| tuple(&format!("job {number}"))));
    for tuple in &written {
        c.out(writer, tuple.clone());
    }
    written.sort();
    c.run_ms(100);
    for _ in 0..8 {
        let outlines = Op::ListOutlines {
            space: space(),
            template: template("job *"),
            after: None,
            fields: 2,
        };
        for op in [list(template("job *"), None), outlines] {
            let listing = c.start(reader, op);
            let Outcome::Listed(part) = c.finish(listing) else {
                panic!("the listing has failed");
            };
            let mut listed = Vec::from_iter(part.found.into_iter().map(|found| found.tuple));
            listed.sort();
            assert_eq!(listed, written);
        }
    }
    c.check_history();
}

/// A client has decided its swap with first votes, but no replica knows that yet. A listing that
/// begins now must contain the replacement.
fn listing_after_a_fast_swap() {
    let mut c = Cluster::of(Setup::fault_free(4, 1), &[]);
    let [writer, reader] = c.clients();
    c.out(writer, tuple("todo 1"));
    c.run_ms(1_000);
    let between_replicas = c.world.hold(|f| matches!(f.message, Message::Peer(_)));
    let swapping = c.start_swap(writer, template("todo 1"), tuple("doing 1"));
    c.finish(swapping);
    let listing = c.start(reader, list(template("doing *"), None));
    c.run_ms(100);
    c.world.release(between_replicas);
    let listed = c.finish(listing);
    assert!(
        matches!(&listed, Outcome::Listed(part) if part.found.len() == 1),
        "{listed:?}"
    );
}
