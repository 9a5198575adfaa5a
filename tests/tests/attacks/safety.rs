//! Schedules after which clients could get impossible answers (marks A).

use std::collections::BTreeMap;
use std::sync::Arc;

use bts_core::client::Outcome;
use bts_core::configuration::{Allow, SpacePolicy};
use bts_core::consensus::ballot::owner;
use bts_core::consensus::certificate::VoteKind;
use bts_core::content::{Content, Decision};
use bts_core::ids::{Ballot, EntryId, ReplicaId, Seq, Session};
use bts_core::message::{ClientBody, PeerMessage};
use bts_tests::adversary::forge;
use bts_tests::directed::restarts::DISK_LOST;
use bts_tests::kit::node::{Flight, Message, Node, replica};
use bts_tests::sim::Interception;
use bts_tests::sim::batch::quietly;
use bts_tests::sim::cluster::{Cluster, space, swap, template, tuple};
use bts_tests::sim::setup::{Setup, public};

use crate::support::{
    Entry, MaliciousClient, beside_an_accomplice, between_replicas_to, number_owned_by, overhear,
    promise_of_s3, promise_to_all,
};

/// A1: s0 and s1 hold an entry. A swap of it is decided, but only s0 knows, and the client of the swap has crashed. s2 never had
/// the entry, and s3 lies. If a reader does not find the old tuple, it must find the new one, although no other correct replica
/// has it.
#[test]
fn a1_reader_finds_the_old_or_the_new_tuple_of_a_swap() {
    let mut c = beside_an_accomplice();
    let (writer, reader) = (c.client(), c.client());
    c.world
        .lose(move |f| f.from == Node::Client(writer) && f.to == replica(2));
    c.out(writer, tuple("old 1"));
    let unheard = swap_that_only_s0_knows(&mut c, "old *", "new 1");
    assert_eq!(c.rdp(reader, template("old *")), None);
    assert!(c.rdp(reader, template("new *")).is_some(), "the other half");
    c.world.release(unheard);
    c.run_ms(1_000);
    assert_eq!(c.rdp(reader, template("old *")), None);
    assert!(c.rdp(reader, template("new *")).is_some());
    c.check_history();
}

/// Lets s0, s1 and the malicious s3 decide a swap, so that only s0 knows the decision. Then the client crashes. Returns the
/// interception of the messages to s1 and s2.
fn swap_that_only_s0_knows(c: &mut Cluster, wanted: &str, replacement: &str) -> Interception {
    let swapper = c.client();
    c.world
        .lose(move |f| f.from == Node::Client(swapper) && f.to == replica(2));
    // s1 receives first votes. Otherwise it would not help to decide.
    let unheard = c.world.lose(|f| {
        let helps = f.to == replica(1) && has_first_vote(f);
        between_replicas_to(f, &[1, 2]) && !helps
    });
    c.start_swap(swapper, template(wanted), tuple(replacement));
    c.run_ms(500);
    c.crash_client(swapper);
    unheard
}

fn has_first_vote(flight: &Flight) -> bool {
    match &flight.message {
        Message::Peer(PeerMessage::Votes(batch)) => {
            let mut kinds = batch.votes.iter().map(|(kind, _)| *kind);
            kinds.any(|kind| kind == VoteKind::First)
        }
        _ => false,
    }
}

/// A2: a faulty writer signs two contents with one id, and sends both to all replicas. Two clients take one each. Only one of
/// them wins, and both contents are gone.
#[test]
fn a2_only_one_take_of_two_contents_wins() {
    for swaps in [false, true] {
        let mut c = Cluster::new(4, 1, &[]);
        let (one, other) = (c.client(), c.client());
        let mut attacker = MaliciousClient::join(&mut c);
        for content in ["left 1", "right 1"] {
            let entry = attacker.entry(&c, 1, tuple(content));
            attacker.write(&mut c, &entry, &[0, 1, 2, 3]);
        }
        c.run_ms(20);
        let take = |words| match swaps {
            true => swap(template(words), false, tuple("put 1")),
            false => bts_tests::sim::cluster::take(template(words), false),
        };
        let handles = [
            c.start(one, take("left *")),
            c.start(other, take("right *")),
        ];
        let outcomes = handles.map(|handle| c.finish(handle));
        let won = outcomes.iter().filter(|outcome| **outcome != Outcome::None);
        assert_eq!(won.count(), 1, "{outcomes:?}");
        c.check_history();
    }
}

/// A3: a client signs two Takes with one number but different replacements, and sends each to half of the replicas. It makes one
/// certificate of all four votes, and writes back each replacement with this certificate. In the end there must be one
/// replacement, at all replicas.
#[test]
fn a3_two_takes_with_one_number_lead_to_one_replacement() {
    let mut c = Cluster::new(4, 1, &[]);
    let (writer, reader) = (c.client(), c.client());
    let outs = overhear(&mut c, |f| match &f.message {
        Message::Request(request) => match &request.body {
            ClientBody::Out { entry } => Some(entry.clone()),
            _ => None,
        },
        _ => None,
    });
    let id = c.out(writer, tuple("x 1"));
    let signed = outs.lock().expect("one thread")[0].clone();
    let entry = Entry {
        hash: forge::content_hash(&c.world.configuration, &signed),
        content: Content::Signed(signed),
        id,
    };
    let configuration = Arc::clone(&c.world.configuration);
    let votes = overhear(&mut c, move |f| match (f.from, &f.message) {
        (Node::Replica(voter), Message::Peer(PeerMessage::Votes(batch))) => {
            let votes = forge::votes_of(&configuration, voter, batch);
            let first = votes.into_iter().find(|vote| vote.kind == VoteKind::First);
            first.map(|vote| (voter, vote))
        }
        _ => None,
    });
    let mut attacker = MaliciousClient::join(&mut c);
    let takes = ["y 1", "y 1", "y 2", "y 2"];
    let takes = takes.map(|replacement| attacker.take(&entry, 1, Some(tuple(replacement))));
    for (to, take) in (0..).zip(&takes) {
        attacker.tell(&mut c, to, ClientBody::Take(take.clone()));
    }
    c.run_ms(10);
    let votes: BTreeMap<_, _> = votes.lock().expect("one thread").iter().cloned().collect();
    assert_eq!(votes.len(), 4, "each half votes for what it was sent");
    let votes: Vec<_> = votes.into_values().collect();
    let certificate = forge::certificate(&votes).expect("four votes");
    for (to, request) in (0..).zip(takes) {
        let decision = Decision {
            certificate: certificate.clone(),
            take: request.take,
        };
        let replacement = ClientBody::WriteBack {
            id: entry.id.next(),
            content: Content::Replacement(Box::new(decision)),
        };
        attacker.tell(&mut c, to, replacement);
    }
    c.run_ms(3_000);
    let first = c.rdp(reader, template("y *"));
    let taken = c.inp(reader, template("y *"));
    assert_eq!(first, taken);
    assert_eq!(
        c.rdp(reader, template("y *")),
        None,
        "the other put is nowhere"
    );
    c.check_history();
}

/// A4: a client without the right to take an entry signs a Take, and s3 supports it with a promise. Correct replicas do not
/// promise or vote for this Take. A client with the right can take the entry.
#[test]
fn a4_recovery_obeys_the_policy() {
    let mut setup = Setup::calm(4, 1);
    let rights = SpacePolicy {
        take: Allow::Keys([public(&setup.client_key(0))].into()),
        ..SpacePolicy::default()
    };
    setup.policy.spaces.insert(space(), rights);
    let mut c = Cluster::of(setup, &[3]);
    let entitled = c.client();
    let mut attacker = MaliciousClient::join(&mut c);
    let seq = number_owned_by(&c, &attacker.forge, 3);
    let entry = attacker.entry(&c, seq, tuple("x 1"));
    attacker.write(&mut c, &entry, &[0, 1, 2]);
    let signs = overhear(&mut c, |f| {
        let binding = ["promise", "votes", "voted"];
        let correct = f.from != replica(3);
        (correct && binding.iter().any(|kind| f.is(kind))).then(|| f.message.kind())
    });
    claim(&mut c, &mut attacker, &entry);
    assert_eq!(*signs.lock().expect("one thread"), Vec::<&str>::new());
    assert!(c.inp(entitled, template("x *")).is_some());
    c.check_history();
}

/// A4: a client signs a Take of an entry that another one will write next, with an invented content, and s3 supports it. The
/// other client can still write and take this entry.
#[test]
fn a4_take_before_the_entry_is_written_is_refused() {
    for ballot_of in [3, 0] {
        let mut c = Cluster::new(4, 1, &[3]);
        let size = c.world.configuration.size();
        let writer = loop {
            let client = c.client();
            let id = next_id(&c, client);
            if owner(size, &id, Ballot(1)) == ReplicaId(ballot_of) {
                break client;
            }
        };
        let mut attacker = MaliciousClient::join(&mut c);
        let entry = Entry {
            id: next_id(&c, writer),
            ..attacker.entry(&c, 1, tuple("bogus 1"))
        };
        claim(&mut c, &mut attacker, &entry);
        let id = c.out(writer, tuple("x 1"));
        assert_eq!(id, entry.id, "the id was guessed");
        assert!(c.inp(writer, template("x *")).is_some());
        c.check_history();
    }
}

fn next_id(c: &Cluster, client: usize) -> EntryId {
    let key = public(&c.world.setup.client_key(client));
    EntryId::written(space(), key, Session(client as u64 + 1), Seq(0))
}

/// Sends a Take to all correct replicas, and a promise of s3 that names it.
fn claim(c: &mut Cluster, attacker: &mut MaliciousClient, entry: &Entry) {
    let request = attacker.take(entry, 1, None);
    for to in 0..3 {
        attacker.tell(c, to, ClientBody::Take(request.clone()));
    }
    let promise = promise_of_s3(c, entry, 1, &request, true);
    promise_to_all(c, &promise, &request);
    c.run_ms(1_000);
}

/// A5: s0, s1 and s2 vote for a swap, but the client receives no answer and is cut off. The replicas decide the swap. When the
/// client is back, it learns that it won, and does not swap again.
#[test]
fn a5_disconnected_winner_learns_that_it_won() {
    let mut c = Cluster::new(4, 1, &[3]);
    let (writer, swapper) = (c.client(), c.client());
    c.out(writer, tuple("count 1"));
    let unheard = c.world.lose(|f| f.is("voted") || f.is("won"));
    let handle = c.start_swap(swapper, template("count *"), tuple("count 2"));
    c.run_ms(10);
    for number in 0..4 {
        c.cut(replica(number), Node::Client(swapper));
    }
    c.run_ms(2_000);
    assert!(c.is_open(handle), "it hears nothing");
    let found = c.rdp(writer, template("count *")).expect("one of them");
    assert_eq!(found.tuple, tuple("count 2"), "decided without it");
    c.world.discard(unheard);
    c.heal();
    assert!(matches!(c.finish(handle), Outcome::Swapped(_)));
    assert_eq!(c.rdp(writer, template("count 1")), None);
    c.check_history();
}

/// A7: a swap of `x` to `y` is decided, but only s0 knows, and the client has crashed. A reader finds `y` at s0. It writes back
/// the whole decision to s2, which has `x`. So nobody finds `x` afterwards, even if s0 is cut off.
#[test]
fn a7_replacement_is_written_back_with_its_decision() {
    let mut c = beside_an_accomplice();
    let (writer, reader) = (c.client(), c.client());
    c.out(writer, tuple("x 1"));
    let unheard = swap_that_only_s0_knows(&mut c, "x *", "y 1");
    assert!(c.rdp(reader, template("y *")).is_some());
    c.isolate(0);
    c.world.release(unheard);
    assert_eq!(c.rdp(reader, template("x *")), None, "what was taken");
    c.check_history();
}

/// A8: s0, s1 and s3 decide a Take. s0 loses its disk, and decides another Take with s2 and s3. This test shows that only the
/// programs prevent this: they keep such a replica out.
#[test]
fn a8_replica_that_votes_after_losing_its_disk_votes_twice() {
    let why = quietly(DISK_LOST.run).expect_err("nothing else keeps it from voting twice");
    assert!(why.contains("s0 votes for"), "{why}");
}
