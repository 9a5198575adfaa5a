//! Fuzzes the snapshots of faulty replicas, and their merge.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};

use bts_core::codec;
use bts_core::configuration::Configuration;
use bts_core::hash::FileId;
use bts_core::ids::{ClientId, Lsn, ReplicaId, Session, TakeNumber, VersionId};
use bts_core::reconfiguration::{
    ArchiveWriter, List, Manifest, MergeError, Snapshot, write_snapshot,
};
use bts_core::replica::{Outputs, Record, Replica};
use bts_core::time::Time;
use bts_core::verified::Verifier;
use bts_test_signing::archives::{MemoryFiles, Merged};

use super::faulty::{Faulty, HAS_KEYS};
use crate::adversary::random_messages::RandomMessages;
use crate::kit::messages::tombstones;
use crate::kit::node::{Message, Node, replica};
use crate::kit::rng::Rng;
use crate::sim::cluster::{Cluster, take, template, tuple};
use crate::sim::setup::Setup;

const REPLICAS: u16 = 4;
/// The faulty replica. It is the first one, because the first `n-f` snapshots determine which take
/// request has won.
const FAULTY: ReplicaId = ReplicaId(0);
/// Maximum number of invented records in a snapshot.
const RECORDS_MAX: usize = 64;

thread_local! {
    static FIXTURES: LazyCell<[Fixture; 2]> = LazyCell::new(|| {
        let run = RecordedRun::record();
        [Fixture::new(&run, &[FAULTY.0]), Fixture::new(&run, &[0, 1, 2, 3])]
    });
}

/// Merges snapshots. The first byte determines whether one or all of the four replicas are faulty,
/// and the other bytes determine the records of the faulty replicas. An entry that three correct
/// replicas hold must not be lost, and one that was taken must not come back. A replica must be
/// able to start from the result.
pub fn snapshot(bytes: &[u8]) {
    let mut rng = Rng::from_input(bytes);
    let all_are_faulty = rng.once_in(4);
    FIXTURES.with(|fixtures| {
        if all_are_faulty {
            fixtures[1].all_lie(&mut rng)
        } else {
            fixtures[0].one_lies(&mut rng)
        }
    });
}

struct Fixture {
    setup: Setup,
    configuration: Arc<Configuration>,
    verifier: Verifier,
    /// The snapshots of all replicas except [`FAULTY`], and their files.
    correct: Vec<(ReplicaId, FileId)>,
    files: MemoryFiles,
    faulty: Faulty,
    logs: Vec<Vec<Record>>,
    /// The merged state without the snapshot of the faulty replica.
    truth: Merged,
    /// Entries on which some replica has voted.
    contested: BTreeSet<VersionId>,
}

impl Fixture {
    /// Creates a cluster in which these replicas and two clients are faulty.
    fn new(run: &RecordedRun, liars: &[u16]) -> Self {
        let setup = Setup::fault_free(REPLICAS, 1);
        let configuration = setup.configuration();
        let faulty = Faulty::new(&setup, liars);
        for (from, message) in &run.messages {
            match (from, message) {
                (Node::Replica(from), Message::Peer(message)) => {
                    faulty.adversaries.learn_from(*from, message);
                }
                _ => faulty.adversaries.learn(message),
            }
        }
        let files = MemoryFiles::default();
        let correct = (0..)
            .map(ReplicaId)
            .zip(&run.logs)
            .filter(|log| log.0 != FAULTY);
        let options = |id: ReplicaId| setup.replica_options(&configuration, id.0);
        let correct = correct.map(|(id, log)| (id, files.snapshot_of_log(options(id), log)));
        let mut fixture = Self {
            verifier: Verifier::new(Arc::clone(&configuration)),
            correct: correct.collect(),
            files,
            faulty,
            logs: run.logs.clone(),
            truth: Merged::default(),
            contested: run.logs.iter().flatten().filter_map(bound_in).collect(),
            configuration,
            setup,
        };
        let truth = fixture.merged(&fixture.correct, &fixture.files);
        fixture.truth = truth.expect("nobody lies");
        fixture
    }

    fn merged(
        &self,
        named: &[(ReplicaId, FileId)],
        files: &MemoryFiles,
    ) -> Result<Merged, MergeError> {
        let snapshots = Snapshot::read_all(&self.verifier, named, files)?;
        Merged::of(
            &self.verifier,
            &snapshots.iter().collect::<Vec<_>>(),
            &[],
            files,
        )
    }

    /// Stores a snapshot that the bytes determine.
    fn made_up(&self, rng: &mut Rng, files: &MemoryFiles) -> FileId {
        let (mut records, mut copied) = (Vec::new(), [0; REPLICAS as usize]);
        while records.len() < RECORDS_MAX && !rng.is_exhausted() {
            let Some(record) = self.record(rng, &mut copied) else {
                break;
            };
            records.extend(codec::decode_peer::<Record>(&record));
        }
        let snapshot = if rng.once_in(4) {
            write_snapshot(records, files)
        } else {
            files.snapshot_of_records(&self.configuration, records)
        };
        let mut archive =
            ArchiveWriter::after(Manifest::read(snapshot, files).expect("stored"), files);
        if rng.once_in(16) {
            archive.add(rng.one_of(List::ALL), &rng.chunk());
        }
        archive.finish()
    }

    /// Returns a record: one of a real log, an invented one, or any bytes. `None` ends the log.
    fn record(&self, rng: &mut Rng, copied: &mut [usize]) -> Option<Vec<u8>> {
        Some(match rng.index(16) {
            0..=4 => {
                let of = rng.index(copied.len());
                let log = self.logs.get(of)?;
                let at = copied.get_mut(of)?;
                // Sometimes leaves out a record.
                *at += usize::from(rng.once_in(8));
                let record = log.get(*at)?;
                *at += 1;
                codec::encode(record)
            }
            5 => rng.chunk(),
            6 => return None,
            _ => codec::encode(&invented(&mut self.faulty.random(rng)).expect(HAS_KEYS)),
        })
    }

    fn one_lies(&self, rng: &mut Rng) {
        let files = MemoryFiles::default();
        files.0.replace(self.files.0.borrow().clone());
        let named = [&self.correct[..], &[(FAULTY, self.made_up(rng, &files))]].concat();
        let merged = self.merged(&named, &files);
        if matches!(merged, Err(MergeError::Invalid(FAULTY))) {
            return;
        }
        let merged = merged.expect("all correct snapshots settle any doubt");
        for id in self
            .truth
            .present()
            .iter()
            .filter(|id| !self.is_open_before(id))
        {
            let is_there = merged.is_present(id);
            let last = merged.last_take(id).map(|take| &take.id);
            let may_be_taken = self.contested.contains(id) && last == Some(id);
            assert!(is_there || may_be_taken, "{id} is lost");
        }
        for (id, decided) in &self.truth.decided {
            assert!(!merged.is_present(id), "{id} is back");
            let mut known = merged.takes().filter(|(taken, _)| *taken == id);
            let is_same = known.all(|(_, take)| take.hash() == decided.hash());
            assert!(is_same, "{id} has another winner");
        }
        for (session, ranges) in &self.truth.removed {
            assert!(merged.removed.contains_key(session), "{ranges:?}");
        }
        self.start_replica(&merged);
    }

    /// Returns whether this version follows from a swap that was not decided. Then another take
    /// request may win instead.
    fn is_open_before(&self, id: &VersionId) -> bool {
        let mut before = self.truth.recovered.range(id.at(0)..id.clone());
        before.next().is_some()
    }

    fn all_lie(&self, rng: &mut Rng) {
        let (replicas, files) = ((0..REPLICAS).map(ReplicaId), MemoryFiles::default());
        let named: Vec<_> = replicas
            .map(|replica| (replica, self.made_up(rng, &files)))
            .collect();
        if let Ok(merged) = self.merged(&named, &files) {
            let initial = merged.unforgotten(&self.configuration);
            assert!(initial.records.len() >= merged.written.len());
        }
    }

    /// Asserts that a replica can start from this state, and then holds all present entries.
    fn start_replica(&self, merged: &Merged) {
        let initial = merged.unforgotten(&self.configuration);
        let next = Arc::new(self.configuration.after_checkpoint(Some(initial.genesis)));
        let options = self.setup.replica_options(&next, 0);
        let log = (1..).map(Lsn).zip(initial.records);
        let replica = Replica::restore(options, Time::ZERO, log, &mut Outputs::default());
        let replica = replica.expect("it is a log");
        assert_eq!(
            replica.present_contents().count(),
            merged.written.len() + merged.swapped.len()
        );
    }
}

/// Returns a record of any type, usually about a known entry. Its signatures may be invalid.
fn invented(random: &mut RandomMessages<'_>) -> Option<Record> {
    let id = &random.id()?;
    Some(match random.rng.below(10) {
        0 => Record::Entry(random.entry()?, None),
        1 => Record::FirstVote(random.take(id)?.1),
        2 => Record::Promise(random.promise(id)?, random.takes(id)),
        3 => Record::PrepareVote(id.clone(), random.ballot(), random.take_hash(id)?),
        4 => Record::CommitVote(random.certificate(id)?, random.take(id)?.1),
        5 => Record::Decided(random.decision(id)?),
        6 => {
            // The counters are close to those in use, or to the maximum.
            let ranges = (0..random.rng.below(4)).map(|_| (random.number(16), random.number(16)));
            tombstones(id, ranges.collect())
        }
        _ => {
            let (key, session) = (random.client()?.public(), Session(random.number(4)));
            Record::Settled(ClientId { key, session }, TakeNumber(random.number(5)))
        }
    })
}

/// Returns the version that this record votes on, if it is a first vote or a prepare vote.
fn bound_in(record: &Record) -> Option<VersionId> {
    match record {
        Record::FirstVote(take) => {
            let take = codec::decode_payload::<bts_core::content::TakeRequest>(&take.payload);
            take.ok().map(|take| take.id)
        }
        Record::PrepareVote(id, ..) => Some(id.clone()),
        _ => None,
    }
}

/// The logs of a cluster, and all messages in it, until it stopped.
struct RecordedRun {
    messages: Vec<(Node, Message)>,
    logs: Vec<Vec<Record>>,
}

impl RecordedRun {
    /// Runs a cluster. Some entries are present, some were swapped, some were taken and
    /// garbage-collected, and two are about to be taken.
    fn record() -> Self {
        let setup = Setup::fault_free(REPLICAS, 1);
        let mut cluster = Cluster::of(setup, &[]);
        let heard = cluster.record(|envelope| Some((envelope.from, envelope.message.clone())));
        let lonely: Arc<AtomicBool> = Arc::default();
        let is_lonely = Arc::clone(&lonely);
        cluster.world.lose(move |envelope| {
            envelope.is("take") && is_lonely.load(Ordering::Relaxed) && envelope.to != replica(1)
        });
        let [one, two] = cluster.clients();
        for number in 1..=6 {
            cluster.out(one, tuple(&format!("task {number}")));
        }
        cluster.inp(two, template("task 1"));
        let replacement = tuple("done 2");
        cluster.swapp(two, template("task 2"), replacement);
        cluster.inp(one, template("log *"));
        cluster.run_ms(3_000);
        let replacement = tuple("done 3");
        cluster.swapp(two, template("task 3"), replacement);
        // Three replicas vote for one take request at once, and only one replica receives the
        // second take request.
        cluster.cut(replica(0), Node::Client(one));
        for (client, wanted) in [(one, "task 4"), (two, "task 5")] {
            let takes = cluster.world.observer.takes().count();
            cluster.start(client, take(template(wanted), false));
            cluster.run_until("a take request", |world| {
                world.observer.takes().count() > takes
            });
            lonely.store(true, Ordering::Relaxed);
        }
        cluster.run_ms(2);
        let messages = heard.lock().unwrap_or_else(PoisonError::into_inner);
        Self {
            messages: messages.clone(),
            logs: cluster.world.logs_of(0),
        }
    }
}
