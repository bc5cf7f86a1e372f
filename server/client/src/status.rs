//! `grapevine status`: finds one file or all files, for a wait.

mod listing;
pub(crate) mod lookup;
mod print;

use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::rollout::{StagesOut, StagesState};

pub use self::listing::Listing;
use crate::client::routes::RolloutQuery;
use crate::error::ClientError;
use crate::wait::Wait;
use crate::wait::delivery::Delivery;

impl Wait {
    /// Returns the files that `file` can mean. It is an ID, a name or `OWNER/NAME`.
    ///
    /// # Errors
    /// Fails unless exactly one owner has such files, or if a request fails.
    pub async fn matches(&self, file: &str) -> Result<Vec<DeliveryOut>, ClientError> {
        lookup::matches(&self.client, file).await
    }

    /// Fetches the only one of the `matches` of `file`. Without a `version`, the result includes the rollout on top of the
    /// latest one, and the health of a deployed artifact.
    ///
    /// # Errors
    /// Fails if there are several, a request is rejected, or the server is unavailable when the wait ends.
    pub async fn find(
        &self,
        file: &str,
        matches: &[DeliveryOut],
        version: Option<u64>,
    ) -> Result<Delivery, ClientError> {
        let mut delivery = Delivery::from(self.look_up(file, matches, version).await?);
        if version.is_some() {
            return Ok(delivery);
        }

        let out = &mut delivery.out;
        let is_just_promoted = |it: &StagesOut| it.state == StagesState::Promoted && it.base_version == out.version;
        let mut stages =
            self.client.stages(&out.id).await?.filter(|it| it.would_replace(out.version) || is_just_promoted(it));
        // As in the listing, an abort no longer matters once the name has been removed.
        stages.take_if(|stages| out.removed && !stages.is_open());

        if let Some(promoted) = stages.as_ref().filter(|it| it.state == StagesState::Promoted) {
            *out = self.look_up(file, matches, Some(promoted.version)).await?;
        }
        out.stages = stages;
        match self.client.release(&delivery.out.id).await? {
            Some(release) if release.is_deployed() => delivery.release = Some(release),
            release => delivery.locks = release.map_or_default(|release| release.facts.locks),
        }
        Ok(delivery)
    }

    pub(crate) async fn look_up(
        &self,
        file: &str,
        matches: &[DeliveryOut],
        version: Option<u64>,
    ) -> Result<DeliveryOut, ClientError> {
        let query = RolloutQuery { version, wait: None, accept_legacy: self.terms.accept_legacy };
        lookup::delivery(&self.client, file, matches, query).await
    }
}
