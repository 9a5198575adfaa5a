//! The public view of the attesters' answers to a checked task.

use std::collections::BTreeMap;
use std::fmt;

use bts_core::ids::PublicKey;
use bts_link::hex;
use serde::{Serialize, Serializer};

use super::answer::{Answer, Reply};
use super::receipt::{Receipt, Statement, shown};
use super::record::Conclusion;
use super::tally::{Tally, leader};
use crate::tasks::record::TaskState;
use crate::tasks::store::Queue;

/// The answers to a [checked](crate::tasks::Tasks::checked) task so far. `Display` lists the
/// attesters grouped by stance.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Verdict {
    /// How many attesters must agree.
    pub agree: usize,
    /// When the task becomes disputed unless enough attesters agree, in Unix seconds.
    pub deadline: u64,
    /// Whether the task finished without agreement. The task's state is then
    /// [`Failed`](TaskState::Failed).
    pub is_disputed: bool,
    /// One vote for each attester.
    pub votes: Vec<Vote>,
    /// The signatures of all agreeing attesters, if the task succeeded and this client is the
    /// submitter. In listings, a task with files has no receipt.
    #[cfg_attr(
        feature = "schema",
        schemars(with = "Option<serde_json::Map<String, serde_json::Value>>")
    )]
    pub receipt: Option<Receipt>,
}

/// The answer of one attester.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Vote {
    /// The attester's client key.
    #[serde(serialize_with = "as_hex")]
    #[cfg_attr(feature = "schema", schemars(with = "String"))]
    pub key: PublicKey,
    /// The attester's name in the cluster file, or else its key in hexadecimal.
    pub name: String,
    /// How the answer relates to the other answers.
    pub stance: Stance,
    /// The state of the attester's run, if the stance is working or silent. With these stances,
    /// `None` means that the attester removed its run.
    pub state: Option<TaskState>,
    /// The SHA-256 hash of the attester's result, in hexadecimal. Only the submitter sees the hash.
    pub sha256: Option<String>,
    /// The hash of each returned file, except in listings. An empty directory has a name that ends
    /// with `/`, and a hash of zeros.
    pub files: BTreeMap<String, String>,
    /// Why the attester failed. If the attester has not answered: why its latest attempt failed, or
    /// why a worker declined the task.
    pub error: Option<String>,
}

/// How the answer of an attester relates to the other answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Stance {
    /// The attester delivered the agreed result or, if there is no agreement, the result with the
    /// most votes.
    Agreed,
    /// The attester delivered a different result.
    Differed,
    /// The attester delivered a result that was not compared, because the task is unfinished, no
    /// other attester delivered, or this client is not the submitter.
    Answered,
    /// The attester exhausted its attempts, or its answer is invalid.
    Failed,
    /// A worker of the attester is running the task.
    Working,
    /// The attester has not answered, and none of its workers holds the task.
    Silent,
}

impl Stance {
    const ALL: [Self; 6] = [
        Self::Agreed,
        Self::Differed,
        Self::Answered,
        Self::Failed,
        Self::Working,
        Self::Silent,
    ];

    /// Returns the name in lower case.
    pub fn name(self) -> &'static str {
        [
            "agreed", "differed", "answered", "failed", "working", "silent",
        ][self as usize]
    }
}

impl Verdict {
    /// Returns the names of the attesters with this stance.
    pub fn names(&self, stance: Stance) -> Vec<&str> {
        let votes = self.votes.iter().filter(|vote| vote.stance == stance);
        votes.map(|vote| vote.name.as_str()).collect()
    }
}

/// For example `3 of 4 must agree; agreed: paris, oslo, lima; differed: kyoto`.
impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} must agree", self.agree, self.votes.len())?;
        let groups = Stance::ALL.map(|stance| (stance.name(), self.names(stance).join(", ")));
        let mut groups = groups.iter().filter(|(_, names)| !names.is_empty());
        groups.try_for_each(|(stance, names)| write!(f, "; {stance}: {names}"))
    }
}

impl Tally {
    pub(crate) fn verdict(&self, queue: &Queue) -> Verdict {
        let task = &self.entry.task;
        let conclusion = task.roster.round.conclusion;
        let (leader, most) = leader(self.answers.iter().flatten());
        let agreed = leader.filter(|_| most > 1 || conclusion == Conclusion::Agreed);
        let is_compared = task.state().is_finished() && (agreed.is_some() || leader.is_none());
        let mut votes = Vec::new();
        let mut signatures = Vec::new();
        for (seat, key) in task.roster.attesters.iter().enumerate() {
            let answer = self.answers[seat].as_ref();
            let run = self.runs[seat].as_ref().map(|run| &run.task);
            let (stance, error) = match (answer.map(|answer| &answer.reply), run) {
                (Some(Reply::Signed(..)), _) if !is_compared => (Stance::Answered, None),
                (Some(Reply::Signed(signed)), _) if Some(signed.output) == agreed => {
                    signatures.push((*key, signed.signature.as_slice()));
                    (Stance::Agreed, None)
                }
                (Some(Reply::Signed(..)), _) => (Stance::Differed, None),
                (Some(Reply::Failed(error)), _) => (Stance::Failed, Some(error)),
                (None, Some(run)) => match (run.state(), run.history.errors.last()) {
                    (TaskState::Done, _) => (Stance::Answered, None),
                    (state, error) if state.is_finished() => (Stance::Failed, error),
                    (TaskState::Running, error) => (Stance::Working, error),
                    (_, error) => (Stance::Silent, error.or(Some(&run.history.report))),
                },
                (None, None) => (Stance::Silent, None),
            };
            let output = answer.and_then(Answer::output);
            let inventory = output.and_then(|output| self.lists.output(output));
            votes.push(Vote {
                key: *key,
                name: queue.name_of(*key),
                stance,
                state: run
                    .filter(|_| matches!(stance, Stance::Working | Stance::Silent))
                    .map(|run| run.state()),
                sha256: output.map(|output| hex(&output.sha256)),
                files: inventory
                    .map(|output| shown(&output.files))
                    .unwrap_or_default(),
                error: error.filter(|error| !error.is_empty()).cloned(),
            });
        }
        let result = agreed.filter(|_| conclusion == Conclusion::Agreed);
        let statement =
            result.and_then(|output| Statement::of_own(queue, task, output, &self.lists));
        Verdict {
            agree: task.roster.agree,
            deadline: task.deadline_ms() / 1000,
            is_disputed: conclusion == Conclusion::Disputed,
            votes,
            receipt: statement.map(|statement| Receipt::new(&statement, &signatures)),
        }
    }
}

fn as_hex<S: Serializer>(key: &PublicKey, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&key.to_string())
}
