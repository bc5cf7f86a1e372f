//! `grapevine lock` and `unlock`.

use std::collections::BTreeSet;

use grapevine_base::names::{Name, QualifiedName};
use grapevine_control::wire::lock::{LockIn, LockOut};
use tracing::warn;

use crate::publish::Session;
use crate::publish::error::PublishError;

impl Session {
    /// Returns what `lock` acts on: the visible artifacts of the service `name`, and the artifact `name`. A service often
    /// has the name of its main artifact, and a freeze that left out its settings would be none.
    pub async fn lockable(&self, name: Name) -> Result<Vec<(Self, Name)>, PublishError> {
        let service = self.client.services().await?.into_iter().find(|service| service.name == name.as_str());
        if service.as_ref().is_some_and(|service| service.has_hidden_names) {
            warn!(
                "the service {name} has other artifacts, whose locks stay as they are because you have no right on them"
            );
        }

        let members = service.map_or_default(|service| service.names);
        let mut names: BTreeSet<QualifiedName> = members.iter().filter_map(|it| it.name.parse().ok()).collect();
        if names.is_empty() {
            return Ok(vec![self.clone().address(name).await?]);
        }

        if let Some(owner) = self.client.reader().await?
            && self.client.named(&name).await?.is_some()
        {
            names.insert(QualifiedName { owner, name });
        }
        Ok(names.into_iter().map(|name| self.for_owner_of(name)).collect())
    }

    /// With `lock`, locks the artifact, and otherwise unlocks it.
    pub async fn set_lock(&self, name: &Name, lock: Option<&LockIn>) -> Result<LockOut, PublishError> {
        match self.client.set_lock(name, lock).await {
            Err(error) if error.is_not_found() => Err(self.unknown(name).await),
            changed => Ok(changed?),
        }
    }
}
