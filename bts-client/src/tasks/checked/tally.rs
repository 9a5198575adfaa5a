//! Counts the answers to a checked task, records them, and waits for its end.

use std::collections::HashSet;
use std::future::ready;
use std::time::Duration;

use bts_core::codec;
use bts_core::ids::{PublicKey, VersionId};
use bts_core::message::FoundVersion;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, TryStreamExt};

use super::answer::{Answer, Secret};
use super::{Fingerprint, Roster};
use crate::access::now_ms;
use crate::error::Error;
use crate::tasks::error::Failed;
use crate::tasks::queue::{CONCURRENT, Queue, Stored};
use crate::tasks::results::{Ended, RECHECKS};
use crate::tasks::task::{Phase, Position, Task, TaskState};
use crate::tuple::Field;

/// The error of a disputed task. All clients can read it, so it names nobody.
pub(super) const DISPUTED: &str = "disputed";

/// A checked task with its answers. The lists have one element for each owner.
#[derive(Debug)]
pub(in crate::tasks) struct Tally {
    pub(in crate::tasks) stored: Stored,
    pub(super) roster: Roster,
    /// The runs whose answers had not been recorded.
    pub(super) runs: Vec<Option<Stored>>,
    /// Other clients than the submitter know no answers.
    pub(super) answers: Vec<Option<Answer>>,
    /// The version that would record what is new.
    next: Option<Task>,
}

impl Tally {
    /// Returns the output that more owners have signed than any other, and their number.
    pub(super) fn leader(&self) -> (Option<Fingerprint>, usize) {
        let outputs = self.answers.iter().flatten().filter_map(Answer::output);
        let count = |output: &Fingerprint| outputs.clone().filter(|it| it == output).count();
        let most = outputs.clone().map(|it| count(&it)).max().unwrap_or(0);
        let leading = Vec::from_iter(outputs.clone().filter(|it| count(it) == most));
        let is_unique = leading.len() == most;
        (leading.first().copied().filter(|_| is_unique), most)
    }

    /// Returns the task with all answers, and with its end if they decide it.
    fn recorded(&self, now_ms: u64) -> Task {
        let (mut task, mut roster) = (self.stored.task.clone(), self.roster.clone());
        let answers = Secret::Answers.encrypt(&self.stored.version, &codec::encode(&self.answers));
        roster.answers = answers.expect("this client has a valid key");
        task.output = roster.to_field();
        let silent = self.answers.iter().filter(|it| it.is_none()).count();
        let (most, deadline_ms) = (self.leader().1, roster.deadline_ms(&task));
        match task.state {
            state if state.is_finished() => task.decided(state),
            _ if most >= roster.agree => task.decided(TaskState::Done),
            _ if most + silent < roster.agree || now_ms >= deadline_ms => task.abandoned(DISPUTED),
            _ => task.undecided(deadline_ms),
        }
    }
}

impl Queue {
    /// Reads the runs of a checked task. Without `is_thorough`, an imitation can hide a run.
    pub(in crate::tasks) async fn tally(
        &self,
        stored: Stored,
        is_thorough: bool,
    ) -> Result<Tally, Error> {
        let (id, is_own, now_ms) = (
            stored.task.id.clone(),
            self.has_submitted(&stored),
            now_ms(),
        );
        let roster = Roster::of(&stored.task).ok_or_else(|| stored.malformed())?;
        let recorded = Secret::Answers.decrypt(self, &stored.version, &roster.answers);
        let recorded = recorded.and_then(|it| codec::decode_payload(&it).ok());
        let mut recorded: Vec<Option<Answer>> = recorded.filter(|_| is_own).unwrap_or_default();
        recorded.resize(roster.owners.len(), None);
        let unrecorded = |seat: usize| roster.runs.get(seat).filter(|_| recorded[seat].is_none());
        let runs = try_join_all(
            (0..recorded.len()).map(|seat| self.find_run(unrecorded(seat), is_thorough)),
        )
        .await?;
        let answer = |seat: usize| {
            let run = runs[seat].as_ref().filter(|_| is_own);
            let new = run
                .and_then(|run| self.read_answer((&id, run), roster.input, &roster.owners[seat]));
            recorded[seat].clone().or(new)
        };
        let mut tally = Tally {
            answers: (0..recorded.len()).map(answer).collect(),
            next: None,
            stored,
            roster,
            runs,
        };
        if is_own {
            let next = tally.recorded(now_ms);
            let is_new = tally.answers != recorded || next.state != tally.stored.task.state;
            tally.next = is_new.then_some(next);
        }
        Ok(tally)
    }

    /// Reads the run that has this entry and this id, and no imitation of it.
    async fn find_run(
        &self,
        run: Option<&(VersionId, String)>,
        is_thorough: bool,
    ) -> Result<Option<Stored>, Error> {
        let Some((entry, id)) = run else {
            return Ok(None);
        };
        let is_genuine = |found: &FoundVersion| found.id.at(0) == *entry;
        let found = self
            .find_preferring(self.with_id(id), |it| !is_thorough || is_genuine(it))
            .await?;
        Ok(found.filter(is_genuine).as_ref().and_then(Stored::of))
    }

    /// Works like [`tally`](Self::tally), and the submitter records what is new. Returns `None` if the task is gone.
    pub(in crate::tasks) async fn settle(
        &self,
        mut stored: Stored,
    ) -> Result<Option<Tally>, Error> {
        loop {
            let mut tally = self.tally(stored, true).await?;
            let next = tally.next.take();
            if next.is_none() || self.replace(&mut tally.stored, next).await? {
                return Ok(Some(tally));
            }
            let Some(later) = self.find_own_checked(&tally.stored.task.id).await? else {
                return Ok(None);
            };
            stored = later;
        }
    }

    /// Settles all undecided tasks of this client key in the queue.
    pub(in crate::tasks) async fn settle_all(&self) -> Result<(), Error> {
        let undecided = self.list(self.in_phase(Phase::Undecided));
        let own = undecided.try_filter(|it| ready(self.has_submitted(it)));
        let settle = |stored| async move { self.settle(stored).await.map(drop) };
        own.try_for_each_concurrent(CONCURRENT, settle).await
    }

    /// Waits until a checked task of this client key has ended. Returns `None` if it is gone.
    pub(in crate::tasks) async fn until_decided(&self, id: &str) -> Result<Option<Stored>, Error> {
        // Each run ends the pause only once, so a forged one cannot keep this client busy.
        let (mut awaited, mut ends, mut pause) =
            (HashSet::new(), FuturesUnordered::new(), RECHECKS.0);
        while let Some(stored) = self.find_own_checked(id).await?
            && let Some(tally) = self.settle(stored).await?
        {
            if tally.stored.task.state.is_finished() {
                return Ok(Some(tally.stored));
            }
            for ((_, run), answer) in tally.roster.runs.iter().zip(&tally.answers) {
                if answer.is_none() && awaited.insert(run.clone()) {
                    let (phase, id) = (Phase::Owned.into(), run.as_str().into());
                    let ended = self.template([(Position::Phase, phase), (Position::Id, id)]);
                    ends.push(self.entries().find(ended, true));
                }
            }
            let left = tally
                .roster
                .deadline_ms(&tally.stored.task)
                .saturating_sub(now_ms());
            tokio::select! {
                Some(ended) = ends.next() => drop(ended?),
                () = tokio::time::sleep(pause.min(Duration::from_millis(left))) => pause = RECHECKS.1.min(2 * pause),
            }
        }
        Ok(None)
    }

    /// Returns how a checked task of this client has ended.
    pub(in crate::tasks) async fn agreed_result(
        &self,
        stored: Stored,
    ) -> Result<Ended<Field>, Error> {
        let tally = self.tally(stored, true).await?;
        let (task, verdict) = (&tally.stored.task, self.verdict(&tally));
        let result = match tally.leader() {
            (Some(agreed), votes)
                if task.state == TaskState::Done && votes >= tally.roster.agree =>
            {
                let output = self.any_output(&tally, agreed).await?;
                output.map_err(|why| Failed::new(format!("cannot read the agreed result: {why}")))
            }
            _ if verdict.is_disputed => Err(Failed::new(format!("{DISPUTED}: {verdict}"))),
            _ => Err(task.failure()),
        };
        let verdict = Some(verdict);
        Ok(Ended { result, verdict })
    }

    /// Returns the output of the first agreeing owner that has stored it properly.
    async fn any_output(
        &self,
        tally: &Tally,
        agreed: Fingerprint,
    ) -> Result<Result<Field, String>, Error> {
        let mut output = Err(String::new());
        for (seat, answer) in tally.answers.iter().enumerate() {
            if output.is_err() && answer.as_ref().and_then(Answer::output) == Some(agreed) {
                output = self.output_at(tally, seat).await?;
            }
        }
        Ok(output)
    }

    /// Returns the output of one owner of this client's task. The inner error says why there is none.
    pub(in crate::tasks) async fn output_of(
        &self,
        stored: Stored,
        owner: PublicKey,
    ) -> Result<Result<Field, String>, Error> {
        let tally = self.tally(stored, true).await?;
        match tally.roster.owners.iter().position(|it| *it == owner) {
            Some(seat) => self.output_at(&tally, seat).await,
            None => Ok(Err("it is no owner of this task".into())),
        }
    }

    async fn output_at(&self, tally: &Tally, seat: usize) -> Result<Result<Field, String>, Error> {
        let Some(signed) = tally.answers[seat].as_ref().and_then(Answer::output) else {
            return Ok(Err("it has delivered none".into()));
        };
        match self.find_run(tally.roster.runs.get(seat), true).await? {
            Some(run) => self.read_output(&run, signed).await,
            None => Ok(Err("its owner has removed it".into())),
        }
    }
}
