//! The replica's status report, and its listing of spaces.

use std::collections::{BTreeMap, BTreeSet};

use super::Replica;
use crate::ids::{ClientId, ContentHash, Lsn, PublicKey, SpaceName, VersionId};
use crate::limits::{GROUPS_PER_PAGE_ENTRY, REPORTED_LIMITS_MAX};
use crate::message::{NearLimit, SpacesPage, StatusReport};

/// What one client key makes a replica hold. Each amount has its own limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Charges {
    /// The used bytes of its three quotas in all zones.
    pub stored_bytes: u64,
    /// The bytes of its waiters, absence checks and deferred requests, and of the replies that wait for the disk.
    pub waiting_bytes: usize,
    /// Its undecided take requests. A long one counts as several.
    pub open_votes: usize,
    /// The open fetches that its requests have caused.
    pub fetches: usize,
    /// Its sessions that are connected, or have just closed.
    pub sessions: usize,
}

impl Replica {
    /// Returns what is charged to a client key.
    pub fn charges(&self, key: PublicKey) -> Charges {
        let (ctx, accounts) = (&self.ctx, self.ctx.derived.accounts.all_of(key));
        Charges {
            stored_bytes: accounts.flat_map(|it| it.quotas()).sum(),
            waiting_bytes: self.readers.charged_to(&key)
                + self.deferred_for_index.charged_to(&key)
                + ctx.deferred_for_version.charged_to(key)
                + ctx.kernel.unsynced_bytes_of(&key),
            open_votes: self.instances.open_votes_of(&key),
            fetches: ctx.fetches.charged_to(&key),
            sessions: ctx.sessions.count_of(key),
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

    /// Returns a status report without evidence, waiters and accused clients. Clients cannot increase its size or its cost.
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
            kept_decisions: self.ctx.state().kept_count(),
            forgettable_bytes: self.ctx.derived.accounts.forgettable_bytes(),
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
            near_limits: self.near_limits(|_| true),
            problems: Vec::new(),
            clock_ms: 0,
            anti_entropy: self.anti_entropy.progress(self.ctx.connected),
        }
    }

    /// Returns the part of this replica's state that the client may see. An operator sees all quotas, accusations against
    /// anybody, and the waiters in the spaces that it may read. Other clients see the quotas and waiters of their own client key,
    /// and accusations against replicas and against themselves.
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
        let concerns = |near: &NearLimit| {
            let rules = near
                .space
                .as_ref()
                .map_or(&policy.others, |it| policy.of(it));
            near.client
                .map_or(rules.insert.includes(&to.key), |it| it == to.key)
        };
        // Evidence against `f` replicas fits into a reply.
        let evidence = self.ctx.rejections.evidence.values().cloned();
        StatusReport {
            near_limits: self.near_limits(|it| is_operator || concerns(it)),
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

    fn near_limits(&self, is_shown: impl FnMut(&NearLimit) -> bool) -> Vec<NearLimit> {
        let shown = self.ctx.derived.accounts.near_limits().filter(is_shown);
        shown.take(REPORTED_LIMITS_MAX).collect()
    }

    /// Returns a page of the spaces that the client may read, with its own usage. Of the other spaces that the policy
    /// names, it sees only its own usage. Operators see all spaces and clients.
    pub(super) fn spaces(&self, client: &PublicKey, after: Option<&SpaceName>) -> SpacesPage {
        let (policy, accounts) = (
            self.ctx.options.configuration.policy(),
            &self.ctx.derived.accounts,
        );
        let is_operator = policy.operators.contains(client);
        // Either way, the replica skips only spaces that the policy names. So clients cannot make a page expensive.
        let names: Box<dyn Iterator<Item = SpaceName>> =
            match is_operator || policy.others.read.includes(client) {
                true => Box::new(accounts.spaces_after(after).cloned()),
                false => {
                    let named = policy
                        .spaces
                        .keys()
                        .flat_map(|it| [it.clone(), it.keys(), it.pieces()]);
                    let later: BTreeSet<_> = named.filter(|it| Some(it) > after).collect();
                    Box::new(later.into_iter())
                }
            };
        let mut usages = names.filter_map(|name| {
            let mut usage = accounts.usage_of(&name, (!is_operator).then_some(*client))?;
            if !is_operator && !policy.may_read(client, &name, None) {
                (usage.entries, usage.bytes) = (0, usage.clients.first()?.1);
            }
            Some(usage)
        });
        let (mut spaces, mut rows) = (Vec::new(), 0);
        while rows < self.ctx.options.limits.page_entries * GROUPS_PER_PAGE_ENTRY
            && let Some(usage) = usages.next()
        {
            rows += 1 + usage.clients.len();
            spaces.push(usage);
        }
        let is_last = usages.next().is_none();
        SpacesPage { spaces, is_last }
    }
}
