//! Finds the machines that deploy a name, whether or not it has been published.

use std::collections::BTreeSet;

use grapevine_base::names::QualifiedName;
use shared::ids::PeerId;

use crate::Fleet;

impl Fleet {
    /// Returns the machines whose last known configuration deploys `name`.
    #[doc(hidden)] // internal
    pub fn deployers(&self, name: &QualifiedName) -> BTreeSet<PeerId> {
        let key = name.key();
        let roster = self.0.roster.lock();
        let deployers = roster.machines().iter().filter(|(_, machine)| machine.info.deployments.contains(&key));
        deployers.map(|(id, _)| *id).collect()
    }
}
