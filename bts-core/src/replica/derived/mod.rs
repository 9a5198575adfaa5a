//! The derived state: indexes, the journal and the used quotas. They follow from the durable state, whose mutations the kernel
//! reports. An error here can make a replica withhold a vote or answer a read wrongly, but cannot make it give an unsafe vote.

pub(super) mod index;
mod journal;

use std::sync::Arc;

use super::kernel::PresentContent;
use super::kernel::{DurableState, Observer};
use super::options::Limits;
use super::quota::{Quota, Quotas, charge_of_replacement, charges_of_decision};
use crate::content::DecidedTake;
use crate::ids::{Lsn, PublicKey};
use crate::limits::TOMBSTONE_RANGE_BYTES;

use index::Indexes;
use journal::Journal;

#[derive(Debug)]
pub(super) struct Derived {
    pub(super) indexes: Indexes,
    pub(super) journal: Journal,
    pub(super) quotas: Quotas,
    /// Whether a replay is running. The indexes are built at its end, which is much faster than one content at a time.
    is_replaying: bool,
}

impl Derived {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            indexes: Indexes::new(limits.index_chunk),
            journal: Journal::new(limits.journal_removals),
            quotas: Quotas::default(),
            is_replaying: false,
        }
    }

    pub(super) fn begin_replay(&mut self) {
        self.is_replaying = true;
    }

    pub(super) fn end_replay(&mut self, state: &DurableState) {
        self.is_replaying = false;
        self.indexes.fill(state);
        self.journal.end_replay();
    }
}

impl Observer for Derived {
    fn on_inserted(&mut self, held: &Arc<PresentContent>, copy_quota_of: Option<PublicKey>) {
        if !self.is_replaying {
            self.indexes.insert(held);
        }
        self.quotas
            .add(held.author(), &held.hash(), held.charge(), copy_quota_of);
        self.journal.on_written(Arc::clone(held));
    }

    fn on_removed(&mut self, lsn: Lsn, held: Arc<PresentContent>) {
        if !self.is_replaying {
            self.indexes.remove(&held);
        }
        let (author, charge) = (held.author(), held.charge());
        self.quotas.remove(author, &held.hash(), charge);
        if held.is_replacement() {
            self.quotas.replacement_removed(author, charge);
        }
        self.journal.on_removed(lsn, held);
    }

    fn on_decision_kept(&mut self, decided: &DecidedTake) {
        charges_of_decision(decided).for_each(|(quota, bytes)| self.quotas.charge(quota, bytes));
    }

    fn on_decision_collected(&mut self, decided: &DecidedTake) {
        charges_of_decision(decided).for_each(|(quota, bytes)| self.quotas.release(quota, bytes));
        let take = decided.take();
        self.quotas
            .replacement_collected(take.client, charge_of_replacement(take));
    }

    fn on_ranges_changed(&mut self, creator: PublicKey, before: u64, after: u64) {
        for quota in [Quota::Own(creator), Quota::Ranges(creator)] {
            self.quotas.charge(quota, after * TOMBSTONE_RANGE_BYTES);
            self.quotas.release(quota, before * TOMBSTONE_RANGE_BYTES);
        }
    }

    fn on_missing_record(&mut self, lsn: Lsn) {
        self.journal.on_missing_record(lsn);
    }

    fn on_indirect_removal(&mut self, lsn: Lsn) {
        self.journal.on_indirect_removal(lsn);
    }
}
