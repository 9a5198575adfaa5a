//! Follows finished tasks. A watch reports new ones, and listings fill the gaps of the watch.

use std::collections::{HashSet, VecDeque};

use bts_core::ids::{PublicKey, VersionId};
use bts_core::message::FoundVersion;
use bts_core::template::Template;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};

use crate::entries::Entries;
use crate::error::Error;
use crate::tuple::Tuple;
use crate::watch::{Observed, Watch, WatchOptions};

/// Number of results that a follower remembers, to skip them if it has to list all results again.
const SEEN_MAX: usize = 200_000;

/// A version of a finished task, from a listing or a watch.
#[derive(Debug)]
pub(crate) struct Reported {
    pub(crate) version: VersionId,
    pub(crate) signer: PublicKey,
    pub(crate) tuple: Tuple,
}

/// Returns a number that only a retry of the task changes, or `None` if the tuple is malformed.
pub(crate) type RoundOf = fn(&Reported) -> Option<u64>;

impl From<FoundVersion> for Reported {
    fn from(found: FoundVersion) -> Self {
        Self {
            version: found.id,
            signer: found.signer,
            tuple: found.tuple,
        }
    }
}

/// Returns the matches that exist, and then all later ones. Each entry appears once for each round.
pub(crate) async fn follow(
    entries: Entries,
    template: Template,
    round_of: RoundOf,
) -> Result<BoxStream<'static, Result<Reported, Error>>, Error> {
    let follower = Follower {
        watch: Watch::start(&entries, template.clone(), WatchOptions::default()).await?,
        listing: Some(entries.list(template.clone()).boxed()),
        entries,
        template,
        round_of,
        seen: HashSet::new(),
        seen_order: VecDeque::new(),
    };
    let next = |mut follower: Follower| async { Some((follower.next().await, follower)) };
    Ok(stream::unfold(follower, next).boxed())
}

struct Follower {
    entries: Entries,
    template: Template,
    round_of: RoundOf,
    watch: Watch,
    listing: Option<BoxStream<'static, Result<FoundVersion, Error>>>,
    seen: HashSet<(VersionId, u64)>,
    seen_order: VecDeque<(VersionId, u64)>,
}

impl Follower {
    async fn next(&mut self) -> Result<Reported, Error> {
        loop {
            let reported = self.next_reported().await?;
            let Some(round) = (self.round_of)(&reported) else {
                continue;
            };
            let key = (reported.version.at(0), round);
            if !self.seen.insert(key.clone()) {
                continue;
            }
            self.seen_order.push_back(key);
            if self.seen_order.len() > SEEN_MAX
                && let Some(oldest) = self.seen_order.pop_front()
            {
                self.seen.remove(&oldest);
            }
            return Ok(reported);
        }
    }

    async fn next_reported(&mut self) -> Result<Reported, Error> {
        loop {
            if let Some(listing) = &mut self.listing
                && let Some(found) = listing.try_next().await?
            {
                return Ok(found.into());
            }
            self.listing = None;
            match self.watch.next().await? {
                Observed::Event(event) => {
                    return Ok(Reported {
                        version: event.id,
                        signer: event.signer,
                        tuple: event.tuple,
                    });
                }
                Observed::Missed => {
                    self.listing = Some(self.entries.list(self.template.clone()).boxed());
                }
            }
        }
    }
}
