//! A malicious client that knows the logs of the previous configuration. It writes back
//! removed entries, repeats the take requests of others, and writes back replacements with old or
//! forged decisions.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bts_core::client::{Input, Outputs};
use bts_core::codec;
use bts_core::configuration::Configuration;
use bts_core::consensus::certificate::{QuorumCertificate, Statement, VoteKind};
use bts_core::content::{Content, Decision, TakeRequest};
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{Ballot, ReplicaId};
use bts_core::message::ClientBody;
use bts_core::replica::Record;
use bts_core::time::{Span, Time};

use super::false_snapshots::takes_of;
use super::forge::{first_statement, write_back};
use crate::kit::machine::{ClientMachine, track_connections};
use crate::kit::messages::client_request;
use crate::kit::messages::take_message;
use crate::kit::rng::Rng;

/// Maximum number of requests that the client takes from the logs. It may send each of them to
/// every replica.
const REQUESTS: usize = 60;
/// Upper bound on the sum of the pauses between the requests, in microseconds.
const SPREAD_US: u64 = 200_000;

#[derive(Debug)]
pub struct StaleClient {
    requests: VecDeque<ClientBody>,
    connected: BTreeSet<ReplicaId>,
    rng: Rng,
    sent: u64,
    next: Time,
}

impl StaleClient {
    /// Creates a client that knows these records of an earlier configuration of the cluster.
    pub fn new<'a>(
        records: impl Iterator<Item = &'a Record>,
        configuration: &Configuration,
        mut rng: Rng,
    ) -> Self {
        let mut requests: Vec<_> = records
            .flat_map(|r| requests_of(r, configuration))
            .collect();
        rng.shuffle(&mut requests);
        requests.truncate(REQUESTS);
        Self {
            requests: requests.into(),
            connected: BTreeSet::new(),
            rng,
            sent: 0,
            next: Time::ZERO,
        }
    }
}

fn requests_of(record: &Record, configuration: &Configuration) -> Vec<ClientBody> {
    let mut requests = Vec::new();
    match record {
        Record::Entry(entry, _) => requests.push(write_back(entry.clone())),
        Record::Decided(decision) => requests.extend(replacement_by(decision.clone())),
        _ => {}
    }
    for take in takes_of(record) {
        requests.extend(forged_decision(&take, configuration).and_then(replacement_by));
        requests.push(take_message(take, None));
    }
    requests
}

/// Returns a write-back of the replacement, if the decided take request is a swap.
fn replacement_by(decision: Decision) -> Option<ClientBody> {
    let take: TakeRequest = codec::decode_payload(&decision.take.payload).ok()?;
    take.replacement.is_some().then(|| ClientBody::WriteBack {
        id: take.id.next(),
        content: Content::Replacement(Box::new(decision)),
    })
}

/// Returns a decision that falsely claims that this take request won in an earlier configuration.
fn forged_decision(take: &SignedBytes, configuration: &Configuration) -> Option<Decision> {
    let statement = Statement {
        ballot: Ballot(1),
        ..first_statement(configuration, take)?
    };
    let certificate = QuorumCertificate {
        kind: VoteKind::Commit,
        payload: statement.to_payload(0),
        votes: Vec::new(),
        inherited: Some(Box::new([])),
    };
    Some(Decision {
        certificate,
        take: take.clone(),
    })
}

impl ClientMachine for StaleClient {
    fn handle(&mut self, now: Time, input: Input, out: &mut Outputs) {
        track_connections(&mut self.connected, &input);
        if now < self.next || self.connected.is_empty() {
            return;
        }
        let Some(body) = self.requests.pop_front() else {
            return;
        };
        let most_us = SPREAD_US / REQUESTS as u64;
        self.next = now + Span::from_micros(self.rng.between(1, most_us));
        for to in &self.connected {
            if self.rng.chance(700) {
                self.sent += 1;
                let request = client_request(self.sent, body.clone());
                out.send.push((*to, Arc::new(request)));
            }
        }
    }

    fn deadline(&self) -> Option<(Time, &'static str)> {
        let is_due = !self.requests.is_empty() && !self.connected.is_empty();
        is_due.then_some((self.next, "a stale request"))
    }
}
