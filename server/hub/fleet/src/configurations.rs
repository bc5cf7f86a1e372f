//! The artifacts that any machine has ever followed as its fleet configuration.
//!
//! A group that has scaled to zero applies the latest version when it returns, so an artifact never leaves this set.

use std::collections::BTreeSet;
use std::sync::Arc;

use grapevine_control::wire::deploy_report::DeploymentReport;
use shared::wire::status::NameKey;

#[derive(Debug, Default)]
pub(crate) struct Configurations {
    pub(crate) all: Arc<BTreeSet<NameKey>>,
    /// Those that the catalogue may lack.
    pub(crate) unsaved: BTreeSet<NameKey>,
}

impl Configurations {
    pub(crate) fn note(&mut self, record: &DeploymentReport) {
        if record.is_configuration() && !self.all.contains(&record.name) {
            Arc::make_mut(&mut self.all).insert(record.name);
            self.unsaved.insert(record.name);
        }
    }

    pub(crate) fn load(&mut self, stored: Vec<NameKey>) {
        Arc::make_mut(&mut self.all).extend(stored);
    }
}
