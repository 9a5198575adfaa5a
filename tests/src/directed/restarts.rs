//! Power cuts. A replica that restarts is still bound by what it said before. The
//! attacks are those on one instance, with a power cut in the middle.

use bts_core::content::Content;
use bts_core::ids::ReplicaId;
use bts_core::message::{FetchReply, PeerMessage};

use super::Schedule;
use super::attackers::send_as_faulty;
use super::scenario::{BALLOT_TIMEOUT_MS, Scenario};
use super::steps::{
    decide_slowly, decide_twice, first_vote_after, prepared_carried_on, propose_both, run_attack,
};
use crate::sim::setup::Setup;

pub(super) const ALL: &[Schedule] = schedules![
    a9_vote_before_sync,
    a10_prepare_vote_lost,
    a11_first_vote_lost,
    a11_promise_lost,
    prepared_lost,
    power_cut_between_two_takes,
    a8_promise_after_disk_loss
];

/// A replica loses its disk and votes nevertheless (A8). This schedule must fail, which shows why
/// peers keep such a replica out.
pub const DISK_LOST: Schedule = Schedule::new("a8_disk_lost", a8_disk_lost);

/// How long a replica is without power. After the restart, it needs as long to connect.
const AWAY_MS: u64 = 30;

/// A sync that takes longer than an attacker waits for votes.
const SLOW_SYNC_US: u64 = 60_000;

/// Cuts the power of these replicas, and restarts them with what is on their disks.
pub(super) fn cut_power(s: &mut Scenario, of: &[u16]) {
    let ids: Vec<_> = of.iter().copied().map(ReplicaId).collect();
    ids.iter().for_each(|id| s.c.world.cut_power(*id));
    s.c.run_ms(AWAY_MS);
    ids.iter().for_each(|id| s.c.world.restart_replica(*id));
    s.c.run_ms(AWAY_MS);
}

/// All replicas vote for A. Their power fails. Then they are asked to vote for B.
fn a11_first_vote_lost() {
    run_attack(vote_twice);
}

/// As [`a11_first_vote_lost`], but the power fails before the first votes are durable.
fn a9_vote_before_sync() {
    let mut scenario = Scenario::of(Setup {
        sync_us: (SLOW_SYNC_US, SLOW_SYNC_US),
        ..Setup::fault_free(4, 1)
    });
    vote_twice(&mut scenario);
    scenario.end();
}

fn vote_twice(s: &mut Scenario) -> Option<()> {
    let item = s.item();
    // The entry becomes durable.
    s.advance_ms(2 * SLOW_SYNC_US / 1_000);
    let (b, a) = s.competing_takes(&item);
    let votes = s.ask_votes(&a, &[0, 1, 2]);
    let one = s.certify(&votes, true)?;
    cut_power(s, &[0, 1, 2]);
    let votes = s.ask_votes(&b, &[0, 1, 2]);
    let other = s.certify(&votes, true)?;
    s.send_decisions((&one, &a), (&other, &b));
    Some(())
}

/// The power of a replica fails after it has promised ballot 1. Then it is asked for its first
/// vote.
fn a11_promise_lost() {
    run_attack(|s| first_vote_after(s, |s| cut_power(s, &[2])));
}

/// The power of s0 and s1 fails after each proposal of the faulty replica. It makes two in one
/// ballot.
fn a10_prepare_vote_lost() {
    run_attack(|s| propose_both(s, |s| cut_power(s, &[0, 1])));
}

/// The power of a replica fails after it has accepted a prepared certificate. Its promise for
/// ballot 1 must report the certificate.
fn prepared_lost() {
    run_attack(|s| prepared_carried_on(s, |s| cut_power(s, &[0])));
}

/// s0, s1 and the faulty replica decide A. The power of s0 fails. Then the faulty replica asks s0
/// and s2 to decide B.
fn power_cut_between_two_takes() {
    run_attack(|s| decide_twice(s, |s| cut_power(s, &[0])));
}

/// As [`power_cut_between_two_takes`], but s0 restarts with an empty disk, and no peer notices.
fn a8_disk_lost() {
    run_attack(|s| {
        decide_twice(s, |s| {
            s.c.world.lose_disk(ReplicaId(0));
            cut_power(s, &[0]);
        })
    });
}

/// s0, s1 and the faulty replica decide A. Then s0 restarts with an empty disk. Its correct peers
/// refuse it, but the faulty replica accepts it, and asks for a promise. This promise would hide
/// the commit vote of s0, so that ballot 1 could decide B.
fn a8_promise_after_disk_loss() {
    let s = &mut Scenario::of(Setup::fault_free(4, 1));
    let item = s.item();
    let (b, a) = s.competing_takes(&item);
    decide_slowly(s, &item, &a, &[0, 1]).expect("q replicas vote");
    s.c.world.lose_log(ReplicaId(0), None, AWAY_MS * 1_000);
    s.advance_ms(BALLOT_TIMEOUT_MS);
    s.advance_ms(AWAY_MS);
    s.announce_takes(&item, 1, &[&b], &[0]);
    s.advance_ms(BALLOT_TIMEOUT_MS);
    let content = FetchReply::Content(item.id.clone(), Content::Signed(item.signed.clone()));
    send_as_faulty(&mut s.c, &[0], &PeerMessage::FetchReply(content));
    s.advance_ms(2 * BALLOT_TIMEOUT_MS);
    let promise = s.promise_of(0, &item, 1);
    assert_eq!(promise, None, "a replica that lost its disk stays silent");
}
