//! The steps of a client that takes an entry, so that a test can stop after any of them.

use bts_core::content::{Content, NewTuple};
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{ReplicaId, VersionId};
use bts_core::message::{ClientBody, ReadMode, ReadRequest, ReplyBody, TakeMessage};
use bts_core::template::Template;
use bts_core::tuple::Tuple;

use super::recorder::{ClientResult, HistoryRecorder};
use super::scripted::ScriptedClient;
use super::workers::space_name;
use crate::adversary::forge::content_hash;
use crate::check::history::Call;

/// An entry that is written, and can be taken.
#[derive(Clone, Debug)]
pub struct Target {
    pub id: VersionId,
    pub entry: SignedBytes,
}

/// The answers of replicas to a take request.
#[derive(Debug, Default)]
pub struct Votes {
    /// Replicas that voted for the take request.
    pub voted: Vec<ReplicaId>,
    /// The answers of the other replicas.
    pub others: Vec<(ReplicaId, ReplyBody)>,
}

impl ScriptedClient {
    /// Writes a tuple, and waits until a quorum has it.
    pub async fn write(&mut self, tuple: Tuple) -> Target {
        let id = self.new_id(&space_name());
        let entry = self.entry(id.clone(), tuple);
        let target = Target { id, entry };
        let out = ClientBody::Out {
            entry: target.entry.clone(),
        };
        let request = self.send(&self.replicas(), out);
        let quorum = self.configuration().size().quorum();
        let ack = |body| (body == ReplyBody::Ack).then_some(());
        self.answers(request, quorum, ack).await;
        target
    }

    /// Writes a new tuple with this key, and records this as an operation of `who`.
    pub async fn write_recorded(
        &mut self,
        recorder: &HistoryRecorder,
        who: &str,
        key: &str,
    ) -> (Target, Tuple) {
        let (tuple, began) = (recorder.new_tuple(key), recorder.moment());
        let target = self.write(tuple.clone()).await;
        recorder.note(who, Call::Out(tuple.clone()), began, ClientResult::Written);
        (target, tuple)
    }

    /// Sends the read with which an `inp` begins to all connected replicas, and waits until a
    /// quorum has answered.
    pub async fn begin_inp(&mut self, template: Template) {
        let read = ReadRequest {
            space: space_name(),
            template,
            mode: ReadMode::Inp,
            start: 0,
            spread: 1,
            candidates: 4,
            full: ReplicaId(0),
        };
        let request = self.send(&self.replicas(), ClientBody::Read(read));
        let quorum = self.configuration().size().quorum();
        let found = |body| matches!(body, ReplyBody::Found { .. }).then_some(());
        self.answers(request, quorum, found).await;
    }

    /// Signs a take request of the target.
    pub fn take_of(&mut self, target: &Target, replacement: Option<Tuple>) -> SignedBytes {
        let content = content_hash(self.configuration(), &target.entry);
        self.take(&target.id, content, replacement.map(NewTuple::from))
    }

    /// Sends a take request to these replicas, and waits for the first answer of each. A replica
    /// that cannot vote answers when it knows the outcome.
    pub async fn ask_for_votes(
        &mut self,
        of: &[ReplicaId],
        target: &Target,
        take: &SignedBytes,
    ) -> Votes {
        let take = TakeMessage {
            take: take.clone(),
            content: Some(Content::Signed(target.entry.clone())),
        };
        let request = self.send(of, ClientBody::Take(take));
        let mut votes = Votes::default();
        for (replica, body) in self.answers(request, of.len(), Some).await {
            match body {
                ReplyBody::Voted => votes.voted.push(replica),
                other => votes.others.push((replica, other)),
            }
        }
        votes
    }
}
