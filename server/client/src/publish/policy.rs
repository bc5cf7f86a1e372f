//! `grapevine policy` and `grapevine rollout`.

use grapevine_base::names::Name;
use grapevine_control::wire::policy::Policy;
use grapevine_control::wire::release_status::ReleaseOut;
use grapevine_control::wire::rollout::StagesOut;
use shared::wire::rest::FileOut;

use crate::publish::Session;
use crate::publish::error::PublishError;

impl Session {
    /// Returns `None` if the name has no policy.
    pub async fn policy(&self, name: &Name) -> Result<Option<Policy>, PublishError> {
        Ok(self.client.policy_of(name).await?)
    }

    /// Returns a name's readers and machines.
    pub async fn release(&self, file: &FileOut) -> Result<Option<ReleaseOut>, PublishError> {
        Ok(self.client.release(&file.id).await?)
    }

    /// Sets or clears a name's policy, and returns it as it is stored.
    ///
    /// # Errors
    /// Fails if a request fails or the policy is invalid.
    pub async fn set_policy(&self, name: &Name, policy: Option<Policy>) -> Result<Option<Policy>, PublishError> {
        Ok(match policy {
            Some(policy) => Some(self.client.set_policy(name, &policy).await?),
            None => self.client.clear_policy(name).await.map(|()| None)?,
        })
    }

    /// Sends `pause`, `resume`, `abort` or `abort?now=true`, only once: a repeated `resume` could pass a further pause.
    /// Returns the name's owner and the rollout.
    ///
    /// # Errors
    /// Fails if a request fails, or the name has no open rollout.
    pub async fn control_rollout(&self, name: &Name, action: &str) -> Result<(String, StagesOut), PublishError> {
        let FileOut { id, owner_id, .. } = self.latest(name).await?;
        Ok((owner_id, self.client.control_stages(&id, action).await?))
    }

    /// Returns the name's latest version, if it has one.
    pub async fn file(&self, name: &Name) -> Result<Option<FileOut>, PublishError> {
        Ok(self.client.named(name).await?)
    }
}
