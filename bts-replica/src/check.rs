//! `bts-replica check`: verifies a store offline, and counts its records.

use std::fmt;
use std::path::Path;

use bts_core::ids::{ClientId, PublicKey, RequestId, Session, TakeNumber};
use bts_core::message::{ClientBody, ClientRequest, Reply, ReplyBody, StatusReport};
use bts_core::replica::{Input, Options, Outgoing, Outputs, Record, Replica};
use bts_core::time::Time;

use crate::reconfiguration::{DataDir, History};
use crate::settings::Settings;
use crate::state_machine::options;
use crate::store::{DiskStore, StateAtOpen, Store, StoreError, Totals};

/// The contents of an intact store, as a check found them.
#[derive(Debug)]
pub struct StoreSummary {
    identity: String,
    incarnation: String,
    was_closed: bool,
    is_accepted: bool,
    peers: usize,
    totals: Totals,
    kinds: [(&'static str, u64); NAMES.len()],
    /// The status report of the replica after a replay.
    report: Option<Box<StatusReport>>,
}

/// Verifies the store in a data directory, without changing its write-ahead log. If `settings` is given, also replays the log as at
/// startup, except during a change of the configuration or on standby. The replica must not be running.
pub fn check(dir: &Path, settings: Option<&Settings>) -> Result<StoreSummary, StoreError> {
    let data_dir = DataDir(dir.to_owned());
    let stored = data_dir.stored()?;
    let restore = |settings: &Settings| History::restore(settings.clone(), &data_dir, &stored);
    let history = settings.map(restore).transpose()?;
    // During a change, or on standby, the newest store belongs to an older configuration.
    let settings = history.as_ref().map(|history| &history.settings);
    let settings = settings.filter(|it| {
        it.id().is_some() && it.cluster.configuration().generation().number == stored.newest_store
    });
    let dir = &data_dir.store(stored.newest_store);
    let (mut store, found) = DiskStore::inspect(dir)?;
    let ours = settings.and_then(Settings::store_identity);
    if let Some(ours) = ours.filter(|ours| ours != store.identity()) {
        return Err(StoreError::Foreign {
            path: dir.to_owned(),
            theirs: store.identity().to_string(),
            ours: ours.to_string(),
        });
    }
    let options = settings.map(options);
    let mut kinds = [0; NAMES.len()];
    let (mut out, mut made) = (Outputs::default(), None);
    store.replay(&mut |log| {
        let log = log.inspect(|(_, record)| kinds[kind(record)] += 1);
        match options.clone() {
            Some(options) => made = Some(Replica::restore(options, Time::ZERO, log, &mut out)),
            None => log.for_each(drop),
        }
    })?;
    let report = match made {
        Some(Ok(replica)) => inspect(replica, options.as_ref()),
        Some(Err(why)) => return Err(store.unreplayable(why)),
        None => None,
    };
    store.note_obsolete(&out.obsolete);
    let mut named = NAMES.map(|name| (name, 0));
    for ((_, count), found) in named.iter_mut().zip(kinds) {
        *count = found;
    }
    Ok(StoreSummary {
        identity: store.identity().to_string(),
        incarnation: store.incarnation().to_string(),
        was_closed: found == StateAtOpen::Clean,
        is_accepted: store.is_accepted(),
        peers: store.peers().len(),
        totals: store.totals(),
        kinds: named,
        report,
    })
}

const NAMES: [&str; 9] = [
    "contents",
    "first votes",
    "ballots entered",
    "prepare votes",
    "commit votes",
    "decisions",
    "tombstone ranges",
    "settled sessions",
    "expiries",
];

fn kind(record: &Record) -> usize {
    match record {
        Record::Entry(..) => 0,
        Record::FirstVote(_) => 1,
        Record::Promise(..) => 2,
        Record::PrepareVote(..) => 3,
        Record::CommitVote(..) => 4,
        Record::Decided(_) => 5,
        Record::Collected(..) => 6,
        Record::Settled(..) => 7,
        Record::Expired(..) => 8,
    }
}

/// Returns the replica's report about itself.
fn inspect(mut replica: Replica, options: Option<&Options>) -> Option<Box<StatusReport>> {
    let key = options.map_or(PublicKey([0; 32]), |options| {
        PublicKey(options.key.verifying_key().to_bytes())
    });
    let session = Session(0);
    let client = ClientId { key, session };
    let request = ClientRequest {
        request: RequestId(0),
        settled_below: TakeNumber(0),
        body: ClientBody::Inspect,
    };
    let mut out = Outputs::default();
    replica.handle(Time::ZERO, Input::ClientConnected(client), &mut out);
    replica.handle(Time::ZERO, Input::Client(client, request), &mut out);
    out.send.into_iter().find_map(|outgoing| match outgoing {
        Outgoing::Client(
            _,
            Reply {
                body: ReplyBody::Report(report),
                ..
            },
        ) => Some(report),
        Outgoing::Client(..) | Outgoing::Peer(..) => None,
    })
}

impl fmt::Display for StoreSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Totals {
            files,
            records,
            live,
            bytes,
        } = self.totals;
        writeln!(f, "the store of {}", self.identity)?;
        let closed = match self.was_closed {
            true => "closed cleanly",
            false => "not closed cleanly: records that were not synced may be lost",
        };
        let used = match self.is_accepted {
            true => "accepted by the peers",
            false => "not yet accepted by the peers",
        };
        let Self {
            incarnation, peers, ..
        } = self;
        writeln!(
            f,
            "incarnation {incarnation}, {used}, {closed}; {peers} peers known"
        )?;
        writeln!(f, "{records} records in {files} files, {bytes} bytes")?;
        for (name, count) in self.kinds {
            writeln!(f, "  {count:>10} {name}")?;
        }
        let Some(report) = &self.report else {
            return write!(f, "intact; add --config to replay it as well");
        };
        let obsolete = 100 * (records - live) / records.max(1);
        writeln!(
            f,
            "{} entries present, {} decisions kept, {obsolete} % of the records obsolete",
            report.entries, report.kept_decisions
        )?;
        write!(f, "intact")
    }
}
