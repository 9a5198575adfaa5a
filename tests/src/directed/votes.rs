//! Votes that reach only some replicas, and clients that compete. Whatever the faulty replica does,
//! each take request must end, and only one client may win an entry.

use std::collections::BTreeSet;

use bts_core::client::Outcome;
use bts_core::consensus::certificate::VoteKind;
use bts_core::crypto::sign::SignedBytes;
use bts_core::message::{ClientBody, PeerMessage, ReplyBody};
use bts_core::replica::Input;

use super::Schedule;
use super::attackers::{FAULTY, send_as_faulty};
use super::steps::run_attack;
use crate::adversary::forge::first_statement;
use crate::kit::node::{Node, replica};
use crate::sim::cluster::{Cluster, read, take, template, tuple};

pub(super) const ALL: &[Schedule] = schedules![
    clients_compete,
    won_by_few,
    vote_for_one_replica_only,
    applied_by_one,
    discarded_too_early
];

/// Returns the latest take request that a client sent to the faulty replica.
fn take_heard(c: &mut Cluster) -> SignedBytes {
    let heard = c.heard(FAULTY).into_iter().rev();
    let mut takes = heard.filter_map(|heard| match heard {
        Input::Client(_, request) => match request.body {
            ClientBody::Take(request) => Some(request.take),
            _ => None,
        },
        _ => None,
    });
    takes
        .next()
        .expect("clients send a take request to all replicas")
}

/// Lets a client take `prize *`, while the faulty replica sends its first vote to these replicas
/// only. Returns the take request and its outcome.
fn take_with_vote_for(c: &mut Cluster, taker: usize, to: &[u16]) -> (SignedBytes, Outcome) {
    let taken = c.start(taker, take(template("prize *"), false));
    c.run_ms(5);
    let take = take_heard(c);
    let statement = first_statement(&c.world.configuration, &take).expect("a take request");
    let vote = c.forge(FAULTY).votes(vec![(VoteKind::First, statement)]);
    send_as_faulty(c, to, &PeerMessage::Votes(vote));
    (take, c.finish(taken))
}

/// Two clients send their take requests of one entry at the same moment. Only one of them may win.
fn clients_compete() {
    let mut c = Cluster::new(4, 1, &[]);
    let [writer, one, other] = c.clients();
    c.out(writer, tuple("prize 1"));
    let takes = c.world.hold(|f| f.is("take"));
    let ends = [one, other].map(|client| c.start(client, take(template("prize *"), false)));
    c.run_ms(400);
    let clients = c.world.held(takes).iter().map(|f| f.from);
    let clients: BTreeSet<_> = clients.collect();
    assert_eq!(clients.len(), 2, "both clients try");
    c.world.release(takes);
    ends.into_iter().for_each(|end| drop(c.finish(end)));
    c.check_history();
}

/// s0 and s1 vote for the take request of one client, and s2 for that of another. The faulty
/// replica tells the first client that it has won, and has the replicas decide for the other client
/// in ballot 1.
fn won_by_few() {
    run_attack(|s| {
        let item = s.item();
        let clients = s.c.clients::<2>();
        let takes = s.c.world.hold(|f| f.is("take") && f.to != replica(FAULTY));
        let ends = clients.map(|client| s.c.start(client, take(template("prize *"), false)));
        s.advance_ms(400);
        let held = s.c.world.held(takes).to_vec();
        s.c.world.discard(takes);
        let [one, other] = clients.map(Node::Client);
        let wanted = held.into_iter().filter(|f| {
            if f.to == replica(2) {
                f.from == other
            } else {
                f.from == one
            }
        });
        wanted.for_each(|envelope| s.c.world.send(envelope));
        s.advance_ms(20);
        let [a, b] = clients.map(|client| s.take_of(client));
        for lie in [ReplyBody::Voted, ReplyBody::Won] {
            s.reply(
                clients[0],
                |asked| matches!(asked, ClientBody::Take(_)),
                lie,
            );
        }
        let promises = s.promises(&item, 1, &[&b], [0, 2], &b);
        let statement = s.statement(&item, 1, &b);
        let decision = s.lead_ballot(&statement, &promises, &[&a, &b], &[0, 2]);
        s.decide(&decision.expect("a free choice"), &b, &[0, 1, 2]);
        ends.into_iter().for_each(|end| drop(s.c.finish(end)));
        Some(())
    });
}

/// The faulty replica sends its first vote to one replica only, and is silent otherwise. That
/// replica decides at once. The client and the other replicas must finish too.
fn vote_for_one_replica_only() {
    let mut c = Cluster::new(4, 1, &[FAULTY]);
    let [writer, taker, reader] = c.clients();
    for number in 0..FAULTY {
        c.out(writer, tuple("prize 1"));
        c.run_ms(20);
        take_with_vote_for(&mut c, taker, &[number]);
        assert_eq!(c.rdp(reader, template("prize *")), None);
    }
    c.check_history();
}

/// s0 has decided a take request with the vote of the faulty replica. s1 and s2 have not received
/// the votes of s0, so they begin a recovery. s0 must give them the decision, as the two alone
/// cannot finish.
fn applied_by_one() {
    let mut c = Cluster::new(4, 1, &[FAULTY]);
    let [writer, taker, reader] = c.clients();
    c.out(writer, tuple("prize 1"));
    c.world
        .lose(|f| f.from == replica(0) && (f.is("votes") || f.is("applied")));
    take_with_vote_for(&mut c, taker, &[0]);
    assert_eq!(c.rdp(reader, template("prize *")), None);
    c.check_history();
}

/// s0 and s1 have applied a decision, and s2 has not. The faulty replica tells s0 that it has
/// applied the decision too, so s0 garbage-collects it. Then the faulty replica is silent. s2 must
/// get the decision from s1, or reads never end.
fn discarded_too_early() {
    let mut c = Cluster::new(4, 1, &[FAULTY]);
    let [writer, taker, reader] = c.clients();
    let id = c.out(writer, tuple("prize 1"));
    let dropped = c
        .world
        .lose(|f| f.to == replica(2) && matches!(f.from, Node::Replica(_)));
    let (take, _) = take_with_vote_for(&mut c, taker, &[0, 1]);
    let statement = first_statement(&c.world.configuration, &take).expect("a take request");
    let applied = PeerMessage::Applied {
        after: 0,
        items: vec![(1, id, statement.hash)],
        durable: Default::default(),
    };
    send_as_faulty(&mut c, &[0], &applied);
    // With its next request, the client tells the replicas that it knows the outcome.
    c.start(taker, read(template("nothing *"), false));
    c.run_ms(1_000);
    c.crash_client(taker);
    c.world.discard(dropped);
    assert_eq!(c.rdp(reader, template("prize *")), None);
    c.check_history();
}
