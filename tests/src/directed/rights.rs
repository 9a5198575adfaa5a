//! Take requests that replicas must not vote for, because the client has no right to them or did
//! not sign them (A3, A4, E6).

use bts_core::client::Outcome;
use bts_core::configuration::{Allow, SpacePolicy};
use bts_core::consensus::ballot::proposer;
use bts_core::content::TakeRequest;
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{Ballot, ReplicaId, Seq, Session, TakeNumber, VersionId};

use super::Schedule;
use super::attackers::{FAULTY, Item, send_promise};
use super::scenario::{BALLOT_TIMEOUT_MS, Scenario};
use super::steps::run_attack;
use super::waiting::SOON_MS;
use crate::kit::node::replica;
use crate::sim::cluster::{Cluster, space, take, template, tuple};
use crate::sim::setup::{Setup, public};

pub(super) const ALL: &[Schedule] = schedules![
    take_by_another,
    take_by_nobody,
    entry_not_held,
    a4_policy,
    e6_inp_without_the_right_to_take_ends,
    e6_swap_without_the_right_to_write_ends
];

/// Returns a take request in the name of a correct client, signed by a malicious one.
fn impersonated_take(s: &mut Scenario, item: &Item) -> SignedBytes {
    let victim = s.c.client();
    let payload = TakeRequest {
        generation: 0,
        client: public(&s.c.world.setup.client_key(victim)),
        session: Session(victim as u64 + 1),
        number: TakeNumber(0),
        id: item.id.clone(),
        content: item.content,
        replacement: None,
    };
    s.clients[0].forge.sign_take(&payload)
}

/// Lets the faulty replica and a malicious client show replicas a take request. After several
/// ballots, the entry must still be there.
fn try_to_decide(s: &mut Scenario, item: &Item, take: &SignedBytes) {
    s.connect(&[0, 1, 2]);
    s.ask_votes(take, &[0, 1, 2]);
    s.announce_takes(item, 1, &[take], &[0, 1, 2]);
    s.c.run_ms(10_000);
    assert_entry_is_present(s);
}

fn assert_entry_is_present(s: &mut Scenario) {
    s.connect(&[0, 1, 2]);
    let reader = s.c.client();
    let found = s.c.rdp(reader, template("prize *"));
    assert!(
        found.is_some(),
        "no client took the entry, but it is missing"
    );
}

/// A malicious client signs a take request that names a correct one.
fn take_by_another() {
    run_attack(|s| {
        let item = s.item();
        let take = impersonated_take(s, &item);
        try_to_decide(s, &item, &take);
        Some(())
    });
}

/// A take request in the name of a correct client, with a wrong signature.
fn take_by_nobody() {
    run_attack(|s| {
        let item = s.item();
        let take = impersonated_take(s, &item);
        let payload: TakeRequest =
            bts_core::codec::decode_payload(&take.payload).expect("a take request");
        let signer = payload.client;
        try_to_decide(s, &item, &SignedBytes { signer, ..take });
        Some(())
    });
}

/// A take request of the entry that a correct client will write next, with an invented content. The
/// proposer of ballot 1 is the faulty replica in one run, and a correct one in the other. The
/// correct client can still write and take this entry.
fn entry_not_held() {
    for ballot_of in [FAULTY, 0] {
        run_attack(|s| {
            let size = s.c.world.configuration.size();
            let mut item = s.clients[0].item(1, "bogus 1");
            let writer = loop {
                let client = s.c.client();
                let key = public(&s.c.world.setup.client_key(client));
                item.id = VersionId::written(space(), key, Session(client as u64 + 1), Seq(0));
                if proposer(size, &item.id, Ballot(1)) == ReplicaId(ballot_of) {
                    break client;
                }
            };
            let take = s.take(0, 0, &item, None);
            let votes = s.ask_votes(&take, &[0, 1, 2]);
            if let Some(decision) = s.certify(&votes, true) {
                s.decide(&decision, &take, &[0, 1, 2]);
            }
            claim_vote(s, &item, &take);
            let id = s.c.out(writer, tuple("prize 1"));
            assert_eq!(id, item.id, "the id was guessed");
            assert_entry_is_present(s);
            assert!(s.c.inp(writer, template("prize *")).is_some());
            Some(())
        });
    }
}

/// The faulty replica names a take request in its promise, and proposes it. The client of this take
/// request has no right to take (A4). Correct replicas do not promise or vote for the take request.
/// A client with the right can take the entry.
fn a4_policy() {
    // The two malicious clients come first.
    let entitled = 2;
    let s = &mut Scenario::of(restricted(entitled, |rights| &mut rights.take));
    assert_eq!(s.c.client(), entitled);
    let item = s.item();
    let take = s.take(1, 0, &item, None);
    let signs = s.c.record(|f| {
        let binds = ["promise", "votes", "voted"].iter().any(|kind| f.is(kind));
        (binds && f.from != replica(FAULTY)).then(|| f.message.kind())
    });
    propose_forbidden(s, &item, &take);
    claim_vote(s, &item, &take);
    assert_eq!(*signs.lock().expect("one thread"), Vec::<&str>::new());
    assert_entry_is_present(s);
    assert!(s.c.inp(entitled, template("prize *")).is_some());
    s.c.check_history();
}

fn propose_forbidden(s: &mut Scenario, item: &Item, take: &SignedBytes) -> Option<()> {
    s.announce_takes(item, 1, &[take], &[0, 1, 2]);
    s.advance_ms(3_000);
    let lie = s.false_promise(item, 1, None, &[take]);
    let [one, two] = [0, 1].map(|number| s.promise_of(number, item, 1));
    let statement = s.statement(item, 1, take);
    let decision = s.lead_ballot(&statement, &[one?, two?, lie], &[take], &[0, 1, 2])?;
    s.decide(&decision, take, &[0, 1, 2]);
    Some(())
}

/// Connects the correct replicas, and sends them a take request. The faulty replica reports in a
/// promise that it has voted for the take request.
fn claim_vote(s: &mut Scenario, item: &Item, take: &SignedBytes) {
    s.connect(&[0, 1, 2]);
    let signer = s.signer_of(take);
    s.clients[signer].send_take(&mut s.c, item, take, &[0, 1, 2]);
    let promise = s.false_promise(item, 1, Some(take), &[take]);
    send_promise(&mut s.c, promise, &[take], &[0, 1, 2]);
    s.advance_ms(20 * BALLOT_TIMEOUT_MS);
}

/// E6: a client that may read but not take calls `inp`. The operation ends soon, and the entry
/// stays.
fn e6_inp_without_the_right_to_take_ends() {
    let mut c = Cluster::of(restricted(0, |rights| &mut rights.take), &[FAULTY]);
    let [entitled, other] = c.clients();
    c.out(entitled, tuple("x 1"));
    let handle = c.start(other, take(template("x *"), false));
    c.run_ms(SOON_MS);
    assert!(!c.is_open(handle), "the operation does not end");
    assert!(!matches!(c.finish(handle), Outcome::Taken(..)));
    assert!(c.inp(entitled, template("x *")).is_some());
    c.check_history();
}

/// E6: a client that may take but not write calls `swapp`. All replicas refuse its take request
/// because of the replacement. The operation ends with the reason, and the entry stays.
fn e6_swap_without_the_right_to_write_ends() {
    let mut c = Cluster::of(restricted(0, |rights| &mut rights.insert), &[FAULTY]);
    let [entitled, other] = c.clients();
    c.out(entitled, tuple("x 1"));
    let handle = c.start_swap(other, template("x *"), tuple("y 1"));
    c.run_ms(SOON_MS);
    assert!(!c.is_open(handle), "the operation does not end");
    assert!(matches!(c.finish(handle), Outcome::Refused(_)));
    assert!(c.inp(other, template("x *")).is_some(), "it may take");
    c.check_history();
}

/// Returns a setup in which only this client has the right that `right` selects.
fn restricted(client: usize, right: fn(&mut SpacePolicy) -> &mut Allow) -> Setup {
    let mut setup = Setup::fault_free(4, 1);
    let mut rights = SpacePolicy::default();
    *right(&mut rights) = Allow::Keys([public(&setup.client_key(client))].into());
    setup.policy.spaces.insert(space(), rights);
    setup
}
