//! False snapshots. When a configuration ends, a faulty replica sends a changed copy
//! of the log of a correct one.

use bts_core::codec;
use bts_core::configuration::Configuration;
use bts_core::consensus::certificate::Statement;
use bts_core::content::{EntryPayload, TakeRequest};
use bts_core::crypto::sign::SignedBytes;
use bts_core::hash::FileId;
use bts_core::ids::{Session, TakeNumber, VersionId};
use bts_core::reconfiguration::write_snapshot;
use bts_core::replica::Record;
use bts_test_signing::archives::MemoryFiles;
use ed25519_dalek::SigningKey;

use super::forge::ClientForge;
use crate::kit::constants::trusted;
use crate::kit::messages::tombstones;
use crate::kit::rng::Rng;
use crate::kit::tuples::tuple;

/// The logs of the correct replicas, which faulty replicas know when a configuration ends.
#[derive(Debug, Default)]
pub struct StoppedWals {
    correct: Vec<Vec<Record>>,
    /// The entries of earlier generations.
    earlier: Vec<Record>,
}

#[derive(Clone, Copy, Debug)]
enum Lie {
    /// Leaves out this many of 1000 records.
    Omit(u64),
    /// Leaves out the end of the log.
    Cut,
    /// Leaves out all votes, promises and prepared certificates.
    NoVotes,
    /// Leaves out all decisions, and all removal reports.
    NoDecisions,
    /// Claims a first vote for each known take request.
    Voted,
    /// Adds prepared certificates of other replicas.
    Prepared,
    /// Claims that this many of 1000 entries are removed, and that their decisions were
    /// garbage-collected.
    Removed(u64),
    /// Claims that all sessions have settled all their take requests.
    Settled,
    /// Adds the records of another replica.
    Mixed,
    /// Adds the entries of earlier generations, which may be forgotten.
    Replayed,
    /// Changes a signed record.
    Forged,
    /// Changes the order of the records.
    Shuffled,
}

impl Lie {
    fn draw(rng: &mut Rng) -> Self {
        let per_mille = |rng: &mut Rng| rng.one_of([30, 300, 1000]);
        match rng.below(18) {
            0 => Self::Omit(per_mille(rng)),
            1 => Self::Cut,
            2 | 3 => Self::NoVotes,
            4 => Self::NoDecisions,
            5 | 6 => Self::Voted,
            7 => Self::Prepared,
            8 | 9 => Self::Removed(per_mille(rng)),
            10 => Self::Settled,
            11 => Self::Mixed,
            12 => Self::Forged,
            13..=16 => Self::Replayed,
            _ => Self::Shuffled,
        }
    }
}

impl StoppedWals {
    /// Learns the logs of the next generation.
    pub fn replace(&mut self, correct: Vec<Vec<Record>>) {
        let ended = std::mem::replace(&mut self.correct, correct);
        let records = ended.into_iter().flatten();
        self.earlier
            .extend(records.filter(|record| matches!(record, Record::Entry(..))));
    }

    /// Stores a false snapshot. It may contain an entry that the policy forbids, signed with `key`.
    pub fn lie(
        &self,
        ending: &Configuration,
        key: &SigningKey,
        files: &MemoryFiles,
        rng: &mut Rng,
    ) -> FileId {
        let mut records = rng.pick(&self.correct).cloned().unwrap_or_default();
        for _ in 0..rng.below(4) {
            let lie = Lie::draw(rng);
            self.tell(lie, &mut records, rng);
        }
        if rng.chance(300) {
            let forge = ClientForge::new(ending, key.clone(), Session(1));
            let entry = forge.entry(forge.id(&trusted(), 1), tuple("forbidden".into(), 1, 2));
            records.push(Record::Entry(entry, None));
        }
        if rng.chance(100) {
            write_snapshot(records, files)
        } else {
            files.snapshot_of_records(ending, records)
        }
    }

    fn tell(&self, lie: Lie, records: &mut Vec<Record>, rng: &mut Rng) {
        match lie {
            Lie::Omit(per_mille) => records.retain(|_| !rng.chance(per_mille)),
            Lie::Cut => records.truncate(rng.index(records.len() + 1)),
            Lie::NoVotes => records.retain(|record| !is_vote_or_promise(record)),
            Lie::NoDecisions => records
                .retain(|record| !matches!(record, Record::Decided(_) | Record::Collected(..))),
            Lie::Voted => {
                let mut takes: Vec<_> = self.all().flat_map(takes_of).collect();
                rng.shuffle(&mut takes);
                records.retain(|record| !is_vote_or_promise(record));
                records.extend(takes.into_iter().map(Record::FirstVote));
            }
            Lie::Prepared => {
                let certificates = self.all().filter(|r| matches!(r, Record::CommitVote(..)));
                let certificates: Vec<_> =
                    certificates.filter(|_| rng.chance(500)).cloned().collect();
                records.extend(certificates);
            }
            Lie::Removed(per_mille) => {
                let ids = self.all().filter_map(entry_of);
                let ids: Vec<_> = ids.filter(|_| rng.chance(per_mille)).collect();
                let tombstone = |id: &VersionId| tombstones(id, vec![(id.seq().0, id.seq().0)]);
                records.extend(ids.iter().map(tombstone));
            }
            Lie::Settled => {
                let clients = self.all().flat_map(takes_of);
                let clients = clients
                    .filter_map(|take| codec::decode_payload::<TakeRequest>(&take.payload).ok());
                let settled =
                    |take: TakeRequest| Record::Settled(take.taker(), TakeNumber(u64::MAX));
                records.extend(clients.map(settled));
            }
            Lie::Mixed => {
                let other = rng.pick(&self.correct);
                let added: Vec<_> = other
                    .into_iter()
                    .flatten()
                    .filter(|record| !records.contains(record))
                    .cloned()
                    .collect();
                records.extend(added);
            }
            Lie::Replayed => drop(records.splice(..0, self.earlier.iter().cloned())),
            Lie::Forged => {
                let at = rng.index(records.len().max(1));
                if let Some(record) = records.get_mut(at) {
                    forge(record, rng);
                }
            }
            Lie::Shuffled => rng.shuffle(records),
        }
    }

    fn all(&self) -> impl Iterator<Item = &Record> {
        self.correct.iter().flatten()
    }
}

fn is_vote_or_promise(record: &Record) -> bool {
    matches!(
        record,
        Record::FirstVote(_)
            | Record::Promise(..)
            | Record::PrepareVote(..)
            | Record::CommitVote(..)
    )
}

/// Returns the take requests in a record.
pub(super) fn takes_of(record: &Record) -> Vec<SignedBytes> {
    match record {
        Record::FirstVote(take) | Record::CommitVote(_, take) => vec![take.clone()],
        Record::Promise(_, takes) => takes.clone(),
        Record::Decided(decision) => vec![decision.take.clone()],
        _ => Vec::new(),
    }
}

/// Returns the version that an entry, a decision or a prepare vote names. Returns `None` for other
/// records.
fn entry_of(record: &Record) -> Option<VersionId> {
    match record {
        Record::Entry(entry, _) => {
            let entry = codec::decode_payload::<EntryPayload>(&entry.payload).ok()?;
            Some(entry.id)
        }
        Record::Decided(decision) => {
            let statement = Statement::from_payload(&decision.certificate.payload).ok()?;
            Some(statement.id)
        }
        Record::PrepareVote(id, ..) => Some(id.clone()),
        _ => None,
    }
}

/// Changes one bit in a signed record.
fn forge(record: &mut Record, rng: &mut Rng) {
    let bytes = match record {
        Record::Entry(signed, _) | Record::FirstVote(signed) | Record::Promise(signed, _) => {
            &mut signed.payload
        }
        Record::CommitVote(certificate, _) => &mut certificate.payload,
        Record::Decided(decision) => &mut decision.certificate.payload,
        Record::PrepareVote(..)
        | Record::Collected(..)
        | Record::Settled(..)
        | Record::Expired(..) => {
            return;
        }
    };
    rng.flip(bytes);
}
