//! The write-ahead log of a stopped replica. Operators fetch it as a snapshot.

use std::path::Path;

use bts_core::codec;
use bts_core::crypto::sign::{SignedBytes, Signer};
use bts_core::hash::Digest;
use bts_core::ids::{Incarnation, Lsn};
use bts_core::limits::RECORDS_PER_PART_MAX;
use bts_core::replica::Record;
use bts_core::replica::reconfiguration::sign_snapshot;
use serde_bytes::ByteBuf;

use crate::home;
use crate::settings::Settings;
use crate::store::{DiskStore, Store, StoreError};

/// Maximum number of bytes of records in one reply. A single record may be longer.
const PAGE_BYTES: usize = 1 << 20;

/// The log of a stopped replica, in memory. The store stays open, so that no other process uses it.
pub(super) struct StoppedLog {
    store: DiskStore,
    records: Vec<Vec<u8>>,
    position: Lsn,
    reconfiguration_id: Digest,
}

impl StoppedLog {
    /// Reads the store of a replica that has stopped.
    pub(super) fn open(settings: &Settings, home: &Path) -> Result<Self, StoreError> {
        let number = settings.cluster.configuration().number();
        let dir = home::store_dir(home, number);
        let (mut store, _) = DiskStore::open(&dir, &settings.store_identity())?;
        let (mut records, mut position, mut reconfiguration_id) = (Vec::new(), Lsn(0), None);
        store.replay(&mut |log| {
            for (lsn, record) in log {
                if let Record::Stopped(stopped) = &record {
                    reconfiguration_id = Some(*stopped);
                }
                records.push(codec::encode(&record));
                position = lsn;
            }
        })?;
        let reconfiguration_id = reconfiguration_id.ok_or_else(|| {
            let what =
                "the replica has stopped, but the write-ahead log does not say for which reconfiguration";
            StoreError::Other(format!("{}: {what}", dir.display()))
        })?;
        Ok(Self {
            store,
            records,
            position,
            reconfiguration_id,
        })
    }

    pub(super) fn incarnation(&self) -> Incarnation {
        self.store.incarnation()
    }

    pub(super) fn position(&self) -> Lsn {
        self.position
    }

    /// Returns the id of the reconfiguration for which the replica has stopped.
    pub(super) fn reconfiguration_id(&self) -> Digest {
        self.reconfiguration_id
    }

    pub(super) fn len(&self) -> u64 {
        self.records.len() as u64
    }

    pub(super) fn snapshot_header(&self, signer: &Signer) -> SignedBytes {
        sign_snapshot(
            signer,
            self.reconfiguration_id,
            self.records.iter().map(Vec::as_slice),
        )
    }

    /// Returns the next records after the first `skip`.
    pub(super) fn page(&self, skip: u64) -> Vec<ByteBuf> {
        let skip = usize::try_from(skip).unwrap_or(usize::MAX);
        let (mut page, mut bytes) = (Vec::new(), 0);
        for record in self.records.iter().skip(skip) {
            bytes += record.len();
            let is_full = page.len() == RECORDS_PER_PART_MAX;
            if is_full || bytes > PAGE_BYTES && !page.is_empty() {
                break;
            }
            page.push(ByteBuf::from(record.clone()));
        }
        page
    }
}
