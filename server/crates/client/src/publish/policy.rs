//! `grapevine policy` and `grapevine rollout`. Internal.

use grapevine_base::names::Name;
use shared::wire::policy::Policy;
use shared::wire::release_status::ReleaseOut;
use shared::wire::rest::FileOut;
use shared::wire::rollout::StagesOut;

use crate::publish::Session;
use crate::publish::error::PublishError;

impl Session {
    /// # Errors
    /// Fails if a request fails or the name does not exist.
    #[doc(hidden)]
    pub async fn policy(&self, name: &Name) -> Result<Option<Policy>, PublishError> {
        let id = self.policy_holder(name).await?;
        Ok(self.retry().run(async || self.client.policy(&id).await).await?)
    }

    /// Returns a name's readers and machines, unless the server is too old.
    ///
    /// # Errors
    /// Fails if a request fails or the name does not exist.
    #[doc(hidden)]
    pub async fn release(&self, name: &Name) -> Result<Option<ReleaseOut>, PublishError> {
        let id = self.policy_holder(name).await?;
        Ok(self.retry().run(async || self.client.release(&id).await).await?)
    }

    /// Sets or clears a name's policy, and returns it as it is stored.
    ///
    /// # Errors
    /// Fails if a request fails, the name does not exist or the policy is invalid.
    #[doc(hidden)]
    pub async fn set_policy(&self, name: &Name, policy: Option<Policy>) -> Result<Option<Policy>, PublishError> {
        let id = self.policy_holder(name).await?;
        let set = async || match &policy {
            Some(policy) => self.client.set_policy(&id, policy).await.map(Some),
            None => self.client.clear_policy(&id).await.map(|()| None),
        };
        Ok(self.retry().run(set).await?)
    }

    /// Sends `pause`, `resume`, `abort` or `abort?now=true`, only once: a repeated `resume` could pass a further pause.
    ///
    /// # Errors
    /// Fails if a request fails, or the name has no open rollout.
    #[doc(hidden)]
    pub async fn control_rollout(&self, name: &Name, action: &str) -> Result<StagesOut, PublishError> {
        Ok(self.client.control_stages(&self.latest(name).await?.id, action).await?)
    }

    /// Returns whether the last push has left `latest` in place, because its rollout is open or aborted.
    pub(super) async fn has_candidate(&self, latest: &FileOut) -> Result<bool, PublishError> {
        let stages = self.retry().run(async || self.client.stages(&latest.id).await).await?;
        Ok(stages.is_some_and(|stages| stages.would_replace(latest.version)))
    }

    async fn policy_holder(&self, name: &Name) -> Result<String, PublishError> {
        let found = self.retry().run(async || self.client.named(name).await).await?;
        let missing = || {
            format!(
                "you have no file named {name}; check the name with `grapevine ls`. A policy needs a good version to return to, so push one first"
            )
        };
        found.map(|file| file.id).ok_or_else(|| PublishError::Refused(missing()))
    }
}
