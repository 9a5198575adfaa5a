//! Tests of the limits with which a stopped replica protects itself from a faulty peer.

use std::convert::Infallible;

use bts_core::configuration::{Policy, ReplicaInfo};
use bts_core::hash::{Digest, FileId};
use bts_core::limits::SIGNED_CHANGE_BYTES_MAX;
use bts_core::reconfiguration::{
    Action, Ballots, Condition, ConfigurationChange, Input, Outputs, Reconfigurer, Reply, Request,
    SignedChange, StoppedStatus, Stored, sign_snapshot,
};
use bts_core::time::{Span, Time};
use bts_test_signing::{CLUSTER, Keys, key, public};

const OPERATOR: u8 = 100;

/// The reconfigurer of s0, and a change with enough approvals.
struct Scene {
    keys: Keys,
    machine: Reconfigurer,
    change: SignedChange,
    now: Time,
}

impl Scene {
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
        let mut scene = Self::serving(snapshot_limit);
        assert!(scene.approve().contains(&Action::Stop));
        scene.handle(Input::Stopped(Vec::new()));
        scene
    }

    fn approve(&mut self) -> Vec<Action> {
        let request = Request::Approve(Box::new(self.change.clone()));
        self.handle(Input::Request(self.keys.key(1), request))
    }

    /// Lets a second pass, and then a peer announce a snapshot of this length. Returns the next request to this peer.
    fn announce(&mut self, peer: u16, length: u64) -> Option<Request> {
        let hash = Digest([7; 32]);
        let status = StoppedStatus {
            approved: self.change.clone(),
            snapshot: sign_snapshot(
                &self.keys.replicas[usize::from(peer)],
                FileId { hash, length },
            ),
            ballots: Ballots::default(),
        };
        let from = self.keys.key(peer);
        self.handle(Input::Reply(from, Reply::Stopped(Some(Box::new(status)))));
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
    let is_fetch = |request| matches!(request, Some(Request::Fetch { .. }));
    // The limit of the replica's own store does not matter then. Otherwise the cluster could never start again.
    let mut scene = Scene::stopped(1 << 20);
    assert!(is_fetch(scene.announce(1, 1000)));
    assert!(!is_fetch(scene.announce(3, 1 << 30)));
    assert!(is_fetch(scene.announce(2, 1 << 30)));
}

#[test]
fn reconfigurer_stops_polling_a_peer_whose_status_is_too_large() {
    let mut scene = Scene::stopped(u64::MAX);
    assert!(scene.announce(1, 0).is_some());
    scene.change.change.replicas[0].name = "x".repeat(SIGNED_CHANGE_BYTES_MAX);
    assert_eq!(scene.announce(1, 0), None);
}

/// A8: the snapshot of a replica that has lost records would be a lie. Lack of capacity only causes a warning.
#[test]
fn reconfigurer_a8_of_a_replica_without_its_records_does_not_stop() {
    for has_lost_records in [true, false] {
        let mut scene = Scene::serving(u64::MAX);
        scene.handle(Input::Condition(Condition {
            has_lost_records,
            lacks_capacity: true,
        }));
        let status = Request::Status(scene.keys.configuration.hash());
        let warning = Action::Reply(Reply::Serving {
            approvals: 0,
            has_capacity: false,
        });
        let actions = scene.handle(Input::Request(scene.keys.key(1), status));
        assert_eq!(actions.contains(&warning), !has_lost_records);
        assert_eq!(scene.approve().contains(&Action::Stop), !has_lost_records);
    }
}
