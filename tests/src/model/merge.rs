//! The merge of snapshots, for one entry.
//!
//! The model takes no steps. For each `Fate` of the entry, it lists all logs that the correct
//! replicas can have, and all that `f` faulty replicas can claim. Then it merges each set of at
//! least `n-f` snapshots.

use bts_core::configuration::Policy;
use bts_core::consensus::certificate::VoteKind;
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::{Decision, NewTuple};
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{Ballot, ContentHash, ReplicaId, Session, VersionId};
use bts_core::quorum::ClusterSize;
use bts_core::reconfiguration::{MergeError, Snapshot};
use bts_core::replica::Record;
use bts_test_signing::archives::{MemoryFiles, Merged};
use bts_test_signing::forge::take_hash_of;
use bts_test_signing::{CLUSTER, Keys, key, public, statement};

use super::search::{Verdict, Violation, require};
use crate::kit::constants::shared;
use crate::kit::messages::tombstones;
use crate::sim::cluster::tuple;

/// The seeds of a client that may use the cluster, and of one that may not.
const ADMITTED: u8 = 100;
const EXCLUDED: u8 = 101;

#[derive(Clone, Copy, Debug)]
pub struct MergeBounds {
    pub replicas: usize,
    pub faults: usize,
}

/// A take request of the entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Take {
    Remove,
    Swap,
    /// Removes the replacement of the swap.
    RemoveNext,
}

/// The log of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Log {
    Empty,
    Holds,
    /// It has given its first vote.
    Voted(Take),
    /// It has given a commit vote in this ballot.
    Prepared(Take, u32),
    Decided(Take),
    Collected,
    /// It holds another entry, whose writer the policy excludes.
    HoldsForbidden,
}

/// What has happened to the entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Acknowledged,
    /// First votes have decided the take request.
    Fast(Take),
    /// Commit votes of ballot 2 have decided the take request, after another one was prepared in
    /// ballot 1.
    Slow(Take),
    /// `n-f` replicas have stored this last take request, so replicas may garbage-collect it.
    Collectable(Take),
    /// Only faulty replicas hold the entry of the excluded writer.
    Forbidden,
    /// The initial state contained the entry of the excluded writer.
    Inherited,
}

/// The signed records from which all logs are made.
struct Messages {
    keys: Keys,
    id: VersionId,
    entry: SignedBytes,
    forbidden: (VersionId, SignedBytes),
    takes: [SignedBytes; 3],
}

/// Checks all merges. The verdict counts each combination of logs as a state, and each merge as a
/// transition.
pub fn run(bounds: &MergeBounds) -> Verdict {
    use Take::{Remove, RemoveNext, Swap};
    let (messages, mut verdict) = (Messages::new(bounds), Verdict::default());
    let decided = [Remove, Swap].map(|take| [Fate::Fast(take), Fate::Slow(take)]);
    let collectable = [Remove, RemoveNext].map(Fate::Collectable);
    let undecided = [Fate::Acknowledged, Fate::Forbidden, Fate::Inherited];
    for fate in decided
        .concat()
        .into_iter()
        .chain(collectable)
        .chain(undecided)
    {
        verdict.violation = messages.check_fate(fate, &mut verdict).err();
        if verdict.violation.is_some() {
            return verdict;
        }
    }
    verdict.is_complete = true;
    verdict
}

impl Fate {
    /// Returns the logs that a correct replica can have. Faulty replicas cannot forge certificates
    /// beyond those in these logs.
    fn logs(self) -> Vec<Log> {
        use Log::{Collected, Decided, Empty, Holds, Prepared, Voted};
        use Take::{Remove, RemoveNext, Swap};
        let other = |take| if take == Swap { Remove } else { Swap };
        let later = match self {
            Self::Forbidden => return vec![Empty],
            Self::Inherited => return vec![Log::HoldsForbidden],
            Self::Acknowledged => Vec::new(),
            Self::Fast(take) => vec![Prepared(take, 1), Decided(take)],
            Self::Slow(take) => vec![Prepared(other(take), 1), Prepared(take, 2), Decided(take)],
            Self::Collectable(RemoveNext) => vec![
                Prepared(Remove, 1),
                Decided(Swap),
                Decided(RemoveNext),
                Collected,
            ],
            Self::Collectable(take) => vec![Prepared(Swap, 1), Decided(take), Collected],
        };
        [vec![Empty, Holds, Voted(Remove), Voted(Swap)], later].concat()
    }

    /// Returns whether the correct replicas can have these logs, if all faulty ones have helped.
    fn allows(self, size: ClusterSize, correct: &[Log]) -> bool {
        let counts = |log: &&Log| match self {
            Self::Forbidden | Self::Inherited => true,
            Self::Acknowledged => **log != Log::Empty,
            Self::Fast(take) => {
                [Log::Voted(take), Log::Prepared(take, 1), Log::Decided(take)].contains(log)
            }
            Self::Slow(take) => [Log::Prepared(take, 2), Log::Decided(take)].contains(log),
            Self::Collectable(take) => [Log::Decided(take), Log::Collected].contains(log),
        };
        let needed = match self {
            Self::Fast(_) => size.fast_quorum(),
            Self::Collectable(_) => size.all_but_f(),
            Self::Acknowledged | Self::Slow(_) | Self::Forbidden | Self::Inherited => size.quorum(),
        };
        correct.iter().filter(counts).count() + size.faults() >= needed
    }
}

impl Messages {
    fn new(bounds: &MergeBounds) -> Self {
        let policy = Policy {
            clients: [public(&key(ADMITTED))].into(),
            ..Policy::default()
        };
        let keys = Keys::of(
            0..bounds.replicas as u8,
            bounds.faults,
            CLUSTER,
            1,
            policy,
            None,
        );
        let [client, excluded] = [ADMITTED, EXCLUDED].map(|seed| keys.session(seed, Session(1)));
        let (id, other) = (client.id(&shared(), 1), excluded.id(&shared(), 1));
        let entry = client.entry(id.clone(), tuple("x"));
        let content = client.content_hash(&entry);
        let remove = client.take(1, id.clone(), content, None);
        let swap = client.take(2, id.clone(), content, Some(NewTuple::from(tuple("y"))));
        let replacement = ContentHash(take_hash_of(&keys.configuration, &swap).0);
        Self {
            takes: [remove, swap, client.take(3, id.next(), replacement, None)],
            forbidden: (other.clone(), excluded.entry(other, tuple("z"))),
            keys,
            id,
            entry,
        }
    }

    fn check_fate(
        &self,
        fate: Fate,
        verdict: &mut Verdict,
    ) -> Result<(), (Violation, Vec<String>)> {
        let size = self.keys.configuration.size();
        let (n, f) = (size.replicas(), size.faults());
        let mut lies = [
            fate.logs(),
            vec![Log::Empty, Log::Collected, Log::HoldsForbidden],
        ]
        .concat();
        lies.sort();
        lies.dedup();
        let files = MemoryFiles::default();
        let snapshots = self.snapshots(&lies, &files);
        let subsets = (0..1_u32 << n).filter(|subset| subset.count_ones() as usize >= n - f);
        let subsets: Vec<_> = subsets.collect();
        let all_correct = (1 << (n - f)) - 1;
        let mut possible = multisets(&fate.logs(), n - f);
        possible.retain(|correct| fate.allows(size, correct));
        for (correct, faulty) in pairs(&possible, &multisets(&lies, f)) {
            let logs = [correct.as_slice(), faulty].concat();
            // The order matters, because only the first `n-f` snapshots determine the take request.
            for (shift, subset) in pairs(&(0..n).collect::<Vec<_>>(), &subsets) {
                let chosen = (0..n).filter(|at| subset >> at & 1 == 1);
                let of = |at: usize| {
                    &snapshots[(at + shift) % n][lies.partition_point(|lie| *lie < logs[at])]
                };
                let merged = Merged::of(
                    &self.keys.verifier,
                    &chosen.map(of).collect::<Vec<_>>(),
                    &[],
                    &files,
                );
                let (met, checked) = match merged {
                    Ok(merged) => ("merged", self.check(fate, &merged)),
                    Err(MergeError::UnconfirmedRemoval(_)) => {
                        let lacks_one = subset & all_correct != all_correct;
                        (
                            "in doubt",
                            require(lacks_one, "the correct snapshots do not suffice"),
                        )
                    }
                    Err(_) => ("failed", Err("the merge fails")),
                };
                *verdict.met.entry(met).or_default() += 1;
                verdict.transitions += 1;
                checked.map_err(|why| {
                    let logs = format!("{fate:?}: correct {correct:?}, faulty {faulty:?}");
                    (
                        why,
                        vec![logs, format!("merge of {subset:#b}, shifted by {shift}")],
                    )
                })?;
            }
            verdict.states += 1;
        }
        Ok(())
    }

    fn check(&self, fate: Fate, merged: &Merged) -> Result<(), Violation> {
        let (id, winner) = (
            &self.id,
            merged.last_take(&self.id).map(|take| take.signed()),
        );
        let present = [merged.is_present(id), merged.is_present(&id.next())];
        match fate {
            Fate::Acknowledged => {
                require(merged.removed.is_empty(), "an entry counts as removed")?;
                require(
                    present[0] != winner.is_some(),
                    "an acknowledged entry is lost",
                )
            }
            Fate::Fast(take) | Fate::Slow(take) => {
                require(
                    winner == Some(self.take(take)),
                    "a decided take request is lost",
                )?;
                let is_right = present == [false, take == Take::Swap] && merged.removed.is_empty();
                require(is_right, "a take request has the wrong effect")
            }
            Fate::Collectable(take) => {
                require(
                    winner.is_none_or(|winner| winner == self.take(take)),
                    "a take request wins that has lost",
                )?;
                require(present == [false; 2], "a removed entry is back")?;
                let is_known = winner.is_some() || !merged.removed.is_empty();
                require(is_known, "a removed entry can be written again")
            }
            Fate::Forbidden => require(
                !merged.is_present(&self.forbidden.0),
                "a forbidden entry is present",
            ),
            Fate::Inherited => require(
                merged.is_present(&self.forbidden.0),
                "the entry of an excluded client is lost",
            ),
        }
    }

    /// Returns the snapshots of each replica with each of these logs.
    fn snapshots(&self, logs: &[Log], files: &MemoryFiles) -> Vec<Vec<Snapshot>> {
        let store =
            |log: &Log| files.snapshot_of_records(&self.keys.configuration, self.records(*log));
        let stored: Vec<_> = logs.iter().map(store).collect();
        let of = |replica: ReplicaId| {
            let read =
                |file: &_| Snapshot::read_all(&self.keys.verifier, &[(replica, *file)], files);
            stored
                .iter()
                .flat_map(|file| read(file).expect("it is stored"))
                .collect()
        };
        self.keys.configuration.replicas().map(of).collect()
    }

    fn records(&self, log: Log) -> Vec<Record> {
        let entry = Record::Entry(self.entry.clone(), None);
        let certificate = |kind, take: Take, ballot| {
            let id = self.id.at(u64::from(take == Take::RemoveNext));
            let hash = take_hash_of(&self.keys.configuration, self.take(take));
            let voters = 0..self.keys.configuration.size().quorum() as u16;
            self.keys
                .certificate(kind, &statement(&id, ballot, hash), voters)
        };
        match log {
            Log::Empty => Vec::new(),
            Log::Holds => vec![entry],
            Log::HoldsForbidden => vec![Record::Entry(self.forbidden.1.clone(), None)],
            Log::Voted(take) => vec![entry, Record::FirstVote(self.take(take).clone())],
            Log::Prepared(take, ballot) => {
                let prepared = certificate(VoteKind::Prepare, take, ballot);
                let promise = PromisePayload {
                    id: self.id.clone(),
                    ballot: Ballot(ballot),
                    first: None,
                    prepared: None,
                    takes: Vec::new(),
                };
                let entered = Record::Promise(self.keys.promise(0, &promise), Vec::new());
                vec![
                    entry,
                    entered,
                    Record::CommitVote(prepared, self.take(take).clone()),
                ]
            }
            Log::Decided(take) => vec![Record::Decided(Decision {
                certificate: certificate(VoteKind::Commit, take, 2),
                take: self.take(take).clone(),
            })],
            Log::Collected => vec![tombstones(&self.id, vec![(1, 1)])],
        }
    }

    fn take(&self, take: Take) -> &SignedBytes {
        &self.takes[take as usize]
    }
}

/// Returns all ways to choose `count` logs with repetition, without regard to their order.
fn multisets(logs: &[Log], count: usize) -> Vec<Vec<Log>> {
    let Some(fewer) = count.checked_sub(1) else {
        return vec![Vec::new()];
    };
    let starting_at = |at: usize| {
        let rests = multisets(&logs[at..], fewer).into_iter();
        rests.map(move |rest| [vec![logs[at]], rest].concat())
    };
    (0..logs.len()).flat_map(starting_at).collect()
}

fn pairs<'a, A, B>(left: &'a [A], right: &'a [B]) -> impl Iterator<Item = (&'a A, &'a B)> {
    left.iter()
        .flat_map(move |one| right.iter().map(move |other| (one, other)))
}
