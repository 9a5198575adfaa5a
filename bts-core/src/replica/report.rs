//! The replica's status report.

use std::collections::BTreeMap;

use super::Replica;
use super::quota::Quota;
use crate::ids::{ClientId, ContentHash, Lsn, PublicKey, VersionId};
use crate::limits::REPORTED_SPACES_MAX;
use crate::message::StatusReport;

/// What one client key makes a replica hold. Each amount has its own limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Charges {
    /// The used bytes of its three quotas.
    pub stored_bytes: u64,
    /// The bytes of its waiters, absence checks and deferred requests, and of the replies that wait for the disk.
    pub waiting_bytes: usize,
    /// Its undecided take requests. A long one counts as several.
    pub open_votes: usize,
    /// The open fetches that its requests have caused.
    pub fetches: usize,
    /// Its live sessions.
    pub sessions: usize,
}

impl Replica {
    /// Returns what is charged to a client key.
    pub fn charges(&self, key: PublicKey) -> Charges {
        let (ctx, quotas) = (&self.ctx, &self.ctx.derived.quotas);
        Charges {
            stored_bytes: quotas.used(Quota::Own(key))
                + quotas.used(Quota::Copies(key))
                + quotas.removed_replacements(&key),
            waiting_bytes: self.readers.charged_to(&key)
                + self.deferred_for_index.charged_to(&key)
                + ctx.deferred_for_version.charged_to(key)
                + ctx.kernel.unsynced_bytes_of(&key),
            open_votes: self.instances.open_votes_of(&key),
            fetches: ctx.fetches.charged_to(&key),
            sessions: ctx.sessions.live(key, ctx.now).len(),
        }
    }

    /// Returns the id and the hash of each present content, in the order of their ids.
    pub fn present_contents(&self) -> impl Iterator<Item = (VersionId, ContentHash)> {
        let contents = self
            .ctx
            .state()
            .present_after(None)
            .flat_map(|(_, contents)| contents);
        contents.map(|held| (held.id(), held.hash()))
    }

    /// Returns the versions whose decisions are kept, and their winners.
    pub fn kept(&self) -> impl Iterator<Item = (VersionId, ClientId)> {
        let kept = self.ctx.state().kept_from(Lsn(0));
        kept.map(|(_, kept)| (kept.decided.id().clone(), kept.decided.take().taker()))
    }

    /// Returns a status report without evidence and names of spaces and clients. Clients cannot increase its size or its cost.
    pub fn summary(&self) -> StatusReport {
        let configuration = &self.ctx.options.configuration;
        let of_replicas = |counts: &BTreeMap<PublicKey, u64>| {
            let keys = configuration
                .replicas()
                .filter_map(|id| configuration.key_of(id));
            keys.filter_map(|key| Some((key, *counts.get(&key)?)))
                .collect()
        };
        let counters = self.ctx.effects.counters.iter();
        let counters = counters.map(|(name, count)| ((*name).to_owned(), *count));
        StatusReport {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            uptime_us: self.ctx.now.as_micros(),
            entries: self.ctx.state().entry_count(),
            spaces: Vec::new(),
            kept_decisions: self.ctx.state().kept_count(),
            waiters: self.readers.blocked() as u64,
            blocked: Vec::new(),
            sessions: self.ctx.sessions.connected().len() as u64,
            peers: self.ctx.connected.iter().collect(),
            refused: self.ctx.rejections.refused,
            forged: of_replicas(&self.ctx.rejections.forged),
            equivocations: of_replicas(&self.ctx.rejections.equivocations),
            evidence: Vec::new(),
            signatures_checked: self.ctx.verifier.checks(),
            counters: counters.collect(),
            disk_warning: self.ctx.disk.warning().cloned(),
            anti_entropy: self.anti_entropy.progress(self.ctx.connected),
        }
    }

    /// Returns the part of this replica's state that the client may see. An operator sees the names of all spaces, accusations
    /// against anybody, and the waiters in the spaces that it may read. Other clients see the names of the spaces that they may
    /// read, the waiters of their own client key, and accusations against replicas and against themselves.
    pub(super) fn report(&self, to: &ClientId) -> StatusReport {
        let configuration = &self.ctx.options.configuration;
        let policy = configuration.policy();
        let is_operator = policy.operators.contains(&to.key);
        let accusations = |counts: &BTreeMap<PublicKey, u64>| {
            let known = counts
                .iter()
                .filter(|(accused, _)| configuration.may_know(&to.key, accused));
            known
                .map(|(key, count)| (*key, *count))
                .take(1000)
                .collect()
        };
        let spaces = self.ctx.derived.indexes.space_sizes();
        let spaces = spaces.filter(|(name, _)| is_operator || policy.may_read(&to.key, name, None));
        // Evidence against `f` replicas fits into a reply.
        let evidence = self.ctx.rejections.evidence.values().cloned();
        StatusReport {
            spaces: spaces
                .map(|(name, size)| (name.clone(), size as u64))
                .take(REPORTED_SPACES_MAX)
                .collect(),
            blocked: self
                .readers
                .list_blocked((!is_operator).then_some(to.key), |space| {
                    policy.may_read(&to.key, space, None)
                }),
            forged: accusations(&self.ctx.rejections.forged),
            equivocations: accusations(&self.ctx.rejections.equivocations),
            evidence: evidence.take(self.ctx.size.faults().max(1)).collect(),
            ..self.summary()
        }
    }
}
