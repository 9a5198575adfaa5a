//! The names and sizes of the spaces, from `q` status reports. Faulty replicas can neither hide a space nor inflate its size.

use std::collections::BTreeMap;
use std::time::Duration;

use bts_core::ids::SpaceName;
use bts_core::limits::REPORTED_SPACES_MAX;
use bts_core::message::StatusReport;
use bts_core::quorum::{ClusterSize, reached_by};

use super::outcome::BackupError;
use crate::client::Client;

/// How long each attempt waits for replicas that do not report. The next attempt is made only if there was no quorum.
const WAITS: [Duration; 2] = [Duration::from_secs(7), Duration::from_secs(30)];

#[derive(Debug, PartialEq, Eq)]
pub(super) struct SpaceSizes {
    /// The spaces and their sizes. Some correct replica has at least this many entries in the space.
    pub(super) sizes: BTreeMap<SpaceName, u64>,
    /// Whether `f+1` reports may omit spaces, because the client has no right to read them, or because the reports are full.
    pub(super) is_partial: bool,
    /// Whether `f+1` reports were full: they list the maximum number of spaces.
    pub(super) is_full: bool,
}

impl SpaceSizes {
    pub(super) async fn fetch(client: &Client) -> Result<Self, BackupError> {
        let (reports, size) = reports(client).await?;
        Ok(Self::of(&reports, size))
    }

    pub(super) fn size_of(&self, space: &SpaceName) -> u64 {
        self.sizes.get(space).copied().unwrap_or(0)
    }

    fn of(reports: &[StatusReport], size: ClusterSize) -> Self {
        let mut reported = BTreeMap::<SpaceName, Vec<u64>>::new();
        let (mut partial, mut full) = (0, 0);
        for report in reports {
            // A faulty replica may name a space twice.
            let spaces: BTreeMap<_, _> = report
                .spaces
                .iter()
                .take(REPORTED_SPACES_MAX)
                .cloned()
                .collect();
            let listed = spaces.values().copied().fold(0, u64::saturating_add);
            partial += usize::from(listed < report.entries || spaces.len() == REPORTED_SPACES_MAX);
            full += usize::from(spaces.len() == REPORTED_SPACES_MAX);
            for (space, entries) in spaces {
                reported.entry(space).or_default().push(entries);
            }
        }
        // An acknowledged entry appears in at least `listed_by` listings, so its space appears in as many reports.
        reported.retain(|_, sizes| sizes.len() >= size.listed_by(reports.len()));
        let certain = |sizes| reached_by(size.weak_quorum(), sizes).unwrap_or(0);
        Self {
            sizes: reported
                .into_iter()
                .map(|(space, sizes)| (space, certain(sizes)))
                .collect(),
            is_partial: partial >= size.weak_quorum(),
            is_full: full >= size.weak_quorum(),
        }
    }
}

/// Returns the status reports of at least a quorum.
async fn reports(client: &Client) -> Result<(Vec<StatusReport>, ClusterSize), BackupError> {
    let (mut needed, mut answered) = (0, 0);
    for wait in WAITS {
        let replicas = client.inspect(wait).await?;
        let reports: Vec<_> = replicas.into_iter().filter_map(|it| it.report).collect();
        let size = client.cluster().configuration().size();
        (needed, answered) = (size.quorum(), reports.len());
        if answered >= needed {
            return Ok((reports, size));
        }
    }
    Err(BackupError::TooFewReports { needed, answered })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(entries: u64, spaces: &[(&str, u64)]) -> StatusReport {
        let named = |(name, size): &(&str, u64)| (SpaceName::new(name).expect("a name"), *size);
        StatusReport {
            entries,
            spaces: spaces.iter().map(named).collect(),
            ..StatusReport::default()
        }
    }

    fn sizes(reports: &[StatusReport]) -> String {
        let SpaceSizes {
            sizes, is_partial, ..
        } = SpaceSizes::of(reports, ClusterSize::new(4, 1).expect("a size"));
        let sizes: Vec<_> = sizes.iter().map(|(it, n)| format!("{it}={n}")).collect();
        format!("{} {is_partial}", sizes.join(","))
    }

    #[test]
    fn sizes_finds_a_space_that_one_replica_hides_and_one_lacks() {
        let (has, lacks) = (report(5, &[("a", 5)]), report(0, &[]));
        assert_eq!(sizes(&[lacks.clone(), lacks, has]), "a=0 false");
    }

    #[test]
    fn sizes_ignores_what_one_of_four_replicas_invents() {
        let has = report(5, &[("a", 5)]);
        let liar = report(u64::MAX, &[("a", 99), ("b", 1), ("b", 1)]);
        assert_eq!(sizes(&[liar, has.clone(), has.clone(), has]), "a=5 false");
    }

    #[test]
    fn sizes_notices_spaces_that_the_reports_leave_out() {
        let more = report(6, &[("a", 5)]);
        assert_eq!(sizes(&[report(0, &[]), more.clone(), more]), "a=5 true");
    }
}
