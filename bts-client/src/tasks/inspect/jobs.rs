//! Counts the checked tasks of jobs for each submitter. Unlike an ordinary task, a checked task has
//! no field for its submitter.

use std::collections::BTreeMap;
use std::pin::pin;

use bts_core::ids::PublicKey;
use bts_core::template::{Origin, Pattern};
use futures_util::TryStreamExt;

use crate::entries::Entries;
use crate::error::Error;
use crate::tasks::checked::entry;
use crate::tasks::checked::record::GROUP;
use crate::tasks::store::validated::Groups;
use crate::tuple::FieldType;

/// Returns the groups of each submitter, by [`entry::COUNTED_BY`]. Lists tasks only until the
/// submitters that it has met account for the `total` of all jobs.
pub(super) async fn checked_by_submitter(
    entries: &Entries,
    total: u64,
) -> Result<BTreeMap<PublicKey, Groups>, Error> {
    let mut in_jobs = entry::template([]);
    in_jobs.patterns[GROUP] = Pattern::Typed(FieldType::Text);
    let mut listed = pin!(entries.list(in_jobs.clone()));
    let mut all = BTreeMap::new();
    let mut counted = 0;
    while counted < total
        && let Some(found) = listed.try_next().await?
    {
        if let Some(author) = found.author().filter(|author| !all.contains_key(author)) {
            let own = in_jobs.clone().with_origin(Origin::Author(author));
            let groups = entries.count(own, entry::COUNTED_BY.into()).await?.groups;
            counted += groups.iter().map(|(_, count)| count).sum::<u64>();
            all.insert(author, groups);
        }
    }
    Ok(all)
}
