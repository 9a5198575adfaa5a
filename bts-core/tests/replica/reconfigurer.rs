//! Tests of the limits with which a stopped replica protects itself from a faulty peer.

use std::convert::Infallible;

use bts_core::configuration::{Policy, ReplicaInfo};
use bts_core::hash::{Digest, FileId};
use bts_core::limits::SIGNED_CHANGE_BYTES_MAX;
use bts_core::reconfiguration::{
    Action, Ballots, Cause, ChangeReply, ChangeRequest, Condition, ConfigurationChange, Input,
    Outputs, Reconfigurer, SignedChange, StoppedStatus, Stored, sign_snapshot,
};
use bts_core::time::{Span, Time};
use bts_test_signing::{CLUSTER, Keys, key, public};

const OPERATOR: u8 = 100;

/// The reconfigurer of s0, and a change with enough approvals.
struct Fixture {
    keys: Keys,
    machine: Reconfigurer,
    change: SignedChange,
    now: Time,
}

impl Fixture {
    fn serving(snapshot_limit: u64) -> Self {
        let policy = Policy {
            operators: [public(&key(OPERATOR))].into(),
            ..Policy::default()
        };
        let keys = Keys::of(0..4, 1, CLUSTER, 0, policy.clone(), None);
        let replica = ReplicaInfo {
            name: "paris".into(),
            address: "paris:7400".into(),
            key: keys.key(0),
        };
        let change = ConfigurationChange::new(&keys.configuration, vec![replica], 0, policy);
        let machine = Reconfigurer::new(key(0), keys.configuration.clone(), Stored::default());
        Self {
            machine: machine
                .expect("no transitions")
                .with_snapshot_limit(snapshot_limit),
            change: change.approve(&keys.client(OPERATOR)),
            keys,
            now: Time::ZERO,
        }
    }

    fn stopped(snapshot_limit: u64) -> Self {
        let mut fixture = Self::serving(snapshot_limit);
        assert!(fixture.approve().contains(&Action::Stop));
        fixture.handle(Input::Stopped(Vec::new()));
        fixture
    }

    fn approve(&mut self) -> Vec<Action> {
        let request = ChangeRequest::Approve(
            self.keys.configuration.id(),
            Box::new(Cause::Change(self.change.clone())),
        );
        self.handle(Input::Request(self.keys.key(1), request))
    }

    /// Lets a peer announce a snapshot of this length, and then a second pass. Returns the next request to this peer.
    fn announce(&mut self, peer: u16, length: u64) -> Option<ChangeRequest> {
        let hash = Digest([7; 32]);
        let status = StoppedStatus {
            cause: Cause::Change(self.change.clone()),
            snapshot: sign_snapshot(
                &self.keys.replicas[usize::from(peer)],
                FileId { hash, length },
            ),
            ballots: Ballots::default(),
        };
        let from = self.keys.key(peer);
        self.handle(Input::Reply(
            from,
            ChangeReply::Stopped(Some(Box::new(status))),
        ));
        self.now = self.now + Span::from_millis(1_000);
        let actions = self.handle(Input::Tick);
        actions.into_iter().find_map(|action| match action {
            Action::Send(to, request) if to == from => Some(request),
            _ => None,
        })
    }

    fn handle(&mut self, input: Input) -> Vec<Action> {
        let mut out = Outputs::default();
        self.machine.handle(self.now, input, &mut out);
        let Ok(actions) = out.persist(|_| Ok::<_, Infallible>(()));
        actions
    }
}

#[test]
fn reconfigurer_fetches_a_large_snapshot_only_if_a_correct_replica_has_one() {
    let is_fetch = |request| matches!(request, Some(ChangeRequest::Fetch { .. }));
    // The limit of the replica's own store does not matter if `f + 1` peers announce such a snapshot. Otherwise the cluster could
    // never start again.
    let mut fixture = Fixture::stopped(1 << 20);
    assert!(is_fetch(fixture.announce(1, 1000)));
    assert!(!is_fetch(fixture.announce(3, 1 << 30)));
    assert!(is_fetch(fixture.announce(2, 1 << 30)));
}

#[test]
fn reconfigurer_stops_polling_a_peer_whose_status_is_too_large() {
    let mut fixture = Fixture::stopped(u64::MAX);
    assert!(fixture.announce(1, 0).is_some());
    fixture.change.change.replicas[0].name = "x".repeat(SIGNED_CHANGE_BYTES_MAX);
    assert_eq!(fixture.announce(1, 0), None);
}

/// A8: the snapshot of a replica that has lost records would be a lie. Lack of capacity only causes a warning.
#[test]
fn reconfigurer_a8_of_a_replica_without_its_records_does_not_stop() {
    for has_lost_records in [true, false] {
        let mut fixture = Fixture::serving(u64::MAX);
        fixture.handle(Input::Condition(Condition {
            has_lost_records,
            lacks_capacity: true,
            wants_renewal: false,
        }));
        let status = ChangeRequest::Status(fixture.keys.configuration.id());
        let warning = Action::Reply(ChangeReply::Serving {
            approvals: 0,
            has_capacity: false,
        });
        let actions = fixture.handle(Input::Request(fixture.keys.key(1), status));
        assert_eq!(actions.contains(&warning), !has_lost_records);
        assert_eq!(fixture.approve().contains(&Action::Stop), !has_lost_records);
    }
}
