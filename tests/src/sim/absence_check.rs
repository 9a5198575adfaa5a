//! Checks each "still empty" of a correct replica against the versions that really existed (R-4.2c, R-4.2d).
//!
//! The proof of linearizability needs this guarantee: if the replica has stored a matching version, or has voted for the swap that
//! wrote it, then the version was taken before the absence check began. A history shows a false answer only if the client
//! depends on this replica, and other operations see the version at the right moments. This check needs neither.

use std::collections::BTreeMap;

use bts_core::codec;
use bts_core::configuration::Policy;
use bts_core::content::TakeRequest;
use bts_core::crypto::sign::{Kind, SignedBytes};
use bts_core::ids::{AbsenceCheckId, ClientId, ContentHash, Lsn, RequestId, VersionId};
use bts_core::message::{ClientBody, ClientRequest, ReadRequest, Reply, ReplyBody, Since};
use bts_core::replica::{Outgoing, Outputs, Record};

use super::contents::{Contents, Stored};

/// What one replica has logged, and what clients have asked it.
#[derive(Debug, Default)]
pub(super) struct AbsenceHistory {
    /// The contents that the replica has stored or voted for, in the order of its log.
    known: Vec<(Lsn, ContentHash, KnownBy)>,
    /// The requests of round 1. A malicious client may send several with one id.
    reads: BTreeMap<(ClientId, RequestId), Vec<ReadRequest>>,
    checks: BTreeMap<(ClientId, AbsenceCheckId), Queries>,
}

#[derive(Debug, PartialEq, Eq)]
enum KnownBy {
    Storing,
    FirstVote,
    /// A commit vote in the instance of this version.
    CommitVote(VersionId),
}

/// The queries of one absence check. A reply may wait for the disk, so each query is judged when it arrives.
#[derive(Debug, Default)]
struct Queries {
    /// The request of round 1, and when the replica replied "empty".
    began: Option<(RequestId, u64)>,
    /// How many more times the replica may reply "still empty".
    empty: u64,
    /// A match that existed before one of the queries arrived.
    matched: Option<VersionId>,
}

impl AbsenceHistory {
    /// Notes a request just before the replica handles it. For a query, returns the versions that forbid "still empty".
    pub(super) fn on_request(
        &mut self,
        client: ClientId,
        request: &ClientRequest,
        contents: &Contents,
        policy: &Policy,
    ) -> Vec<VersionId> {
        if let ClientBody::Read(read) = &request.body {
            let reads = self.reads.entry((client, request.request)).or_default();
            reads.push(read.clone());
        }
        let ClientBody::StillEmpty { check, .. } = request.body else {
            return Vec::new();
        };
        let matches = self.matches(client, check, contents, policy);
        let queries = self.checks.entry((client, check)).or_default();
        match matches.first() {
            Some(version) => queries.matched = Some(version.clone()),
            None => queries.empty += 1,
        }
        matches
    }

    /// Notes the records of the replica, and checks its replies. Fails with the version that makes a reply false.
    pub(super) fn on_outputs(
        &mut self,
        now_us: u64,
        out: &Outputs,
        contents: &Contents,
    ) -> Result<(), VersionId> {
        for (lsn, record) in &out.records {
            self.on_record(*lsn, record, contents);
        }
        for outgoing in &out.send {
            if let Outgoing::Client(client, reply) = outgoing {
                self.on_reply(now_us, *client, reply)?;
            }
        }
        Ok(())
    }

    /// Notes that the replica starts with a log that ends at this record.
    pub(super) fn on_restart(&mut self, last: Lsn) {
        self.known.retain(|(lsn, ..)| *lsn <= last);
        self.reads.clear();
        self.checks.clear();
    }

    /// Returns the number of first votes that the replica has given to swaps.
    pub(super) fn swap_votes(&self) -> usize {
        let known = self.known.iter();
        known.filter(|(.., by)| *by == KnownBy::FirstVote).count()
    }

    /// Returns whether the replica has ever stored this version.
    pub(super) fn has_stored(&self, version: &VersionId, contents: &Contents) -> bool {
        let hashes = self.known.iter().filter(|(.., by)| *by == KnownBy::Storing);
        let mut stored = hashes.filter_map(|(_, hash, _)| contents.stored.get(hash));
        stored.any(|stored| stored.id == *version)
    }

    fn on_record(&mut self, lsn: Lsn, record: &Record, contents: &Contents) {
        let (kind, signed, by) = match record {
            Record::Entry(entry, _) => (Kind::Entry, entry, KnownBy::Storing),
            Record::Decided(decision) => (Kind::Take, &decision.take, KnownBy::Storing),
            Record::FirstVote(take) if decode(take).replacement.is_some() => {
                (Kind::Take, take, KnownBy::FirstVote)
            }
            Record::CommitVote(_, take) => (Kind::Take, take, KnownBy::CommitVote(decode(take).id)),
            _ => return,
        };
        // If a commit vote helps to decide, all later ones are for the same request. So only the latest counts.
        if matches!(by, KnownBy::CommitVote(_)) {
            self.known.retain(|(.., earlier)| *earlier != by);
        }
        self.known.push((lsn, contents.hash_of(kind, signed), by));
    }

    fn on_reply(&mut self, now_us: u64, client: ClientId, reply: &Reply) -> Result<(), VersionId> {
        match reply.body {
            ReplyBody::Found {
                check: Some(check), ..
            } => {
                let queries = self.checks.entry((client, check)).or_default();
                queries.began = Some((reply.request, now_us));
            }
            ReplyBody::EmptySince {
                check,
                since: Since::Nothing,
                ..
            } => {
                let queries = self.checks.entry((client, check)).or_default();
                match queries.empty.checked_sub(1) {
                    Some(left) => queries.empty = left,
                    None => return queries.matched.clone().map_or(Ok(()), Err),
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the known versions that match an absence check, and have existed since it began. A replica learns that a version was
    /// taken only after a correct replica has logged the decision, so that instant counts as the end of the version.
    fn matches(
        &self,
        client: ClientId,
        check: AbsenceCheckId,
        contents: &Contents,
        policy: &Policy,
    ) -> Vec<VersionId> {
        let queries = self.checks.get(&(client, check));
        let Some((request, began_us)) = queries.and_then(|queries| queries.began) else {
            return Vec::new();
        };
        let reads = &self.reads[&(client, request)];
        let is_match = |stored: &&Stored| {
            let attributes = stored.new.attributes.as_ref();
            let author = (!stored.is_anonymous()).then_some(stored.author);
            reads.iter().all(|read| {
                *stored.id.space() == read.space
                    && read.template.matches(&stored.new.tuple)
                    && read.template.origin.accepts(&stored.id, author)
                    && policy.may(&client.key, &read.space, attributes, read.mode.is_take())
            })
        };
        let has_lasted = |stored: &&Stored| {
            let removed = contents.removed.get(&stored.id);
            removed.is_none_or(|(_, removed_us)| *removed_us > began_us)
        };
        let known = self.known.iter();
        let written = known.filter_map(|(_, hash, _)| contents.stored.get(hash));
        let matches = written.filter(has_lasted).filter(is_match);
        matches.map(|stored| stored.id.clone()).collect()
    }
}

fn decode(take: &SignedBytes) -> TakeRequest {
    codec::decode_payload(&take.payload).expect("a logged take request")
}
