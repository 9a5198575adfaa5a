//! Reads of a key while one writer signs different first values for it.
//!
//! In each state, a client of bts-core reads the key with every combination of replies. The read must return the value that the
//! votes have decided, or version 0 if there is none. This also covers reads that span several states, because of two further
//! checks. A replica never reports version 0 in a delayed reply. And it never reports version 0 after it has delayed a reply or
//! reported a value.

use bts_core::client::{Handle, Input, Op, Outcome, Outputs};
use bts_core::consensus::certificate::VoteKind;
use bts_core::content::{Content, Decision};
use bts_core::ids::ReplicaId;
use bts_core::message::{Disclosed, Reply, ReplyBody};

use super::machine::{Answer, CORRECT, LIAR, SignedMessages};
use crate::adversary::forge;
use crate::model::cluster::BEGIN;
use crate::model::search::{Violation, require};

pub(super) const STALE: Violation = "a read finds no value after the key was written";
const UNDECIDED: Violation = "a read returns a value that was not decided";

/// A part of that the model breaks, by changing the replies that the client receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokenKeyRule {
    /// A replica reports a contested version without waiting for the decision.
    NoWait,
    /// The client needs only `q-1` replies.
    SmallQuorum,
    /// The client accepts a version without a valid decision.
    Unproven,
}

impl BrokenKeyRule {
    pub const ALL: [Self; 3] = [Self::NoWait, Self::SmallQuorum, Self::Unproven];
}

/// Reads the key from every subset of the correct replicas, with every reply of the faulty one. `winners` has a bit for the take
/// request that the votes have decided. Returns the number of reads that ended.
pub(super) fn check(
    signed: &SignedMessages,
    answers: [Answer; CORRECT],
    winners: u8,
    broken: Option<BrokenKeyRule>,
) -> Result<usize, Violation> {
    let breaks = |rule| broken == Some(rule);
    let body = |answer| match answer {
        Answer::Waits if !breaks(BrokenKeyRule::NoWait) => None,
        Answer::Waits | Answer::Unwritten => Some(ReplyBody::Current(None)),
        Answer::Value(take) => Some(current(signed, take, true)),
    };
    let mut lies = vec![None, Some(ReplyBody::Current(None))];
    for take in 0..signed.takes.len() {
        lies.push(Some(current(signed, take, false)));
        if winners >> take & 1 == 1 || breaks(BrokenKeyRule::Unproven) {
            lies.push(Some(current(signed, take, true)));
        }
    }
    let (bodies, mut ended) = (answers.map(body), 0);
    for (lie, heard) in (lies.iter()).flat_map(|lie| (0..1 << CORRECT).map(move |set| (lie, set))) {
        let correct = (0..).zip(bodies.clone());
        let mut replies = vec![(LIAR, lie.clone())];
        replies.extend(correct.map(|(from, body)| (from, body.filter(|_| heard >> from & 1 == 1))));
        if breaks(BrokenKeyRule::SmallQuorum)
            && let Some((_, missing)) = replies.iter_mut().find(|(_, body)| body.is_none())
        {
            *missing = Some(ReplyBody::Current(None));
        }
        match read(signed, replies) {
            Answer::Waits => continue,
            Answer::Unwritten => require(winners == 0, STALE)?,
            Answer::Value(take) => require(winners == 1 << take, UNDECIDED)?,
        }
        ended += 1;
    }
    Ok(ended)
}

/// Returns a reply with the value of a take request. Its decision has `q` votes, or only that of the faulty replica.
fn current(signed: &SignedMessages, take: usize, is_proven: bool) -> ReplyBody {
    let (cluster, take) = (&signed.cluster, signed.takes[take].0.clone());
    let statement =
        forge::first_statement(&cluster.keys.configuration, &take).expect("a take request");
    let first_voter = if is_proven { 1 } else { LIAR };
    let certificate = cluster
        .keys
        .certificate(VoteKind::Commit, &statement, first_voter..=LIAR);
    let content = Content::Replacement(Box::new(Decision { certificate, take }));
    ReplyBody::Current(Some((1, Disclosed(content))))
}

/// Returns the result of a read that receives these replies.
fn read(signed: &SignedMessages, replies: Vec<(u16, Option<ReplyBody>)>) -> Answer {
    let (mut client, mut out) = (signed.cluster.reader(), Outputs::default());
    let id = signed.cluster.id.clone();
    client.handle(BEGIN, Input::Invoke(Handle(0), Op::Get { id }), &mut out);
    let request = out.send[0].1.request;
    for (from, body) in replies {
        if let Some(body) = body {
            let reply = Input::Reply(ReplicaId(from), Reply { request, body });
            client.handle(BEGIN, reply, &mut out);
        }
    }
    match out.done.pop() {
        None => Answer::Waits,
        Some((_, Outcome::Current(found))) if found.id.version() == 0 => Answer::Unwritten,
        Some((_, Outcome::Current(found))) => Answer::Value(signed.number_of(found.hash.0)),
        Some((_, other)) => panic!("a read ends with {other:?}"),
    }
}
