//! The contents that correct replicas have stored and removed, according to their logs. Checks that
//! no content expires before its TTL is over, and that an expiry writes only
//! the replacement that the author has named.

use std::collections::{BTreeMap, BTreeSet};

use bts_core::codec;
use bts_core::content::{Attributes, EntryPayload, NewTuple, TakeRequest};
use bts_core::crypto::sign::{Kind, SignedBytes, SigningContext};
use bts_core::ids::{ContentHash, Lsn, PublicKey, VersionId};
use bts_core::replica::Record;
use bts_core::state::State;

#[derive(Debug)]
pub(crate) struct Contents {
    pub(crate) stored: BTreeMap<ContentHash, Stored>,
    /// For each removed version: the content that the take request names, and when the first
    /// replica applied the decision.
    pub(crate) removed: BTreeMap<VersionId, (ContentHash, u64)>,
    /// The removed versions that have no replacement.
    ended: BTreeSet<VersionId>,
    /// The versions that were removed before a restore, or by it.
    inherited: BTreeSet<VersionId>,
    /// The floor of each generation, and when it began.
    pub(crate) floors: Vec<(u64, u64)>,
    context: SigningContext,
    /// How much clocks may run fast, in thousandths.
    skew_per_mille: u64,
}

#[derive(Debug)]
pub(crate) struct Stored {
    pub(crate) id: VersionId,
    pub(crate) author: PublicKey,
    pub(crate) new: NewTuple,
    /// When the first replica stored the content.
    pub(crate) at_us: u64,
}

impl Stored {
    pub(crate) fn is_anonymous(&self) -> bool {
        self.new
            .attributes
            .as_ref()
            .is_some_and(|attributes| attributes.state.is_anonymous())
    }

    /// Returns whether an expiry request of this content has the right author and replacement.
    /// Applies the patch without the code of bts-core, so that errors there show. `key_check`
    /// checks the replacements of keys.
    fn permits(&self, expiry: &TakeRequest) -> bool {
        let NewTuple {
            mut tuple,
            attributes,
        } = self.new.clone();
        let mut attributes = attributes.unwrap_or_default();
        let replacement = attributes.patch.take().map(|patch| {
            for (position, value) in patch.fields {
                tuple.0[usize::from(position)] = value;
            }
            let attributes = Some(Attributes {
                state: match attributes.state.clone() {
                    State::Claimed { deliveries } => State::Anonymous { deliveries },
                    State::Committed(note) => State::Unfinished(note),
                    other => other,
                },
                expiry: patch.expiry,
                rank: patch.rank,
                ..attributes
            });
            NewTuple { tuple, attributes }
        });
        expiry.client == self.author && (self.id.is_key() || expiry.replacement == replacement)
    }
}

impl Contents {
    pub(crate) fn new(context: SigningContext, skew_per_mille: u64) -> Self {
        Self {
            stored: BTreeMap::new(),
            removed: BTreeMap::new(),
            ended: BTreeSet::new(),
            inherited: BTreeSet::new(),
            floors: Vec::new(),
            context,
            skew_per_mille,
        }
    }

    /// Notes a restored state. The TTLs of its expiries have run in another cluster, and it may have
    /// forgotten the removal of a parent.
    pub(crate) fn inherit(&mut self, records: &[(Lsn, Record)]) -> Result<(), String> {
        for (_, record) in records {
            if let Record::Decided(decision) = record {
                let take: TakeRequest =
                    codec::decode_payload(&decision.take.payload).expect("a logged take request");
                self.inherited.insert(take.id);
            }
            self.on_record(0, record)?;
        }
        for (hash, child) in &self.stored {
            let expiry = child
                .new
                .attributes
                .as_ref()
                .and_then(|all| all.expiry.as_ref());
            let Some(parent) = expiry.and_then(|expiry| expiry.parent.as_deref()) else {
                continue;
            };
            let is_parent = |stored: &Stored| (&parent.at(0)..=parent).contains(&&stored.id);
            if !self.stored.values().any(is_parent) {
                self.removed.entry(parent.clone()).or_insert((*hash, 0));
            }
        }
        Ok(())
    }

    /// Notes and checks a record of a correct replica.
    pub(crate) fn on_record(&mut self, now_us: u64, record: &Record) -> Result<(), String> {
        match record {
            Record::Entry(signed, ..) => {
                let EntryPayload {
                    id,
                    tuple,
                    attributes,
                } = codec::decode_payload(&signed.payload).expect("a logged entry");
                if id.is_key() {
                    return Err(format!("stores the tuple {id} among keys"));
                }
                self.store(
                    now_us,
                    Kind::Entry,
                    signed,
                    signed.signer,
                    id,
                    NewTuple { tuple, attributes },
                );
            }
            Record::Decided(decision) => {
                let take = self.check_take(now_us, &decision.take)?;
                if let Some(new) = take.replacement {
                    self.store(
                        now_us,
                        Kind::Take,
                        &decision.take,
                        take.client,
                        take.id.next(),
                        new,
                    );
                } else {
                    self.ended.insert(take.id.clone());
                }
                self.removed
                    .entry(take.id)
                    .or_insert((take.content, now_us));
            }
            Record::FirstVote(take) => _ = self.check_take(now_us, take)?,
            Record::Promise(_, takes) => {
                for take in takes {
                    self.check_take(now_us, take)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the hash of the content that an entry or a swap writes.
    pub(crate) fn hash_of(&self, kind: Kind, signed: &SignedBytes) -> ContentHash {
        ContentHash(self.context.leaf(kind, &signed.signer, &signed.payload))
    }

    /// Returns when the TTL of a content began, and its length in milliseconds. Returns `None` if
    /// the content has no TTL, or if it has a parent that is not removed.
    pub(crate) fn ttl_of(&self, stored: &Stored) -> Option<(u64, u64)> {
        let expiry = stored.new.attributes.as_ref()?.expiry.as_ref()?;
        let Some(parent) = &expiry.parent else {
            return Some((stored.at_us, expiry.ttl_ms));
        };
        let removals = self.removed.range(parent.at(0)..=parent.at(u64::MAX));
        let ends = removals.filter(|(id, _)| **id >= **parent || self.ended.contains(id));
        let removed_us = ends.map(|(_, (_, at_us))| *at_us).min()?;
        Some((removed_us.max(stored.at_us), expiry.ttl_ms))
    }

    /// Like [`Self::ttl_of`], for a parent that may count as removed without a decision, because it
    /// is below the floor.
    fn ttl_below_floor(&self, stored: &Stored) -> Option<(u64, u64)> {
        let expiry = stored.new.attributes.as_ref()?.expiry.as_ref()?;
        let parent = expiry.parent.as_ref().filter(|parent| parent.is_key())?;
        let (_, since_us) = self
            .floors
            .iter()
            .find(|floor| parent.version() < floor.0)?;
        Some((stored.at_us.max(*since_us), expiry.ttl_ms))
    }

    fn store(
        &mut self,
        at_us: u64,
        kind: Kind,
        by: &SignedBytes,
        author: PublicKey,
        id: VersionId,
        new: NewTuple,
    ) {
        let hash = self.hash_of(kind, by);
        self.stored.entry(hash).or_insert(Stored {
            id,
            author,
            new,
            at_us,
        });
    }

    /// Decodes a take request. Fails if the take request is an expiry that is forged, or whose TTL
    /// is not over even by the fastest clock.
    fn check_take(&self, now_us: u64, signed: &SignedBytes) -> Result<TakeRequest, String> {
        let take: TakeRequest =
            codec::decode_payload(&signed.payload).expect("a logged take request");
        let is_over = |(began_us, ttl_ms): (u64, u64)| {
            ttl_ms <= (now_us + 1 - began_us) * (1000 + self.skew_per_mille) / 1_000_000
        };
        let stored = self.stored.get(&take.content);
        let ttls = |stored| [self.ttl_of(stored), self.ttl_below_floor(stored)];
        let ttl = stored.into_iter().flat_map(ttls).flatten().min();
        let is_expiry = take.is_expiry() || signed.signer == SignedBytes::NOBODY;
        if is_expiry && stored.is_some_and(|stored| !stored.permits(&take)) {
            return Err(format!("logs a forged expiry request: {take:?}"));
        }
        if is_expiry && !ttl.is_some_and(is_over) && !self.inherited.contains(&take.id) {
            Err(format!("lets {} expire before its TTL is over", take.id))
        } else {
            Ok(take)
        }
    }
}
