//! Tracks locally modified exports, and reports them in the log and the machine's status.

use std::collections::BTreeMap;

use shared::format::counted;
use shared::ids::FileId;
use tracing::warn;

use crate::export::names::ExportPath;
use crate::results::ExportResults;

/// Maximum number of paths named in the condition.
const MAX_NAMED: usize = 3;

#[derive(Debug)]
pub(super) struct Drift {
    /// The path and latest fingerprint of each modified file.
    files: BTreeMap<FileId, (ExportPath, String)>,
    results: ExportResults,
}

impl Drift {
    pub(super) fn new(results: ExportResults) -> Self {
        Self { files: BTreeMap::new(), results }
    }

    pub(super) fn fingerprint(&self, file: &FileId) -> Option<&String> {
        self.files.get(file).map(|(_, fingerprint)| fingerprint)
    }

    /// Returns the error to show in the file's rollout, if the file is modified.
    pub(super) fn error(&self, file: &FileId) -> Option<String> {
        self.files.get(file).map(|(path, _)| describe(path))
    }

    pub(super) fn raise(&mut self, file: &FileId, path: &ExportPath, fingerprint: String) {
        if self.files.insert(file.clone(), (path.clone(), fingerprint)).is_none() {
            warn!("[Export] {}", describe(path));
            self.publish();
        }
    }

    pub(super) fn clear(&mut self, file: &FileId) {
        if self.files.remove(file).is_some() {
            self.publish();
        }
    }

    fn publish(&self) {
        let named: Vec<_> = self.files.values().take(MAX_NAMED).map(|(path, _)| path.to_string()).collect();
        let count = counted(self.files.len() as u64, "exported file");
        let more = if self.files.len() > MAX_NAMED { ", ..." } else { "" };
        let detail = format!("{count} modified locally: {}{more}", named.join(", "));
        self.results.set_drift((!named.is_empty()).then_some(detail));
    }
}

fn describe(path: &ExportPath) -> String {
    format!(
        "{path} was modified locally; overwrite it with the published version, or delete it to restore that version \
         with the default owner and permissions"
    )
}
