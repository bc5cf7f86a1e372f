//! Stores the phase and the slot of each group.
//!
//! A group has neither a name nor a directory, and another definition may rename, reorder, join or split its services. So
//! its state is stored under the paths of its artifacts, and a later group finds it through any of them.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use grapevine_base::private_file;
use grapevine_control::wire::deploy_state::{GroupRecord, GroupState};
use grapevine_tree::TreeError;
use parking_lot::Mutex;
use tracing::warn;

use crate::deploy::error::DeployError;
use crate::deploy::releases::releases_path;

/// In the peer's data directory.
const FILE: &str = "changes.json";

/// No path is in two records. All paths that are not in a change share one, so that they differ from unknown paths. Does no I/O.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Records(Vec<GroupRecord>);

impl Records {
    /// Returns the changes that any of `paths` is in, or `None` if all of them are unknown.
    pub fn find(&self, paths: &BTreeSet<PathBuf>) -> Option<Vec<GroupRecord>> {
        let mut known = self.0.iter().filter(|record| !record.paths.is_disjoint(paths)).peekable();
        known.peek()?;
        Some(known.filter(|record| !is_idle(record)).cloned().collect())
    }

    /// Records that `paths` are in no change, except for those in `change`.
    pub fn replace(&mut self, paths: &BTreeSet<PathBuf>, change: Option<GroupRecord>) {
        let mut idle = self.0.extract_if(.., |record| is_idle(record)).next().unwrap_or_default();
        idle.paths.extend(paths.iter().cloned());
        idle.paths.retain(|path| change.as_ref().is_none_or(|change| !change.paths.contains(path)));

        self.retain(|path| !paths.contains(path));
        self.0.extend(change);
        self.0.push(idle);
    }

    pub fn retain(&mut self, keeps: impl Fn(&Path) -> bool) {
        self.0.iter_mut().for_each(|record| record.paths.retain(|path| keeps(path)));
        self.0.retain(|record| !record.paths.is_empty());
    }
}

fn is_idle(record: &GroupRecord) -> bool {
    record.state == GroupState::default()
}

/// The file with all records. All functions block.
#[derive(Debug)]
pub(super) struct GroupStates {
    path: PathBuf,
    /// The content of the file. Locked while that is written.
    records: Mutex<Records>,
}

impl GroupStates {
    pub(super) fn load(data_dir: &Path) -> Self {
        let path = data_dir.join(FILE);
        let stored = fs::read(&path).and_then(|json| Ok(serde_json::from_slice(&json)?)).inspect_err(|error| {
            if error.kind() != ErrorKind::NotFound {
                warn!("[Deploy] {} is damaged ({error}); undraining each service that is healthy", path.display());
            }
        });

        // A crash may have cut the removal of a service short. One that is added later has no part in that change.
        let mut records = Records(stored.unwrap_or_default());
        records.retain(|path| fs::exists(releases_path(path)).unwrap_or(true));
        Self { path, records: Mutex::new(records) }
    }

    pub(super) fn find(&self, paths: &BTreeSet<PathBuf>) -> Option<Vec<GroupRecord>> {
        self.records.lock().find(paths)
    }

    pub(super) fn replace(&self, paths: &BTreeSet<PathBuf>, record: Option<GroupRecord>) -> Result<(), DeployError> {
        let mut records = self.records.lock();
        let mut changed = records.clone();
        changed.replace(paths, record);

        let write = || private_file::write(&self.path, &serde_json::to_vec_pretty(&changed.0)?);
        write().map_err(TreeError::io("write", &self.path))?;
        *records = changed;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use grapevine_control::wire::deploy_state::Phase;

    use super::*;

    fn paths(names: &str) -> BTreeSet<PathBuf> {
        names.split(' ').map(PathBuf::from).collect()
    }

    fn record(names: &str, phase: Phase) -> GroupRecord {
        GroupRecord {
            paths: paths(names),
            state: GroupState { phase, ..GroupState::default() },
            ..GroupRecord::default()
        }
    }

    #[test]
    fn each_part_of_a_split_group_keeps_its_state_until_it_saves_its_own() {
        let mut records = Records(vec![record("a b", Phase::Drained)]);
        records.replace(&paths("a"), Some(record("a", Phase::Undrained)));
        assert_eq!(records.find(&paths("b")).unwrap(), [record("b", Phase::Drained)]);

        records.replace(&paths("b"), None);
        assert_eq!(records.find(&paths("a b")).unwrap(), [record("a", Phase::Undrained)]);
    }

    #[test]
    fn joined_group_finds_the_states_of_all_its_parts_and_replaces_them() {
        let mut records = Records(vec![record("a", Phase::Drained), record("b", Phase::Undrained)]);
        assert_eq!(records.find(&paths("a b c")).unwrap().len(), 2);

        records.replace(&paths("a b c"), Some(record("a b c", Phase::Drained)));
        assert_eq!(records.find(&paths("a")).unwrap(), [record("a b c", Phase::Drained)]);
    }

    #[test]
    fn path_stays_known_after_its_change_and_after_its_removal() {
        let mut records = Records::default();
        records.replace(&paths("a"), None);
        records.replace(&paths("b removed"), Some(record("b", Phase::Drained)));
        assert_eq!(records.find(&paths("a")), Some(Vec::new()));
        assert_eq!(records.find(&paths("removed")), Some(Vec::new()));
        assert_eq!(records.find(&paths("other")), None);

        records.replace(&paths("b"), None);
        assert_eq!(records, Records(vec![record("a b removed", Phase::Serving)]));
    }
}
