//! Watches all keys whose names begin with a prefix. `mirror.rs` has the state machine.

use std::future::ready;

use bts_core::content::Attributes;
use bts_core::ids::{PublicKey, VersionId};
use bts_core::key;
use bts_core::message::FoundVersion;
use bts_core::template::Pattern;
use futures_util::{TryStreamExt, stream};
use serde::de::DeserializeOwned;

use super::list::{self, KEY};
use super::mirror::{KeyEvent, KeyUpdate, Mirror};
use crate::entries::Entries;
use crate::entries::watch::{Observed, Watch, WatchOptions};
use crate::error::Error;
use crate::runtime::calls;
use crate::runtime::stream::ResultStream;
use crate::tuple::{Field, Tuple};
use crate::value::from_field;

struct PrefixWatch {
    /// The entries that store the keys of the space.
    keys: Entries,
    prefix: String,
    watch: Watch,
    mirror: Mirror,
}

pub(crate) async fn watch<T: DeserializeOwned>(
    entries: &Entries,
    prefix: &str,
) -> Result<ResultStream<KeyEvent<T>>, Error> {
    let keys = entries.unrestricted(entries.name.keys()).through_outages();
    let template = list::template(KEY, prefix, Pattern::Any);
    // The watch starts before the listing, so that no change is missed in between.
    let watch = Watch::start(&keys, template, WatchOptions::default()).await?;
    let mut state = PrefixWatch {
        keys,
        prefix: prefix.into(),
        watch,
        mirror: Mirror::default(),
    };
    state.list().await?;
    let events = stream::unfold(state, |mut state| async {
        let event = state.next().await;
        Some((event.and_then(decode), state))
    });
    Ok(ResultStream::new(events))
}

impl PrefixWatch {
    async fn next(&mut self) -> Result<KeyEvent<Field>, Error> {
        loop {
            if let Some(event) = self.mirror.next_event() {
                return Ok(event);
            }
            match self.watch.next().await? {
                Observed::Event(event) => {
                    let lease = event.leased_at_ms.map(|at| (event.signer, at));
                    if let Some(update) =
                        self.update(&event.id, &event.tuple, event.author(), lease)
                    {
                        self.mirror.on_update(update);
                    }
                }
                Observed::Missed => calls::run(self.list()).await?,
            }
        }
    }

    async fn list(&mut self) -> Result<(), Error> {
        let update = |found: FoundVersion| {
            let leased_at = Attributes::leased_at_ms(found.signer, found.attributes.as_ref());
            let lease = leased_at.map(|at| (found.signer, at));
            let update = self.update(&found.id, &found.tuple, found.author(), lease);
            ready(Ok(update))
        };
        let template = list::template(KEY, &self.prefix, Pattern::Any);
        let listed = self.keys.list(template).try_filter_map(update);
        let mut listed: Vec<_> = listed.try_collect().await?;
        listed.sort_by(|one, other| one.name.cmp(&other.name));
        self.mirror.on_listing(listed);
        Ok(())
    }

    /// Returns `None` unless the version belongs to a key with the prefix.
    fn update(
        &self,
        id: &VersionId,
        tuple: &Tuple,
        author: Option<PublicKey>,
        lease: Option<(PublicKey, u64)>,
    ) -> Option<KeyUpdate> {
        let (stored, value) = key::parse(tuple)?;
        Some(KeyUpdate {
            name: list::key_name(id, stored, &self.prefix)?.into(),
            version: id.version(),
            value: value.cloned(),
            author,
            lease,
        })
    }
}

fn decode<T: DeserializeOwned>(event: KeyEvent<Field>) -> Result<KeyEvent<T>, Error> {
    match event {
        KeyEvent::Set {
            name,
            value,
            version,
            author,
        } => match from_field(&value) {
            Ok(value) => Ok(KeyEvent::Set {
                name,
                value,
                version,
                author,
            }),
            Err(reason) => Err(Error::BadValue {
                name: format!("key {name:?}"),
                reason,
            }),
        },
        KeyEvent::Deleted { name } => Ok(KeyEvent::Deleted { name }),
        KeyEvent::Synced => Ok(KeyEvent::Synced),
    }
}
