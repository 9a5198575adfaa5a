//! Shows the state of a store to its tests.

use super::{DiskStore, State};

impl DiskStore {
    /// Returns where the last batch ends.
    pub(in crate::store) fn end(&self) -> usize {
        self.state.tail.end as usize
    }

    pub(in crate::store) fn state(&self) -> &State {
        &self.state
    }

    /// Returns the names of all files in the log.
    pub(in crate::store) fn names(&self) -> std::collections::BTreeSet<String> {
        let files = self
            .state
            .complete_files
            .iter()
            .map(|complete| complete.file.to_string());
        files.chain([self.tail_name()]).collect()
    }

    /// Returns the name of the file to which batches are appended.
    pub(in crate::store) fn tail_name(&self) -> String {
        self.state.tail.file.to_string()
    }
}
