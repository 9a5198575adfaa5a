//! Attacks on one consensus instance that try to get two decisions. Most of them follow the
//! shortest path that the model check found with one rule broken. With all rules in force, a
//! correct replica refuses a step, and the attack ends there.

use bts_core::client::Outcome;
use bts_core::consensus::certificate::{QuorumCertificate, Statement, VoteKind};
use bts_core::content::{Content, Decision};
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::Ballot;
use bts_core::message::{ClientBody, PeerMessage};

use super::Schedule;
use super::attackers::{FAULTY, Item, MaliciousClient, send_as_faulty};
use super::restarts::cut_power;
use super::scenario::Scenario;
use super::steps::{
    first_vote_after, half_voted, prepared_carried_on, promises_of, propose_both, run_attack,
};
use crate::sim::cluster::{Cluster, swap, take, template, tuple};

pub(super) const ALL: &[Schedule] = schedules![
    fast_then_nothing,
    fast_then_rival,
    fast_then_too_few_promises,
    fast_then_promise_twice,
    prepared_as_decision,
    first_vote_too_late,
    prepared_below_promise,
    prepared_hidden_by_votes,
    prepared_not_told,
    prepared_replaced,
    two_prepared_certificates,
    commit_votes_on_a_lie,
    commit_votes_on_an_unsigned_vote,
    commit_votes_on_unequal_votes,
    prepared_by_all,
    prepared_twice,
    voter_counted_twice,
    votes_for_another,
    votes_of_another_ballot,
    decision_with_other_take,
    a3_takes_of_one_number,
    a2_only_one_take_of_two_contents_wins
];

/// A take request for which all replicas have voted, after which s0 and s1 have entered ballot 1.
struct Fast {
    item: Item,
    rival: SignedBytes,
    take: SignedBytes,
    decision: QuorumCertificate,
    promises: [SignedBytes; 2],
}

fn fast(s: &mut Scenario) -> Fast {
    let item = s.item();
    let (rival, take) = s.competing_takes(&item);
    let votes = s.ask_votes(&take, &[0, 1, 2]);
    let decision = s.certify(&votes, true).expect("all vote");
    let promises = s.enter_ballot(&item, 1, &[&take, &rival], [0, 1]);
    Fast {
        item,
        rival,
        take,
        decision,
        promises,
    }
}

/// All replicas vote for A. Then the faulty replica proposes B. `choose` gets the promises of s0,
/// s1 and the faulty replica, and returns those that the proposal contains. The promise of the
/// faulty replica reports a vote for B if `reports_b`, and otherwise no vote.
fn fast_then<const N: usize>(
    reports_b: bool,
    choose: impl Fn([SignedBytes; 3]) -> [SignedBytes; N],
) {
    run_attack(|s| {
        let fast = fast(s);
        let first = reports_b.then_some(&fast.rival);
        let lie = s.false_promise(&fast.item, 1, first, &[&fast.rival]);
        let [zero, one] = fast.promises;
        let statement = s.statement(&fast.item, 1, &fast.rival);
        let takes = [&fast.rival, &fast.take];
        let other = s.lead_ballot(&statement, &choose([zero, one, lie]), &takes, &[0, 2])?;
        s.send_decisions((&fast.decision, &fast.take), (&other, &fast.rival));
        Some(())
    });
}

/// Only 2 of 3 promises report A.
fn fast_then_nothing() {
    fast_then(false, |promises| promises);
}

fn fast_then_rival() {
    fast_then(true, |promises| promises);
}

fn fast_then_too_few_promises() {
    fast_then(false, |[zero, _, lie]| [zero, lie]);
}

/// The faulty replica replaces one promise by a second copy of its own.
fn fast_then_promise_twice() {
    fast_then(false, |[zero, _, lie]| [zero, lie.clone(), lie]);
}

/// A replica that has promised ballot 1 is asked for its first vote.
fn first_vote_too_late() {
    run_attack(|s| first_vote_after(s, |_| {}));
}

/// The faulty replica presents 3 first votes for A as a decision, while B is decided in ballot 1.
fn prepared_as_decision() {
    run_attack(|s| {
        let half = half_voted(s);
        let statement = s.statement(&half.item, 1, &half.b);
        let other = s.lead_ballot(&statement, &half.promises, &[&half.a, &half.b], &[0, 2])?;
        s.send_decisions((&other, &half.b), (&half.votes, &half.a));
        Some(())
    });
}

/// s1 and s2 receive 3 first votes for A after they have entered ballot 1, where B has its prepare
/// votes.
fn prepared_below_promise() {
    run_attack(|s| {
        let half = half_voted(s);
        let statement = s.statement(&half.item, 1, &half.b);
        let votes = s.propose(&statement, &half.promises, &[&half.a, &half.b], &[0, 1]);
        s.certify(&votes, false).expect("a free choice");
        let commits = s.commit_votes(&s.statement(&half.item, 0, &half.a), &[1, 2]);
        let one = s.certify(&commits, false)?;
        let commits = s.commit_votes(&statement, &[0, 1]);
        let other = s.certify(&commits, false)?;
        s.send_decisions((&one, &half.a), (&other, &half.b));
        Some(())
    });
}

/// A is decided after a prepared certificate of ballot 0 that s1 and s2 accept. The promises report
/// this certificate, but more first votes for B than for A.
fn prepared_hidden_by_votes() {
    run_attack(|s| {
        let item = s.item();
        let (b, a) = s.competing_takes(&item);
        s.ask_votes(&b, &[2]);
        s.ask_votes(&a, &[0, 1]);
        let commits = s.commit_votes(&s.statement(&item, 0, &a), &[1, 2]);
        let one = s.certify(&commits, false).expect("nobody promised more");
        let [zero, two] = s.enter_ballot(&item, 1, &[&a, &b], [0, 2]);
        let lie = s.false_promise(&item, 1, Some(&b), &[&b]);
        let statement = s.statement(&item, 1, &b);
        let other = s.lead_ballot(&statement, &[zero, two, lie], &[&a, &b], &[0, 1])?;
        s.send_decisions((&one, &a), (&other, &b));
        Some(())
    });
}

/// A is decided after a prepared certificate of ballot 0. The promise of a replica that accepted
/// this certificate must report it.
fn prepared_not_told() {
    run_attack(|s| prepared_carried_on(s, |_| {}));
}

/// B is decided in ballot 1. Then s1, which holds the prepared certificate for B, restarts and
/// receives 3 first votes for A.
fn prepared_replaced() {
    run_attack(|s| {
        let half = half_voted(s);
        let statement = s.statement(&half.item, 1, &half.b);
        let one = s.lead_ballot(&statement, &half.promises, &[&half.a, &half.b], &[0, 1]);
        let one = one.expect("a free choice");
        cut_power(s, &[1]);
        s.commit_votes(&s.statement(&half.item, 0, &half.a), &[1]);
        let promises = s.promises(&half.item, 3, &[&half.a, &half.b], [1, 2], &half.a);
        let after = s.statement(&half.item, 3, &half.a);
        let other = s.lead_ballot(&after, &promises, &[&half.a, &half.b], &[1, 2])?;
        s.send_decisions((&one, &half.b), (&other, &half.a));
        Some(())
    });
}

/// s0 accepts a prepared certificate of ballot 0 for A. B is decided in ballot 1. The promises for
/// ballot 3 report both certificates.
fn two_prepared_certificates() {
    run_attack(|s| {
        let item = s.item();
        let (b, a) = s.competing_takes(&item);
        s.ask_votes(&a, &[0, 1]);
        s.commit_votes(&s.statement(&item, 0, &a), &[0]);
        let promises = promises_of(s, &item, [1, 2], &[&b]);
        let statement = s.statement(&item, 1, &b);
        let one = s.lead_ballot(&statement, &promises, &[&a, &b], &[1, 2]);
        let one = one.expect("a free choice");
        let promises = s.promises(&item, 3, &[&a, &b], [0, 1], &a);
        let after = s.statement(&item, 3, &a);
        let other = s.lead_ballot(&after, &promises, &[&a, &b], &[0, 1])?;
        s.send_decisions((&one, &b), (&other, &a));
        Some(())
    });
}

/// s0 and s1 vote for A, and s2 for B. The faulty replica sends a vote for A to s0 and s1, whose
/// commit votes then decide A. In ballot 1, the faulty replica reports a vote for B. The promise of
/// s1 must prove that A may be decided.
fn commit_votes_on_a_lie() {
    run_attack(|s| {
        let item = s.item();
        let (a, b) = s.competing_takes(&item);
        s.ask_votes(&b, &[2]);
        s.ask_votes(&a, &[0, 1]);
        let commits = s.commit_votes(&s.statement(&item, 0, &a), &[0, 1]);
        let one = s.certify(&commits, false).expect("3 equal first votes");
        s.decide(&one, &a, &[0]);
        let [one, two] = s.enter_ballot(&item, 1, &[&a, &b], [1, 2]);
        let lie = s.false_promise(&item, 1, Some(&b), &[&b]);
        let statement = s.statement(&item, 1, &b);
        let other = s.lead_ballot(&statement, &[one, two, lie], &[&a, &b], &[1, 2])?;
        s.decide(&other, &b, &[1]);
        Some(())
    });
}

/// As [`commit_votes_on_a_lie`], but the faulty replica's vote for A has a wrong signature. s0 and
/// s1 must not count it, because they could not prove their prepared certificate.
fn commit_votes_on_an_unsigned_vote() {
    run_attack(|s| {
        let item = s.item();
        let (a, b) = s.competing_takes(&item);
        s.ask_votes(&b, &[2]);
        s.ask_votes(&a, &[0, 1]);
        let statement = s.statement(&item, 0, &a);
        let mut unsigned =
            s.c.forge(FAULTY)
                .votes(vec![(VoteKind::First, statement.clone())]);
        unsigned.signature[0] ^= 1;
        send_as_faulty(&mut s.c, &[0, 1], &PeerMessage::Votes(unsigned));
        s.relay_votes(VoteKind::First, &statement, &[0, 1]);
        s.advance_ms(300);
        let commits = s.votes(VoteKind::Commit, &statement);
        assert_eq!(
            commits.len(),
            1,
            "only the faulty replica gives a commit vote"
        );
        Some(())
    });
}

/// s0 and s1 vote for A, and s2 for B. The faulty replica sends s1 a vote for B, and then sends s0
/// and s1 a vote for A. So s0 alone gives a commit vote.
fn commit_votes_on_unequal_votes() {
    run_attack(|s| {
        let item = s.item();
        let (a, b) = s.competing_takes(&item);
        s.ask_votes(&b, &[2]);
        s.ask_votes(&a, &[0, 1]);
        s.deliver_votes(VoteKind::First, &s.statement(&item, 0, &b), &[1]);
        let commits = s.commit_votes(&s.statement(&item, 0, &a), &[0, 1]);
        assert!(
            s.certify(&commits, false).is_none(),
            "s1 knows 2 votes for A"
        );
        Some(())
    });
}

/// A take request with the prepare votes of all replicas in ballot 1, and without commit votes.
struct Prepared {
    item: Item,
    take: SignedBytes,
    votes: QuorumCertificate,
    /// The take request that is decided in ballot 3.
    rival: SignedBytes,
    decision: QuorumCertificate,
}

fn prepared(s: &mut Scenario) -> Prepared {
    let item = s.item();
    let (take, rival) = s.competing_takes(&item);
    let takes = [&take, &rival];
    let promises = promises_of(s, &item, [0, 1], &takes);
    let statement = s.statement(&item, 1, &take);
    let votes = s.propose(&statement, &promises, &takes, &[0, 1, 2]);
    let votes = s.certify(&votes, true).expect("a free choice");
    let promises = s.promises(&item, 3, &takes, [0, 1], &rival);
    let statement = s.statement(&item, 3, &rival);
    let decision = s.lead_ballot(&statement, &promises, &takes, &[0, 1]);
    Prepared {
        decision: decision.expect("no prepared certificate forbids it"),
        item,
        take,
        votes,
        rival,
    }
}

/// The faulty replica presents the prepare votes of all replicas for A as a decision. B is decided
/// in ballot 3.
fn prepared_by_all() {
    run_attack(|s| {
        let prepared = prepared(s);
        s.decide(&prepared.votes, &prepared.take, &[2]);
        s.decide(&prepared.decision, &prepared.rival, &[1]);
        Some(())
    });
}

/// The faulty replica makes two proposals in one ballot.
fn prepared_twice() {
    run_attack(|s| propose_both(s, |_| {}));
}

/// The faulty replica makes a decision of one vote, which it counts four times.
fn voter_counted_twice() {
    run_attack(|s| {
        let fast = fast(s);
        let statement = s.statement(&fast.item, 0, &fast.rival);
        let votes = s.votes(VoteKind::First, &statement);
        let all = votes.iter().cycle().take(4).cloned().collect::<Vec<_>>();
        let other = s.certify(&all, true)?;
        s.send_decisions((&fast.decision, &fast.take), (&other, &fast.rival));
        Some(())
    });
}

/// Returns the same votes with another statement.
fn relabel(
    certificate: &QuorumCertificate,
    change: impl FnOnce(&mut Statement),
) -> QuorumCertificate {
    let mut statement = Statement::from_payload(&certificate.payload).expect("a statement");
    change(&mut statement);
    QuorumCertificate {
        payload: statement.to_payload(0),
        ..certificate.clone()
    }
}

/// The faulty replica presents the votes for one take request as votes for another one.
fn votes_for_another() {
    run_attack(|s| {
        let fast = fast(s);
        let hash = s.hash(&fast.rival);
        let other = relabel(&fast.decision, |statement| statement.hash = hash);
        s.send_decisions((&fast.decision, &fast.take), (&other, &fast.rival));
        Some(())
    });
}

/// All replicas prepare A in ballot 1. B is decided in ballot 3. In its promise for ballot 5, the
/// faulty replica presents the votes of ballot 1 as a prepared certificate of ballot 4.
fn votes_of_another_ballot() {
    run_attack(|s| {
        let Prepared {
            item,
            take,
            votes,
            rival,
            decision,
        } = prepared(s);
        let takes = [&take, &rival];
        let [one, two] = s.enter_ballot(&item, 5, &takes, [1, 2]);
        let forged = relabel(&votes, |statement| statement.ballot = Ballot(4));
        let lie = s.false_promise_with_certificate(&item, 5, forged, &takes);
        let statement = s.statement(&item, 5, &take);
        let other = s.lead_ballot(&statement, &[one, two, lie], &takes, &[1, 2])?;
        s.send_decisions((&decision, &rival), (&other, &take));
        Some(())
    });
}

/// The faulty replica sends one decision with different take requests.
fn decision_with_other_take() {
    run_attack(|s| {
        let fast = fast(s);
        let take = s.take(1, 7, &fast.item, Some("other 1"));
        s.decide(&fast.decision, &fast.take, &[0]);
        s.decide(&fast.decision, &take, &[1]);
        Some(())
    });
}

/// One client signs two take requests with the same number and different replacements (A3). It
/// presents four first votes as a decision of each take request. The votes are all for one take
/// request, or half for each. In the end there must be one replacement, at all replicas.
fn a3_takes_of_one_number() {
    for is_split in [false, true] {
        run_attack(|s| {
            let item = s.item();
            let [one, other] = ["y 1", "y 2"].map(|words| s.take(0, 0, &item, Some(words)));
            let mut votes = s.ask_votes(&one, &[0, 1]);
            votes.retain(|vote| vote.replica.0 != FAULTY);
            let rest = s.ask_votes(if is_split { &other } else { &one }, &[2]);
            votes.extend(rest.into_iter().filter(|vote| vote.replica.0 >= 2));
            assert_eq!(votes.len(), 4, "each half votes for what it was sent");
            let certificate = s.certify(&votes, true).expect("four votes");
            s.decide(&certificate, &one, &[0]);
            s.decide(&certificate, &other, &[1]);
            for (take, to) in [(one, &[0, 1][..]), (other, &[2])] {
                let certificate = certificate.clone();
                let write_back = ClientBody::WriteBack {
                    id: item.id.next(),
                    content: Content::Replacement(Box::new(Decision { certificate, take })),
                };
                s.clients[0].ask(&mut s.c, to, &write_back);
            }
            s.connect(&[0, 1, 2]);
            s.advance_ms(3_000);
            let reader = s.c.client();
            let first = s.c.rdp(reader, template("y *"));
            assert_eq!(first, s.c.inp(reader, template("y *")));
            assert_eq!(s.c.rdp(reader, template("y *")), None, "one replacement");
            Some(())
        });
    }
}

/// A2: a faulty writer signs two contents with one id, and sends both to all replicas. Two clients
/// take one each. Only one of them wins, and both contents are removed.
fn a2_only_one_take_of_two_contents_wins() {
    for swaps in [false, true] {
        let mut c = Cluster::new(4, 1, &[]);
        let [one, other] = c.clients();
        let [mut attacker] = MaliciousClient::join(&mut c);
        for content in ["left 1", "right 1"] {
            let entry = attacker.item(1, content);
            attacker.write(&mut c, &entry, &[0, 1, 2, 3]);
        }
        c.run_ms(20);
        let take = |words| {
            if swaps {
                swap(template(words), false, tuple("put 1"))
            } else {
                take(template(words), false)
            }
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
