//! Restart. A replica restores its state from its write-ahead log. It never contradicts a message that it sent before the
//! restart, because it had logged the records behind the message. Sessions, absence checks, blocked operations and
//! reservations are lost. So are the received messages about pending instances, but clients and peers repeat them.

use std::sync::Arc;

use thiserror::Error;

use super::index::Indexes;
use super::outputs::LoggedMutation;
use super::ranges::WriterSession;
use super::record::{Mutation, Record};
use super::state::{Admitted, PackedWritten};
use super::{Options, Outputs, Replica};
use crate::configuration::Configuration;
use crate::ids::{Lsn, PublicKey};
use crate::invalid::InvalidMessage;
use crate::time::Time;
use crate::verified::Verifier;

/// The reason why a write-ahead log cannot be replayed. The log belongs to another configuration, or it is damaged.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("record {lsn} of the write-ahead log cannot be replayed: {why}")]
pub struct Unreplayable {
    pub lsn: Lsn,
    pub why: BadRecord,
}

/// A fault in a record.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum BadRecord {
    /// It is not a valid record of this configuration.
    #[error(transparent)]
    Forged(#[from] InvalidMessage),
    /// Its number is not higher than that of the record before it.
    #[error("it comes after record {0}")]
    OutOfOrder(Lsn),
    /// It contradicts the records before it.
    #[error("it contradicts the records before it: {0}")]
    Contradicts(&'static str),
}

/// Reads the records of a log, which is most of the work of a replay. Their signatures are not verified again, because the
/// replica did that before it wrote them. Each record can be read on its own, so several threads can share the work.
#[derive(Debug)]
pub struct WalReader {
    verifier: Verifier,
    /// The session that wrote the last entry. The next entry often has the same one.
    session: Option<Arc<WriterSession>>,
}

/// A record that was read, or what is wrong with it.
#[derive(Debug)]
pub struct Logged(Result<Step, InvalidMessage>);

/// The step that a record describes.
#[derive(Debug)]
enum Step {
    /// An entry that is packed already, and the client key that it counts for instead of its writer. Most records of a large log
    /// are entries.
    Entry(PackedWritten, Option<PublicKey>),
    /// Anything else.
    Other(Mutation),
}

impl WalReader {
    /// Creates a reader for logs of this configuration.
    pub fn new(configuration: Arc<Configuration>) -> Self {
        Self {
            verifier: Verifier::without_signature_checks(configuration),
            session: None,
        }
    }

    pub fn read(&mut self, record: Record) -> Logged {
        Logged(self.step(record))
    }

    fn step(&mut self, record: Record) -> Result<Step, InvalidMessage> {
        let Record::Entry(signed, copied_for) = record else {
            return Mutation::from_record(&self.verifier, record).map(Step::Other);
        };
        let entry = self.verifier.entry(signed)?;
        let known = self.session.take();
        let known = known.filter(|session| session.seq_of(&entry.id).is_some());
        let session = known.unwrap_or_else(|| {
            let (session, _) = WriterSession::of(&entry.id);
            Arc::new(session)
        });
        self.session = Some(Arc::clone(&session));
        let packed = PackedWritten::pack(&entry, session);
        Ok(Step::Entry(packed, copied_for))
    }
}

impl Replica {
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

    /// Restores a replica from records that a [`WalReader`] has read, in the order of the log.
    pub fn restore_read(
        options: Options,
        now: Time,
        log: impl IntoIterator<Item = (Lsn, Logged)>,
        out: &mut Outputs,
    ) -> Result<Self, Unreplayable> {
        let mut replica = Self::new(options);
        replica.ctx.now = now;
        for (lsn, logged) in log {
            replica
                .replay(lsn, logged)
                .map_err(|why| Unreplayable { lsn, why })?;
        }
        replica.ctx.state.end_replay();
        replica.ctx.indexes = Indexes::of(&replica.ctx.state);
        replica.ctx.state.drop_leftovers();
        replica.ctx.state.drop_unused_watermarks();
        replica.ctx.count("restart");
        replica.restart_expiry_timers();
        replica.instances.reopen(&mut replica.ctx);
        replica.run_until_idle();
        replica
            .ctx
            .effects
            .discard(replica.ctx.state.take_obsolete());
        replica.ctx.effects.drain_into(out);
        Ok(replica)
    }

    fn replay(&mut self, lsn: Lsn, Logged(step): Logged) -> Result<(), BadRecord> {
        let last = self.ctx.effects.last();
        if !self.ctx.effects.replay(lsn) {
            return Err(BadRecord::OutOfOrder(last));
        }
        if lsn.0 > last.0 + 1 {
            self.ctx.state.journal.on_missing_record(Lsn(lsn.0 - 1));
        }
        let step = step?;
        let admitted = match &step {
            Step::Entry(entry, _) => self.ctx.state.admits_entry(&entry.id()),
            Step::Other(change) => self.ctx.state.admits(change),
        };
        match (admitted.map_err(BadRecord::Contradicts)?, step) {
            (Admitted::Fits, Step::Entry(entry, copied_for)) => {
                self.ctx.state.load(lsn, entry, copied_for);
            }
            (Admitted::Fits, Step::Other(change)) => self.redo(lsn, change),
            (Admitted::Leftover, _) => self.ctx.state.discard(vec![lsn]),
        }
        Ok(())
    }

    fn redo(&mut self, lsn: Lsn, change: Mutation) {
        let logged = LoggedMutation::from_log(lsn, change);
        self.ctx.state.apply(&logged, &mut ());

        if let Mutation::Decided(decided) = logged.change() {
            self.applied(decided);
        }
    }
}
