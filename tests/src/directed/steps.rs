//! Steps with which several attacks on one instance begin or end.

use bts_core::consensus::certificate::QuorumCertificate;
use bts_core::crypto::sign::SignedBytes;

use super::attackers::Item;
use super::scenario::{BALLOT_TIMEOUT_MS, Scenario};
use crate::sim::setup::Setup;

/// Runs an attack, which returns `None` as soon as a correct replica refuses a step. Then checks
/// that the replicas still agree.
pub(super) fn run_attack(attack: impl FnOnce(&mut Scenario) -> Option<()>) {
    let mut scenario = Scenario::of(Setup::fault_free(4, 1));
    attack(&mut scenario);
    scenario.end();
}

/// The state in which s0 and s1 have voted for `a`, and s0 and s2 have entered ballot 1.
pub(super) struct HalfVoted {
    pub(super) item: Item,
    pub(super) a: SignedBytes,
    pub(super) b: SignedBytes,
    /// The first votes for `a` of s0, s1 and the faulty replica.
    pub(super) votes: QuorumCertificate,
    /// The promises of s0 and s2, and one of the faulty replica that reports no vote.
    pub(super) promises: [SignedBytes; 3],
}

pub(super) fn half_voted(s: &mut Scenario) -> HalfVoted {
    let item = s.item();
    let (b, a) = s.competing_takes(&item);
    s.ask_votes(&a, &[0]);
    s.announce_takes(&item, 1, &[&b], &[2]);
    // s1 learns of a take request later than the others, and so stays longer in ballot 0.
    s.advance_ms(BALLOT_TIMEOUT_MS / 2);
    let votes = s.ask_votes(&a, &[1]);
    let votes = s
        .certify(&votes, false)
        .expect("two and the faulty replica");
    let promises = promises_of(s, &item, [0, 2], &[&b]);
    HalfVoted {
        item,
        a,
        b,
        votes,
        promises,
    }
}

/// Lets two replicas enter ballot 1. Returns their promises, and one of the faulty replica without
/// votes and prepared certificates.
pub(super) fn promises_of(
    s: &mut Scenario,
    item: &Item,
    of: [u16; 2],
    takes: &[&SignedBytes],
) -> [SignedBytes; 3] {
    let [one, two] = s.enter_ballot(item, 1, takes, of);
    [one, two, s.false_promise(item, 1, None, takes)]
}

/// s0 and s1 vote for A. s0 and s2 enter ballot 1, where the faulty replica proposes B. After
/// `between`, s2 is asked to give its first vote to A. If s2 does so, A has all first votes.
pub(super) fn first_vote_after(
    s: &mut Scenario,
    between: impl FnOnce(&mut Scenario),
) -> Option<()> {
    let half = half_voted(s);
    let statement = s.statement(&half.item, 1, &half.b);
    let votes = s.propose(&statement, &half.promises, &[&half.a, &half.b], &[0, 1]);
    s.certify(&votes, false).expect("a free choice");
    between(s);
    let votes = s.ask_votes(&half.a, &[2]);
    let fast = s.certify(&votes, true)?;
    let commits = s.commit_votes(&statement, &[0, 1]);
    let other = s.certify(&commits, false)?;
    s.send_decisions((&fast, &half.a), (&other, &half.b));
    Some(())
}

/// s0 and s1 accept a prepared certificate of ballot 0 for A, and their commit votes decide. After
/// `between`, s0 and s2 enter ballot 1, where the faulty replica proposes B. The promise of s0 must
/// report the prepared certificate.
pub(super) fn prepared_carried_on(
    s: &mut Scenario,
    between: impl FnOnce(&mut Scenario),
) -> Option<()> {
    let item = s.item();
    let (b, a) = s.competing_takes(&item);
    s.ask_votes(&a, &[0, 1]);
    let before = s.statement(&item, 0, &a);
    let commits = s.commit_votes(&before, &[0, 1]);
    let one = s.certify(&commits, false).expect("nobody promised more");
    between(s);
    let promises = promises_of(s, &item, [0, 2], &[&b]);
    let statement = s.statement(&item, 1, &b);
    let other = s.lead_ballot(&statement, &promises, &[&a, &b], &[1, 2])?;
    s.send_decisions((&one, &a), (&other, &b));
    Some(())
}

/// s0 and s1 enter ballot 1. The faulty replica is its proposer. It proposes first A to them and
/// then B.
pub(super) fn propose_both(s: &mut Scenario, after_each: impl Fn(&mut Scenario)) -> Option<()> {
    let item = s.item();
    let (a, b) = s.competing_takes(&item);
    let promises = promises_of(s, &item, [0, 1], &[&a, &b]);
    for take in [&a, &b] {
        let statement = s.statement(&item, 1, take);
        s.propose(&statement, &promises, &[&a, &b], &[0, 1]);
        after_each(s);
    }
    Some(())
}

/// s0, s1 and the faulty replica decide A. After `between`, the faulty replica asks s0 and s2 to
/// decide B.
pub(super) fn decide_twice(s: &mut Scenario, between: impl FnOnce(&mut Scenario)) -> Option<()> {
    let item = s.item();
    // The entry becomes durable.
    s.advance_ms(30);
    let (b, a) = s.competing_takes(&item);
    let one = decide_slowly(s, &item, &a, &[0, 1])?;
    between(s);
    s.write(&item);
    let other = decide_slowly(s, &item, &b, &[0, 2])?;
    s.send_decisions((&one, &a), (&other, &b));
    Some(())
}

/// Lets these replicas and the faulty replica give first votes, accept them as a prepared
/// certificate, and give commit votes.
pub(super) fn decide_slowly(
    s: &mut Scenario,
    item: &Item,
    take: &SignedBytes,
    of: &[u16],
) -> Option<QuorumCertificate> {
    let votes = s.ask_votes(take, of);
    s.certify(&votes, false)?;
    let commits = s.commit_votes(&s.statement(item, 0, take), of);
    s.certify(&commits, false)
}
