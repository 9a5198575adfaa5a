//! Four reconfigurers beside full disks, slow links and expensive snapshots: every stop ends
//! at a bounded cost.

use std::collections::BTreeSet;
use std::ops::Range;

use bts_core::codec;
use bts_core::configuration::Allow;
use bts_core::consensus::certificate::VoteKind;
use bts_core::consensus::promise::PromisePayload;
use bts_core::hash::{Digest, FileId};
use bts_core::ids::{PublicKey, Session, SpaceName};
use bts_core::reconfiguration::{
    Action, Ballots, ChangeReply, ChangeRequest, Condition, ConfigurationChange, FileName, FileOp,
    Input, InvalidChange, Obstacle, Outputs, Reconfigurer, STOP_BUDGET_MIN, Selection,
    SignedChange, StopOutcome, StoppedStatus, Stored, Successor, Wishes, sign_snapshot,
};
use bts_core::replica::Record;
use bts_core::time::{Span, Time};
use bts_core::tuple::Tuple;
use bts_test_signing::archives::MemoryFiles;
use bts_test_signing::{CLUSTER, Keys, key, public, statement};

use crate::reconfigurer::{OPERATOR, unchanged, with_operator};

const ROUND: Span = Span::from_millis(50);
const CLIENT: u8 = 50;

struct Cluster {
    keys: Keys,
    hosts: Vec<Host>,
    /// When each input arrives, and at which replica.
    underway: Vec<(Time, usize, Input)>,
    /// Edits the status that replica 3 shows to the replica with this number.
    lie: fn(&Keys, usize, &mut StoppedStatus),
    /// Whether the headers of discarded snapshots reach the peers.
    relays_discarded: bool,
    /// Whether replica 3 delivers only short files, such as its manifest.
    withholds_chunks: bool,
    condition: Condition,
    /// Only this many replicas wish for a checkpoint.
    wishing: usize,
    store_bytes: u64,
    /// The speed of each link.
    bytes_per_second: u64,
    sent_bytes: u64,
    /// The files of which each replica has been sent a long part.
    asked: BTreeSet<(usize, Digest)>,
    now: Time,
}

struct Host {
    machine: Reconfigurer,
    files: MemoryFiles,
    stored: Stored,
    records: Vec<Record>,
    peak_bytes: u64,
    /// How often the replica has stopped.
    stops: usize,
}

impl Cluster {
    /// Returns replicas that wish for a checkpoint.
    fn new() -> Self {
        let keys = with_operator();
        let host = |number| Host {
            machine: start(&keys, number, Stored::default()),
            files: MemoryFiles::default(),
            stored: Stored::default(),
            records: Vec::new(),
            peak_bytes: 0,
            stops: 0,
        };
        Self {
            hosts: (0..4).map(host).collect(),
            keys,
            underway: Vec::new(),
            lie: |_, _, _| {},
            relays_discarded: true,
            withholds_chunks: false,
            condition: Condition {
                wants_checkpoint: true,
                allows_stop: true,
                ..Condition::default()
            },
            wishing: 4,
            store_bytes: 1 << 30,
            bytes_per_second: u64::MAX,
            sent_bytes: 0,
            asked: BTreeSet::new(),
            now: Time::ZERO,
        }
    }

    /// Returns replicas that have given up, because two of them had no room.
    fn after_full_disks() -> Self {
        let mut cluster = Self::new();
        cluster.give_each_its_own(2);
        cluster.hosts[0].files.set_capacity(Some(0));
        cluster.hosts[1].files.set_capacity(Some(150_000));
        cluster.until_all_serve(0, 1);
        cluster
    }

    /// Returns replicas in generation 2, in which replica 3 proposes first.
    fn with_faulty_first_proposer() -> Self {
        let mut cluster = Self::new();
        let keys = cluster.keys.at(2);
        for (number, host) in (0..).zip(&mut cluster.hosts) {
            host.machine = start(&keys, number, Stored::default());
        }
        cluster.keys = keys;
        cluster
    }

    /// Gives a replica entries of 50 kB.
    fn give(&mut self, replica: usize, counters: Range<u64>) {
        let client = self.keys.session(CLIENT, Session(1));
        let space = SpaceName::new("jobs").expect("a name");
        let entry = |seq| {
            client.entry(
                client.id(&space, seq),
                Tuple(vec!["x".repeat(50_000).into()]),
            )
        };
        self.hosts[replica]
            .records
            .extend(counters.map(|seq| Record::Entry(entry(seq), None)));
    }

    fn give_each_its_own(&mut self, count: u64) {
        for replica in 0..4 {
            self.give(replica as usize, replica * count..(replica + 1) * count);
        }
    }

    fn approve(&mut self, change: SignedChange) {
        self.approve_at(0, change);
    }

    fn approve_at(&mut self, replica: usize, change: SignedChange) {
        let request = ChangeRequest::Approve(self.keys.configuration.id(), Box::new(change));
        self.handle(replica, Input::Request(public(&key(OPERATOR)), request));
    }

    /// Runs until all replicas serve this generation after this many stops. Returns how long that
    /// took.
    fn until_all_serve(&mut self, generation: u64, stops: u64) -> Span {
        let began = self.now;
        let is_done = |Host { machine, .. }: &Host| {
            let reached = (machine.configuration().generation().number, machine.stop());
            machine.is_serving() && reached == (generation, stops)
        };
        while !self.hosts.iter().all(is_done) {
            assert!(
                self.now.since(began) < Span::from_millis(300_000),
                "the stop does not end"
            );
            self.now = self.now + ROUND;
            let now = self.now;
            let arrived: Vec<_> = self
                .underway
                .extract_if(.., |(at, ..)| *at <= now)
                .collect();
            for (_, to, input) in arrived {
                self.handle(to, input);
            }
            for replica in 0..4 {
                let mut condition = self.condition;
                condition.wants_checkpoint &= replica < self.wishing;
                condition.wants_checkpoint &= self.hosts[replica]
                    .machine
                    .configuration()
                    .genesis()
                    .is_none();
                self.handle(replica, Input::Condition(condition));
            }
        }
        self.now.since(began)
    }

    fn handle(&mut self, replica: usize, input: Input) {
        let configuration = &self.keys.configuration;
        let place = |key| Some(usize::from(configuration.replica_of(&key)?.0));
        let asker = match &input {
            Input::Request(from, _) => place(*from),
            _ => None,
        };
        let (me, host) = (self.keys.key(replica as u16), &mut self.hosts[replica]);
        for action in host.handle(self.now, input) {
            let mut at = self.now;
            let (to, input) = match action {
                Action::Send(to, request) => {
                    // A connection carries one request at a time.
                    let is_awaited = |(_, at, input): &(Time, usize, Input)| {
                        *at == replica && matches!(input, Input::Reply(from, _) if *from == to)
                    };
                    (
                        place(to).filter(|_| !self.underway.iter().any(is_awaited)),
                        Input::Request(me, request),
                    )
                }
                Action::Halt => panic!("no replica has lost records"),
                Action::Reply(mut reply) => {
                    if let ChangeReply::Stopped(Some(status)) = &mut reply {
                        status.discarded.retain(|_| self.relays_discarded);
                    }
                    if let (3, Some(to), ChangeReply::Stopped(Some(status))) =
                        (replica, asker, &mut reply)
                    {
                        (self.lie)(&self.keys, to, status);
                    }
                    (asker, Input::Reply(me, reply))
                }
                Action::ReplyPart {
                    file,
                    offset,
                    length,
                } => {
                    let part = host.files.part(file, offset, length);
                    let bytes = codec::encoded_len(&part) as u64;
                    if replica == 3 && self.withholds_chunks && bytes > 10_000 {
                        continue;
                    }
                    self.sent_bytes += bytes;
                    let asker_of_chunk = asker.filter(|_| bytes > 10_000);
                    self.asked.extend(asker_of_chunk.map(|asker| (asker, file)));
                    at = at + Span::from_millis(1000 * bytes / self.bytes_per_second);
                    (asker, Input::Reply(me, part))
                }
                Action::Stop => {
                    host.stops += 1;
                    let snapshot = host
                        .files
                        .snapshot_of_records(&self.keys.configuration, host.records.clone());
                    let snapshot = host.files.has_archive(snapshot).then_some(snapshot);
                    (
                        Some(replica),
                        Input::Stopped {
                            snapshot,
                            store_bytes: self.store_bytes,
                        },
                    )
                }
                Action::Enter(_) | Action::Continue { .. } | Action::Start | Action::Resume => {
                    continue;
                }
            };
            self.underway.extend(to.map(|to| (at, to, input)));
        }
    }

    fn entries(&self) -> usize {
        let Host { machine, files, .. } = &self.hosts[0];
        let records = files.initial_records(machine.configuration());
        records
            .iter()
            .filter(|record| matches!(record, Record::Entry(..)))
            .count()
    }

    /// Returns an approved change that adds a client.
    fn grant(&self) -> SignedChange {
        let mut change = unchanged(&self.keys);
        change.policy.clients.insert(PublicKey([7; 32]));
        change.approve(&self.keys.client(OPERATOR))
    }

    fn stops(&self) -> usize {
        self.hosts.iter().map(|host| host.stops).sum()
    }

    fn reason_of(&self, replica: usize) -> Option<Obstacle> {
        self.hosts[replica].machine.report().given_up
    }
}

impl Host {
    fn handle(&mut self, now: Time, input: Input) -> Vec<Action> {
        let mut out = Outputs::default();
        self.machine.handle(now, input, &self.files, &mut out);
        self.peak_bytes = self.peak_bytes.max(self.files.bytes());
        let Ok(actions) = out.persist::<!>(|operation| {
            match operation {
                FileOp::Write(FileName::Status, bytes) => {
                    self.stored.status = codec::decode_peer(&bytes).ok()
                }
                FileOp::Write(FileName::Resumption, bytes) => {
                    self.stored.resumption = codec::decode_peer(&bytes).ok()
                }
                FileOp::KeepOnly(kept) => self
                    .files
                    .0
                    .borrow_mut()
                    .retain(|file, _| kept.contains(file)),
                FileOp::Write(..) | FileOp::Delete(_) | FileOp::KeepCopy => {}
            }
            Ok(())
        });
        actions
    }
}

fn start(keys: &Keys, number: u8, stored: Stored) -> Reconfigurer {
    Reconfigurer::new(
        key(number),
        keys.configuration.clone(),
        stored,
        &MemoryFiles::default(),
    )
    .expect("no transitions")
}

/// Edits the successor that replica 3 proposes, and signs its vote again.
fn edit_proposal(keys: &Keys, status: &mut StoppedStatus, edit: impl Fn(&mut Successor)) {
    let Some(proposal) = &mut status.ballots.proposal else {
        return;
    };
    if let StopOutcome::Successor(successor) = &mut proposal.outcome {
        edit(successor);
    }
    let promise = &status.ballots.promise.as_ref().expect("it proposes").0;
    let promise: PromisePayload = codec::decode_payload(&promise.payload).expect("a promise");
    let voted = statement(&promise.id, promise.ballot.0, proposal.outcome.hash());
    status.ballots.prepare = Some(keys.for_stop(0).vote(3, VoteKind::Prepare, &voted));
}

/// The faulty replica proposes to admit a client, as a light change and as a full one. Only that
/// client has approved.
#[test]
fn stop_r94_ignores_a_proposed_change_without_approvals() {
    fn unapproved(keys: &Keys) -> Option<SignedChange> {
        let mut change = unchanged(keys);
        change.policy.clients.insert(PublicKey([7; 32]));
        Some(change.approve(&keys.client(CLIENT)))
    }
    let lies: [fn(&Keys, usize, &mut StoppedStatus); 2] = [
        |keys, _, status| {
            edit_proposal(keys, status, |successor| {
                *successor = Successor::light(unapproved(keys))
            })
        },
        |keys, _, status| {
            edit_proposal(keys, status, |successor| {
                successor.change = unapproved(keys)
            })
        },
    ];
    for lie in lies {
        let mut cluster = Cluster::with_faulty_first_proposer();
        cluster.lie = lie;
        cluster.until_all_serve(3, 0);
        let next = cluster.hosts[0].machine.configuration();
        assert!(!next.policy().admits(&PublicKey([7; 32])));
    }
}

#[test]
fn stop_r914_without_room_is_given_up_and_repeated_after_a_pause() {
    let mut cluster = Cluster::after_full_disks();
    assert!(cluster.now.since(Time::ZERO) < STOP_BUDGET_MIN.times(2));
    for replica in 0..2 {
        assert_eq!(cluster.reason_of(replica), Some(Obstacle::DiskFull));
        assert_eq!(cluster.hosts[replica].files.bytes(), 0);
        cluster.hosts[replica].files.set_capacity(None);
    }
    assert!(cluster.until_all_serve(1, 0) > Span::from_millis(10_000));
    assert_eq!((cluster.entries(), cluster.reason_of(0)), (6, None));
}

#[test]
fn stop_r914_that_was_given_up_cannot_be_replayed() {
    let mut cluster = Cluster::after_full_disks();
    let (keys, host) = (&cluster.keys, &mut cluster.hosts[0]);
    host.machine = start(keys, 0, host.stored.clone());
    assert!(host.machine.is_serving());
    let first = host.stored.resumption.clone().expect("it has resumed");
    for (stop, count, stops) in [(0, 4, false), (2, 4, false), (1, 2, false), (1, 3, true)] {
        let wishes = Wishes {
            after: Some(first.clone()),
            signed: keys.wishes(stop)[..count].into(),
            change: None,
        };
        let wish = ChangeRequest::Wish(keys.configuration.id(), Box::new(wishes));
        let actions = host.handle(cluster.now, Input::Request(keys.key(3), wish));
        assert_eq!(
            actions.contains(&Action::Stop),
            stops,
            "{count} wishes for {stop}"
        );
    }
    host.handle(
        cluster.now,
        Input::Stopped {
            snapshot: None,
            store_bytes: 0,
        },
    );
    for stop in [0, 1] {
        let mut relabelled = first.clone();
        relabelled.stop = stop;
        host.handle(
            cluster.now,
            Input::Reply(keys.key(3), ChangeReply::Resumed(relabelled)),
        );
        assert!(!host.machine.is_serving());
    }
    assert!(!start(keys, 0, host.stored.clone()).is_serving());
}

/// Replica 1 proposes first.
#[test]
fn stop_r914_is_not_given_up_for_one_replica() {
    let mut cluster = Cluster::new();
    cluster.give(1, 0..1);
    cluster.hosts[1].files.set_capacity(Some(1000));
    assert!(cluster.until_all_serve(1, 0) < Span::from_millis(5_000));
}

#[test]
fn stop_r914_on_slow_links_continues_with_the_fetched_chunks() {
    let mut cluster = Cluster::new();
    cluster.give_each_its_own(30);
    cluster.bytes_per_second = 70_000;
    cluster.until_all_serve(0, 1);
    assert_eq!(cluster.reason_of(0), Some(Obstacle::OutOfTime));
    let mut fetched = std::mem::take(&mut cluster.asked);
    fetched.retain(|(asker, chunk)| cluster.hosts[*asker].files.0.borrow().contains_key(chunk));
    assert!(!fetched.is_empty(), "no chunk is kept");
    cluster.until_all_serve(1, 0);
    assert!(fetched.is_disjoint(&cluster.asked));
}

#[test]
fn stop_r915_refuses_a_state_that_exceeds_the_stores_and_allows_the_repair() {
    let mut cluster = Cluster::new();
    cluster.give_each_its_own(15);
    cluster.store_bytes = 1 << 20;
    assert!(cluster.until_all_serve(0, 1) < STOP_BUDGET_MIN.times(2));
    assert!(
        (0..4)
            .filter(|replica| cluster.reason_of(*replica) == Some(Obstacle::TooLarge))
            .count()
            >= 3
    );
    assert!(
        cluster
            .hosts
            .iter()
            .all(|host| host.peak_bytes < 4 * cluster.store_bytes)
    );
    let mut repair = unchanged(&cluster.keys);
    repair.drops.push(Selection::Client(public(&key(CLIENT))));
    cluster.approve(repair.approve(&cluster.keys.client(OPERATOR)));
    assert!(cluster.until_all_serve(1, 0) < Span::from_millis(10_000));
    assert_eq!(cluster.entries(), 0);
}

#[test]
fn stop_r915_discards_a_snapshot_with_a_false_signature() {
    let mut cluster = Cluster::new();
    cluster.give_each_its_own(2);
    // The cheapest snapshot is merged first.
    cluster.hosts[3].records.truncate(1);
    let Record::Entry(forged, _) = &mut cluster.hosts[3].records[0] else {
        unreachable!()
    };
    forged.payload[1000] ^= 1;
    assert!(cluster.until_all_serve(1, 0) < Span::from_millis(5_000));
    assert_eq!(
        cluster.hosts[1].machine.report().discarded,
        [cluster.keys.key(3)].into()
    );
    assert_eq!(cluster.entries(), 6);
}

#[test]
fn stop_r915_leaves_out_an_expensive_snapshot_of_the_first_proposer() {
    let mut cluster = Cluster::new();
    cluster.give(1, 0..100);
    assert!(cluster.until_all_serve(1, 0) < Span::from_millis(5_000));
    assert!(cluster.entries() == 0 && cluster.sent_bytes < 10_000);
}

/// Only replica 2 learns that replica 3 is faulty, and its own snapshot exceeds the first limits of
/// the others.
#[test]
fn stop_r915_ends_although_replicas_disagree_about_a_snapshot() {
    let mut cluster = Cluster::new();
    cluster.give(2, 0..60);
    // Headers prove nothing in other cases, such as a false certificate that only some merges need.
    cluster.relays_discarded = false;
    cluster.lie = |keys, to, status| {
        status.ballots = Ballots::default();
        if to == 2 {
            status.snapshot = Some(sign_snapshot(
                &keys.for_stop(0).replicas[3],
                FileId::of(b"other"),
                None,
            ));
        }
    };
    assert!(cluster.until_all_serve(1, 0) < STOP_BUDGET_MIN);
    assert_eq!(cluster.entries(), 60);
}

/// Replicas 1 and 2 propose first, and find the empty snapshot of replica 3 the cheapest. Replica 0
/// has seen another one.
#[test]
fn stop_r915_loses_no_ballot_timeout_to_a_replica_with_two_snapshots() {
    let took = |lie| {
        let mut cluster = Cluster::new();
        cluster.give_each_its_own(1);
        cluster.hosts[3].records.clear();
        cluster.lie = lie;
        cluster.until_all_serve(1, 0)
    };
    let silent = took(|_, _, status| status.ballots = Ballots::default());
    let lying = took(|keys, to, status| {
        status.ballots = Ballots::default();
        if to == 0 {
            let signer = &keys.for_stop(0).replicas[3];
            status.snapshot = Some(sign_snapshot(signer, FileId::of(b"other"), None));
        }
    });
    assert!(
        lying.less(silent) < Span::from_millis(500),
        "{lying:?} and {silent:?}"
    );
}

/// Replica 3 names the chunks of replicas 0 and 1, so that only replica 2 seems to have rare ones.
#[test]
fn stop_r915_admits_a_correct_snapshot_whatever_a_faulty_one_names() {
    let took = |named: Range<u64>| {
        let mut cluster = Cluster::new();
        cluster.give_each_its_own(150);
        cluster.withholds_chunks = true;
        cluster.hosts[3].records.clear();
        cluster.give(3, named);
        cluster.lie = |_, _, status| status.ballots = Ballots::default();
        cluster.until_all_serve(1, 0)
    };
    let plain = took(450..600);
    let masking = took(0..301);
    assert!(
        masking.less(plain) < Span::from_millis(1_000),
        "{masking:?} and {plain:?}"
    );
}

/// The first proposer has 3,000 entries with a signature each. Its peers have time for 2,500 checks
/// in one step.
#[test]
fn stop_r915_interrupts_a_long_merge_and_continues_it() {
    let mut cluster = Cluster::new();
    let client = cluster.keys.session(CLIENT, Session(1));
    let space = SpaceName::new("jobs").expect("a name");
    let entry = |seq| client.entry(client.id(&space, seq), Tuple(vec![seq.into()]));
    cluster.hosts[1].records = (0..3_000)
        .map(|seq| Record::Entry(entry(seq), None))
        .collect();
    cluster.lie = |_, _, status| status.snapshot = None;
    cluster.until_all_serve(1, 0);
    assert_eq!(cluster.entries(), 3_000);
}

#[test]
fn stop_r914_does_not_wait_longer_for_large_tuples() {
    let mut cluster = Cluster::new();
    cluster.give_each_its_own(120);
    cluster.hosts[0].files.set_capacity(Some(0));
    cluster.lie = |_, _, status| status.ballots = Ballots::default();
    assert!(cluster.until_all_serve(0, 1) < STOP_BUDGET_MIN.times(3));
}

#[test]
fn stop_r914_is_given_up_by_replicas_that_keep_restarting() {
    let mut cluster = Cluster::new();
    let keys = &cluster.keys;
    for (number, host) in (0..).zip(&mut cluster.hosts) {
        let wishes = Wishes {
            signed: keys.wishes(0),
            ..Wishes::default()
        };
        let wish = ChangeRequest::Wish(keys.configuration.id(), Box::new(wishes));
        host.handle(Time::ZERO, Input::Request(keys.key(0), wish));
        let snapshot = Some(
            host.files
                .snapshot_of_records(&keys.configuration, Vec::new()),
        );
        host.handle(
            Time::ZERO,
            Input::Stopped {
                snapshot,
                store_bytes: 0,
            },
        );
        for _ in 0..3 {
            host.machine = start(keys, number, host.stored.clone());
            host.handle(Time::ZERO, Input::Tick);
        }
    }
    cluster.until_all_serve(0, 1);
    assert_eq!(cluster.reason_of(0), Some(Obstacle::Restarts));
}

#[test]
fn stop_r916_is_not_needed_for_a_new_client_even_with_full_disks() {
    let mut cluster = Cluster::new();
    cluster.condition.wants_checkpoint = false;
    cluster.condition.lacks_capacity = true;
    cluster.approve(cluster.grant());
    cluster.until_all_serve(1, 0);
    let next = cluster.hosts[3].machine.configuration();
    assert!(next.policy().admits(&PublicKey([7; 32])));
    assert_eq!(
        next.signing_context(),
        cluster.keys.configuration.signing_context()
    );
    assert_eq!(cluster.stops(), 0);
}

/// The approvals of two changes reach the replicas in different orders, and nobody repeats them.
#[test]
fn stop_r916_is_not_needed_if_replicas_are_split_between_a_light_and_a_full_change() {
    let mut cluster = Cluster::new();
    cluster.condition.wants_checkpoint = false;
    let light = cluster.grant();
    let full = unchanged(&cluster.keys).approve(&cluster.keys.client(OPERATOR));
    for replica in [0, 1] {
        cluster.approve_at(replica, light.clone());
        cluster.approve_at(replica, full.clone());
    }
    for replica in [2, 3] {
        cluster.approve_at(replica, full.clone());
        cluster.approve_at(replica, light.clone());
    }
    cluster.until_all_serve(1, 0);
    let next = cluster.hosts[0].machine.configuration();
    assert!(next.policy().admits(&PublicKey([7; 32])));
    assert_eq!(cluster.stops(), 0);
}

#[test]
fn stop_r916_is_needed_for_all_changes_but_grants() {
    let jobs = SpaceName::new("jobs").expect("a name");
    let [alice, bob] = [50, 51].map(|seed| public(&key(seed)));
    let mut policy = with_operator().configuration.policy().clone();
    policy.others.take = Allow::Keys([alice].into());
    policy.spaces.insert(jobs.clone(), policy.others.clone());
    let keys = Keys::of(0..4, 1, CLUSTER, 0, policy, None);
    let is_light = |edit: &dyn Fn(&mut ConfigurationChange)| {
        let mut change = unchanged(&keys);
        change.policy.others.take = Allow::Keys([alice, bob].into());
        edit(&mut change);
        let light = Successor::light(Some(change.approve(&keys.client(OPERATOR))));
        light.verify(&keys.verifier) != Err(InvalidChange::NotLight)
    };
    assert!(is_light(&|_| {}));
    assert!(is_light(&|change| change.policy.others.take = Allow::All));
    let edits: [&dyn Fn(&mut ConfigurationChange); 10] = [
        &|change| change.policy = keys.configuration.policy().clone(),
        &|change| change.policy.remove(&public(&key(52))),
        &|change| change.policy.others.take = Allow::Keys([bob].into()),
        &|change| change.policy.others.read = Allow::Keys([alice, bob].into()),
        &|change| change.policy.others.insert = Allow::Keys([alice, bob].into()),
        &|change| change.policy.spaces.entry(jobs.clone()).or_default().sealed = true,
        &|change| change.policy.spaces.clear(),
        &|change| change.drops.push(Selection::Space(jobs.clone())),
        &|change| change.replicas.swap(0, 1),
        &|change| change.faults = 0,
    ];
    for (number, edit) in edits.into_iter().enumerate() {
        assert!(!is_light(edit), "edit {number}");
    }
}

/// One operator asks for a backup, and the faulty replica proposes it in the place of each
/// checkpoint.
#[test]
fn stop_r916_is_not_displaced_by_a_backup() {
    let mut cluster = Cluster::with_faulty_first_proposer();
    cluster.lie = |keys, _, status| {
        edit_proposal(keys, status, |successor| {
            *successor = Successor::light(None)
        })
    };
    for replica in 0..4 {
        let request = ChangeRequest::Backup(cluster.keys.configuration.id());
        cluster.handle(replica, Input::Request(public(&key(OPERATOR)), request));
    }
    cluster.until_all_serve(3, 0);
    assert_eq!(
        cluster.hosts[0]
            .machine
            .configuration()
            .initial_generation(),
        3
    );
}

#[test]
fn stop_r916_gets_two_ballots_before_a_backup() {
    let backup_beside = |wishing| {
        let mut cluster = Cluster::new();
        cluster.wishing = wishing;
        for replica in 0..4 {
            let request = ChangeRequest::Backup(cluster.keys.configuration.id());
            cluster.handle(replica, Input::Request(public(&key(OPERATOR)), request));
        }
        cluster.until_all_serve(1, 0)
    };
    assert!(backup_beside(2).less(backup_beside(0)) >= Span::from_millis(900));
}
