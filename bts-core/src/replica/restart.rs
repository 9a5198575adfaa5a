//! Restart. The kernel restores the durable state, and the other components derive their state from it. Sessions, absence
//! checks, waiters and reservations are lost. The messages that the replica has received about pending instances are
//! lost too, but clients and peers repeat them.

use super::derived::Derived;
use super::kernel::{DecodedRecord, Kernel, Record, Unreplayable, WalReader};
use super::{Options, Outputs, Replica};
use crate::counters;
use crate::ids::Lsn;
use crate::time::Time;

impl Replica {
    /// Returns the records for a [snapshot](crate::reconfiguration::write_snapshot) of the replica, which must have stopped.
    pub fn live_records(&self) -> impl Iterator<Item = Record> {
        self.ctx.state().live_records()
    }

    /// Restores a replica from the records of its write-ahead log. All of them must be durable.
    pub fn restore(
        options: Options,
        now: Time,
        log: impl IntoIterator<Item = (Lsn, Record)>,
        out: &mut Outputs,
    ) -> Result<Self, Unreplayable> {
        let mut reader = WalReader::new(options.configuration.clone());
        let log = log.into_iter();
        let read = log.map(|(lsn, record)| (lsn, reader.read(record)));
        Self::restore_read(options, now, read, out)
    }

    /// Restores a replica from records that a [`WalReader`] has read, in the order of the WAL.
    pub fn restore_read(
        options: Options,
        now: Time,
        log: impl IntoIterator<Item = (Lsn, DecodedRecord)>,
        out: &mut Outputs,
    ) -> Result<Self, Unreplayable> {
        let mut derived = Derived::new(&options);
        derived.begin_replay();
        let (kernel, decisions) = Kernel::restore(&options, log, &mut derived)?;
        derived.end_replay(kernel.state());
        let mut replica = Self::with_state(kernel, derived, options);
        replica.ctx.now = now;
        for (lsn, id) in decisions {
            replica.streams.continue_after(lsn);
            replica.collector.check_soon(&mut replica.ctx, id);
        }
        replica.ctx.count(counters::RESTART);
        replica.expiries.restart(&mut replica.ctx);
        replica.instances.reopen(&mut replica.ctx);
        replica.run_until_idle();
        replica.ctx.drain_into(out);
        Ok(replica)
    }
}
