//! The two-phase commit of several tuples, with these steps:
//!
//! 1. **Stage** each new tuple as a hidden entry that expires when the claimed entry is removed.
//! 2. **Decide:** swap the claim for a *commit record*, whose note lists the staged versions.
//! 3. **Reveal** each listed version by a swap. If this swap loses, another client was faster.
//! 4. **Remove** the record. The replicas then delete the tuples that failed attempts have staged.
//!
//! If the holder dies after step 2, the record becomes *unfinished*, and any client that claims or
//! awaits the tuple rolls the commit forward by repeating steps 3 and 4. These steps need no lock,
//! because each step replaces one exact version.

use std::time::Duration;

use bts_core::codec;
use bts_core::content::NewTuple;
use bts_core::expiry::Expiry;
use bts_core::ids::{ContentHash, Seq, Session, VersionId};
use bts_core::limits::FIELDS_MAX;
use bts_core::message::FoundVersion;
use bts_core::state::{Note, State};
use futures_util::future::{join_all, try_join_all};
use serde::{Deserialize, Serialize};

use super::foreign_seals::has_seal;
use super::{COMMIT_TUPLES_MAX, content_of};
use crate::access::{WriteOptions, millis, now_ms};
use crate::client::UnreadableItem;
use crate::entries::{Entries, Rights};
use crate::error::Error;
use crate::large::{self, large_bytes};
use crate::runtime::calls::{self, CallState};
use crate::space::encoding::{Decoded, Encoding};
use crate::space::{Mode, Space};

use crate::tuple::Tuple;

/// How long a staged tuple outlives the claimed entry. Without the delay, a replica that applies
/// the removal before the reveals would announce needless expiries.
const STAGED_TTL: Duration = Duration::from_secs(1);

/// The tuples that this client has staged for one attempt to commit, as replicas store them.
#[derive(Clone, Debug)]
pub(super) struct Staged(Vec<FoundVersion>);

/// The note of a commit record. The signer of the record has created all listed entries.
#[derive(Debug, Serialize, Deserialize)]
struct StagedList {
    session: Session,
    #[serde(deserialize_with = "codec::at_most::<COMMIT_TUPLES_MAX, _, _>")]
    versions: Vec<ListedVersion>,
}

#[derive(Debug, Serialize, Deserialize)]
struct ListedVersion {
    seq: Seq,
    version: u64,
    /// The number of stored fields, which a read needs.
    arity: usize,
}

impl<M: Mode> Space<M> {
    /// Stages tuples that expire when the entry `parent` is removed. After an error, removes the
    /// tuples that were already staged, to free their quota.
    pub(super) async fn stage(
        &self,
        tuples: Vec<Tuple>,
        parent: &VersionId,
    ) -> Result<Staged, Error> {
        let writes = tuples
            .into_iter()
            .map(|tuple| self.stage_one(tuple, parent));
        let mut staged = Staged(Vec::new());
        let mut failure = None;
        for written in join_all(writes).await {
            match written {
                Ok(version) => staged.0.push(version),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        let Some(error) = failure else {
            return Ok(staged);
        };
        staged.discard(&self.entries);
        Err(error)
    }

    async fn stage_one(&self, tuple: Tuple, parent: &VersionId) -> Result<FoundVersion, Error> {
        let options = &self.entries.options;
        let hidden = WriteOptions {
            access: options.access.clone(),
            ttl: Some(STAGED_TTL),
            parent: Some(parent.clone()),
            ..WriteOptions::default()
        };
        let mut new = hidden.apply(tuple);
        let ttl_ms = options.ttl.map(millis);
        new.attributes.get_or_insert_default().state = State::Staged { ttl_ms };
        let (new, uploads) = self.encode(new, None).await?;
        let (id, hash) = large::write_staged(&self.entries, new.clone(), uploads).await?;
        calls::note_progress();
        Ok(FoundVersion {
            id,
            hash,
            signer: self.entries.shared.public_key(),
            tuple: new.tuple,
            attributes: new.attributes,
            partial_content: None,
        })
    }

    /// Returns whether a version is an unfinished commit that this handle may be able to finish.
    pub(in crate::space) fn can_finish(&self, found: &FoundVersion) -> bool {
        let entries = &self.entries;
        matches!(found.state(), State::Unfinished(_))
            && !matches!(self.encoding, Encoding::Raw)
            && entries.may_take(found)
            && entries.check_rights(&entries.name, Rights::Both).is_ok()
            && !self.is_skipped(UnreadableItem::Content(found.hash))
            && !self.skips_reserved(found)
    }

    /// Skips the records of later releases, because removing such a record could lose a tuple.
    fn skips_reserved(&self, record: &FoundVersion) -> bool {
        let is_reserved = matches!(record.state(), State::Unfinished(note) if is_reserved(note));
        if is_reserved {
            self.remember_unreadable(UnreadableItem::Content(record.hash));
            let (space, signer) = (self.name(), record.signer);
            tracing::warn!(
                "only a later release of BTS can finish a commit of the client {signer} in the space {space}: upgrade this client"
            );
        }
        is_reserved
    }

    /// Finishes a commit whose holder has died or stalled. If this handle cannot read one of the
    /// new tuples, the handle leaves the record to other clients, and skips the record from then
    /// on.
    ///
    /// The commit is already decided, so these writes do not count as an effect of the current
    /// call.
    pub(super) async fn finish_abandoned(&self, record: FoundVersion) -> Result<(), Error> {
        let finished = CallState::begin().scope(self.finish_record(record)).await;
        self.entries.note_wait();
        finished.map_err(Error::without_effect)
    }

    async fn finish_record(&self, record: FoundVersion) -> Result<(), Error> {
        let mut own = Vec::new();
        let mut small = Vec::new();
        let listed = read_staged(&self.entries, &record).await?.into_iter();
        for staged in listed.filter(|staged| self.entries.may_take(staged)) {
            if staged.signer == self.entries.shared.public_key() {
                own.push(staged);
                continue;
            }
            let Some(tuple) = self.decode_staged(&record, &staged).await? else {
                return Ok(());
            };
            let is_large = large_bytes(&tuple) > 0;
            let new = revealed(NewTuple {
                tuple,
                ..content_of(&staged)
            })
            .anonymous();
            let reveal = async move { self.swap_version(&staged, new).await };
            // Only one large tuple is in memory at a time.
            if is_large {
                reveal.await?;
            } else {
                small.push(reveal);
            }
        }
        try_join_all(small).await?;
        Staged(own).reveal(&self.entries).await?;
        let removal = self.entries.compare_and_swap(&record.id, record.hash, None);
        removal.await.map(drop)
    }

    /// Decodes another client's staged tuple, whose seal and files belong to that client. Returns
    /// `None` if this client cannot finish the commit now.
    async fn decode_staged(
        &self,
        record: &FoundVersion,
        staged: &FoundVersion,
    ) -> Result<Option<Tuple>, Error> {
        let stored = staged.tuple.clone();
        match self
            .decode_stored(&staged.id, stored, staged.signer)
            .await?
        {
            Decoded::Tuple(tuple)
                if matches!(self.encoding, Encoding::Plain) && has_seal(&tuple) =>
            {
                self.remember_unreadable(UnreadableItem::Content(record.hash));
                Ok(None)
            }
            Decoded::Tuple(tuple) => Ok(Some(tuple)),
            Decoded::Removed => Ok(None),
            Decoded::Unreadable(defect) => {
                self.check_member().await?;
                self.skip(
                    &[UnreadableItem::Content(record.hash)],
                    record.signer,
                    &defect,
                );
                Ok(None)
            }
        }
    }
}

impl Staged {
    pub(super) fn note(&self) -> Note {
        let listed = |staged: &FoundVersion| ListedVersion {
            seq: staged.id.seq(),
            version: staged.id.version(),
            arity: staged.tuple.arity(),
        };
        let list = StagedList {
            session: self
                .0
                .first()
                .map_or(Session(0), |first| first.id.session()),
            versions: self.0.iter().map(listed).collect(),
        };
        codec::encode(&list).into()
    }

    /// Reveals the tuples of a decided commit. The tuples keep their seals and their files. A full
    /// quota does not block the reveal, because each replacement is smaller than its staged
    /// version.
    pub(super) async fn reveal(&self, entries: &Entries) -> Result<(), Error> {
        let reveals = self.0.iter().map(|staged| {
            let new = revealed(content_of(staged));
            entries.compare_and_swap(&staged.id, staged.hash, Some(new))
        });
        try_join_all(reveals).await.map(drop)
    }

    /// Removes the staged tuples in the background. The caller must know that no commit record
    /// lists them, or ever will. If the removal fails, the tuples expire when the claimed entry is
    /// removed.
    pub(super) fn discard(self, entries: &Entries) {
        let shared = &entries.shared;
        let shutdown = shared.shutdown.guard();
        let entries = entries.clone();
        let _ = shared.spawn(async move {
            let _shutdown = shutdown;
            let remove = |staged: FoundVersion| {
                let entries = &entries;
                async move {
                    entries
                        .compare_and_swap(&staged.id, staged.hash, None)
                        .await
                }
            };
            join_all(self.0.into_iter().map(remove)).await;
        });
    }
}

/// Removes this client's commit record, which may have become unfinished meanwhile.
pub(super) async fn remove_record(
    entries: &Entries,
    id: &VersionId,
    hash: ContentHash,
    arity: usize,
) -> Result<(), Error> {
    if entries.compare_and_swap(id, hash, None).await?.is_some() {
        return Ok(());
    }
    let current = entries.find_entry(id, arity).await?;
    let is_same_record = |found: &FoundVersion| {
        found.id == id.next() && matches!(found.state(), State::Unfinished(_))
    };
    if let Some(unfinished) = current.filter(is_same_record) {
        entries
            .compare_and_swap(&unfinished.id, unfinished.hash, None)
            .await?;
    }
    Ok(())
}

/// Reads the versions that a record lists, and that are still staged.
///
/// The result has only versions that the signer of the record has staged for the entry of the
/// record, because a malicious client can list any entry. A malformed note lists nothing.
pub(super) async fn read_staged(
    entries: &Entries,
    record: &FoundVersion,
) -> Result<Vec<FoundVersion>, Error> {
    let (State::Committed(Note(note)) | State::Unfinished(Note(note))) = record.state() else {
        return Ok(Vec::new());
    };
    let Ok(StagedList { session, versions }) = codec::decode_payload(note) else {
        return Ok(Vec::new());
    };
    let read = |listed: ListedVersion| async move {
        let entry = VersionId::written(entries.name.clone(), record.signer, session, listed.seq);
        let current = entries
            .find_entry(&entry, listed.arity.min(FIELDS_MAX))
            .await?;
        // A later version may be somebody's claim or commit.
        let is_listed = |found: &FoundVersion| found.id.version() == listed.version;
        Ok::<_, Error>(current.filter(is_listed))
    };
    let found = try_join_all(versions.into_iter().map(read)).await?;
    let is_staged = |found: &FoundVersion| is_staged_for(found, record);
    Ok(found.into_iter().flatten().filter(is_staged).collect())
}

/// Returns whether a note begins with an empty list, and continues.
fn is_reserved(Note(note): &Note) -> bool {
    let start = codec::decode_start::<(Session, u64)>(note);
    start.is_ok_and(|start| start.1 == 0 && note.len() > codec::encoded_len(&start))
}

fn is_staged_for(found: &FoundVersion, record: &FoundVersion) -> bool {
    let attributes = found.attributes.as_ref();
    let parent = attributes.and_then(|attributes| attributes.expiry.as_ref()?.parent.as_deref());
    matches!(found.state(), State::Staged { .. })
        && found.signer == record.signer
        && parent == Some(&record.id.at(u64::MAX))
}

/// Returns the visible form of a staged content. Its TTL begins now.
fn revealed(mut staged: NewTuple) -> NewTuple {
    if let Some(attributes) = &mut staged.attributes
        && let State::Staged { ttl_ms } = attributes.state
    {
        attributes.state = State::Free;
        attributes.expiry = ttl_ms.map(|ttl_ms| Expiry {
            ttl_ms,
            written_at_ms: now_ms(),
            parent: None,
        });
    }
    staged
}

#[cfg(all(test, feature = "seal"))]
mod tests {
    use bts_cluster::Cluster;

    use super::*;
    use crate::seal::Protection;
    use crate::{Client, Config, template};

    #[test]
    fn frozen_note_is_kept() {
        let StagedList { session, versions } = crate::golden::decode("commit.note");
        let listed = versions.iter().map(|it| (it.seq.0, it.version, it.arity));
        assert_eq!(session, Session(1));
        assert!(listed.eq([(3, 4, 5), (6, 7, 8)]));
    }

    #[tokio::test]
    async fn reserved_note_is_left_to_a_later_release() -> Result<(), Box<dyn std::error::Error>> {
        let cluster = Cluster::start(1, &["alice"])?;
        let client = Client::connect(Config::load(cluster.settings("alice"))?).await?;
        let space = client.space("default")?.without_timeout();
        let empty = Staged(Vec::new()).note().0.to_vec();
        for (number, note) in [(1, [&empty[..], &[7]].concat()), (2, empty)] {
            space.out(("job", number)).await?;
            let job = crate::Query::template(&template!["job", number]);
            let free = space
                .entries
                .find(job.clone(), true)
                .await?
                .ok_or("it exists")?;
            let record = content_of(&free).claimed(1).committed(note.into());
            let entries = &space.entries;
            entries
                .compare_and_swap(&free.id, free.hash, Some(record))
                .await?;
            let unfinished = job.with_scope(bts_core::state::Scope::Claimable);
            let record = entries.find(unfinished, true).await?.ok_or("it expires")?;
            assert_eq!(space.can_finish(&record), number == 2);
        }
        space.wait_none(template!["job", 2]).await?;
        assert_eq!(space.claims(template!["job", _]).await?.len(), 1);
        Ok(())
    }

    /// The holder dies after its decision.
    #[tokio::test]
    async fn dump_has_the_tuples_of_an_unfinished_commit() -> Result<(), Box<dyn std::error::Error>>
    {
        let cluster = Cluster::start(1, &["alice"])?;
        let client = Client::connect(Config::load(cluster.settings("alice"))?).await?;
        let space = client.space("default")?.without_timeout();
        space.out(("job",)).await?;
        let job = crate::Query::template(&template!["job"]);
        let free = space.entries.find(job, true).await?.ok_or("it exists")?;
        let children = vec![Tuple(vec!["child".into(), 2.into()]); 2];
        let staged = space.stage(children.clone(), &free.id.at(u64::MAX)).await?;
        let record = content_of(&free).claimed(1).committed(staged.note());
        let entries = &space.entries;
        entries
            .compare_and_swap(&free.id, free.hash, Some(record))
            .await?;
        let dumped: Vec<_> = futures_util::TryStreamExt::try_collect(space.dump(None)).await?;
        assert_eq!(dumped, children);
        assert_eq!(space.break_claims(template!["job"]).await?.left, 1);
        Ok(())
    }

    /// The holder dies after its decision. Bob does not know that Alice has sealed the space.
    #[tokio::test]
    async fn plain_handle_finishes_no_sealed_commit() -> Result<(), Box<dyn std::error::Error>> {
        let cluster = Cluster::start(4, &["alice", "bob"])?;
        let connect = async |name| Client::connect(Config::load(cluster.settings(name))?).await;
        let plain = connect("alice").await?.space("default")?.without_timeout();
        let sealed = plain.sealed(
            &plain
                .raw()
                .create_sealing_key(&[Protection::Open], &[])
                .await?,
        );
        sealed.out(("scan", 1)).await?;
        let stored = template!["scan", _, _];
        let free = plain
            .entries
            .find(crate::Query::template(&stored), false)
            .await?;
        let free = free.ok_or("it exists")?;
        let child = Tuple(vec!["child".into(), 2.into()]);
        let staged = sealed.stage(vec![child; 2], &free.id.at(u64::MAX)).await?;
        let record = content_of(&free).claimed(1).committed(staged.note());
        let deciding = sealed
            .entries
            .compare_and_swap(&free.id, free.hash, Some(record));
        assert!(deciding.await?.is_some());

        let bob = connect("bob").await?.space("default")?;
        let impatient = bob.with_timeout(Duration::from_secs(3));
        assert!(impatient.wait_none(stored).await.is_err());
        sealed.wait_none(template!["scan", _]).await?;
        assert_eq!(sealed.rd_all(template!["child", _]).await?.len(), 2);
        Ok(())
    }
}
