//! Parses the records of format 23, and verifies their signatures.

use bts_core::codec;
use bts_core::ids::{ClusterId, PublicKey, VersionId};
use data_encoding::{BASE64_NOPAD, HEXLOWER};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::access::Access;
use crate::large::reference::bytes_of;
use crate::tasks::checked::{self, CHECKED, Checked, Conclusion, Roster};
use crate::tasks::record::tuple::{self, Position, RUN, TASK, VERSION};
use crate::tasks::record::{CANCELLED, Status, Task, Terms};
use crate::tasks::store::{PushDigest, hash, hash_of_access, signer_of};
use crate::tuple::{Field, Tuple};

/// The positions of the terms and of the roster in a checked task.
const TERMS: usize = 8;
const ROSTER: usize = 9;

/// A task whose submitter is verified. Its record has the current form, but no valid signature.
pub(super) struct OldTask {
    pub(super) queue: String,
    pub(super) record: Record,
    /// Whether the submitter accepted only results with the signature of a trusted worker.
    pub(super) is_trusting: bool,
    /// The client that signed the result, if the task is done.
    pub(super) finisher: Option<PublicKey>,
}

#[expect(clippy::large_enum_variant, reason = "most tasks are ordinary")]
pub(super) enum Record {
    Ordinary(Task),
    Checked(Checked),
}

#[derive(Deserialize)]
pub(super) struct Dependencies {
    pub(super) list: Vec<Awaited>,
    /// The clients whose results count.
    pub(super) trusted: Option<Vec<PublicKey>>,
    pub(super) are_shared: bool,
}

#[derive(Deserialize)]
pub(super) struct Awaited {
    pub(super) submitter: PublicKey,
    pub(super) id: String,
    pub(super) digest: PushDigest,
    pub(super) latch: VersionId,
}

#[derive(Serialize)]
enum Signed<'a> {
    Task,
    State(&'a [u8]),
    /// The hash of the output, unless it was discarded.
    Result(Option<[u8; 32]>),
}

/// The parts of a record that the current form does not have.
#[derive(Deserialize)]
struct Remainder<'a> {
    #[serde(borrow)]
    terms: &'a RawValue,
    history: Withdrawn,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Withdrawn {
    is_trusting: bool,
    /// Whether a run of the job found that the task's files had changed.
    is_invalidated: bool,
    /// When a run of the job last used the result, which restarted the retention time.
    reused: Option<u64>,
}

impl OldTask {
    /// Returns the task in a tuple of any version, if the creator of the entry signed it with these
    /// access lists.
    pub(super) fn verify(
        cluster: ClusterId,
        entry: &VersionId,
        tuple: &Tuple,
        access: &Access,
    ) -> Option<Self> {
        let kind = text(tuple, Position::Kind as usize)?;
        let parse = match (kind, tuple.arity()) {
            (TASK | RUN, tuple::FIELDS) => Self::ordinary,
            (CHECKED, checked::FIELDS) => Self::checked,
            _ => return None,
        };
        let mut tuple = tuple.clone();
        tuple.0[Position::Version as usize] = VERSION.into();
        let (mut task, signer) = parse(cluster, entry, tuple)?;
        let (Record::Ordinary(Task { terms, .. }) | Record::Checked(Checked { terms, .. })) =
            &mut task.record;
        if let Some(recipe) = &mut terms.recipe {
            recipe.input = HEXLOWER.encode(&BASE64_NOPAD.decode(recipe.input.as_bytes()).ok()?);
        }
        (entry.creator() == Some(&signer) && terms.access == hash_of_access(access)).then_some(task)
    }

    pub(super) fn terms(&self) -> &Terms {
        match &self.record {
            Record::Ordinary(task) => &task.terms,
            Record::Checked(task) => &task.terms,
        }
    }

    fn ordinary(cluster: ClusterId, entry: &VersionId, tuple: Tuple) -> Option<(Self, PublicKey)> {
        let mut task = Task::parse(&tuple).ok()?;
        let Remainder { terms, history } =
            serde_json::from_str(text(&tuple, Position::Record as usize)?).ok()?;
        let fields = [&task.input, &task.dependencies];
        let digest = digest_of(
            entry,
            &(cluster, &task.queue, &task.id, terms.get(), fields),
        );
        let submitter = signer(digest, &Signed::Task, &task.signature)?;
        let output = (task.status == Status::Done).then(|| hash(&task.output));
        let finisher = signer(digest, &Signed::Result(output), &task.history.signature);
        if history.is_invalidated {
            cancel(&mut task);
        }
        if let Some((reused, ended)) = history.reused.zip(task.history.ended) {
            let retention_ms = task.retention().timer_ms().unwrap_or(u64::MAX);
            let keep_ms = retention_ms.saturating_add(reused.saturating_sub(ended));
            task.terms.limits.keep_ms = Some(keep_ms);
        }
        let withdrawn: Withdrawn = serde_json::from_str(terms.get()).ok()?;
        let old = Self {
            queue: task.queue.clone(),
            is_trusting: withdrawn.is_trusting && task.run_of().is_none(),
            record: Record::Ordinary(task),
            finisher,
        };
        Some((old, submitter))
    }

    fn checked(
        cluster: ClusterId,
        entry: &VersionId,
        mut tuple: Tuple,
    ) -> Option<(Self, PublicKey)> {
        let (roster, is_invalidated, signature): (Roster, bool, String) =
            codec::decode_payload(bytes_of(&tuple.0[ROSTER])).ok()?;
        tuple.0[ROSTER] = Field::Bytes(codec::encode(&(&roster, "")));
        let mut task = Checked::parse(&tuple).ok()?;
        let queue = text(&tuple, Position::Queue as usize)?;
        let fields = [&task.input, &false.into()];
        let digest = digest_of(
            entry,
            &(cluster, queue, &task.id, text(&tuple, TERMS)?, fields),
        );
        let state = codec::encode(&(roster, is_invalidated));
        let submitter = signer(digest, &Signed::State(&state), &signature)?;
        if is_invalidated {
            task.roster.round.conclusion = Conclusion::Cancelled;
        }
        let old = Self {
            queue: queue.into(),
            record: Record::Checked(task),
            is_trusting: false,
            finisher: None,
        };
        Some((old, submitter))
    }
}

impl Awaited {
    /// Returns the client that signed the proof of success in the latch.
    pub(super) fn finisher(&self, proof: &[u8]) -> Option<PublicKey> {
        let (output, signature): (_, String) = codec::decode_payload(proof).ok()?;
        signer(self.digest, &Signed::Result(output), &signature)
    }
}

/// Discards the outcome of a finished task, so that a retry or a resume runs the task again.
pub(super) fn cancel(task: &mut Task) {
    (task.status, task.output) = (Status::Cancelled, false.into());
    (task.history.errors, task.history.report) = (vec![CANCELLED.into()], String::new());
}

fn text(tuple: &Tuple, position: usize) -> Option<&str> {
    match tuple.0.get(position)? {
        Field::Text(text) => Some(text),
        _ => None,
    }
}

fn digest_of(entry: &VersionId, push: &impl Serialize) -> PushDigest {
    PushDigest(hash(&(hash(push), entry.at(0))))
}

fn signer(digest: PushDigest, signed: &Signed<'_>, signature: &str) -> Option<PublicKey> {
    let message = [b"BTS signed task 4", &hash(&(digest, signed))[..]].concat();
    signer_of(&message, signature)
}
