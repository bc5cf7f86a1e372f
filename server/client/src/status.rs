//! `grapevine status`: finds one file or all files, for a wait.

mod lookup;
mod print;

use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::facts::FleetFacts;
use grapevine_control::wire::rollout::{StagesOut, StagesState};
use shared::wire::fleet::MachineCounts;

use crate::client::routes::RolloutQuery;
use crate::deployed::Deployed;
use crate::error::ClientError;
use crate::wait::verdict::Verdict;
use crate::wait::{Subject, Wait};

/// The latest versions of all visible files.
#[derive(Debug)]
pub struct Listing {
    /// Incomplete ones first, without their machines.
    pub(crate) files: Vec<Subject>,
    pub(crate) machines: MachineCounts,
    pub(crate) deployed: Deployed,
}

impl Listing {
    /// See [`Deployed::exceptions`].
    pub fn exceptions(&self) -> Vec<String> {
        self.deployed.exceptions(self.files.iter().map(|subject| subject.delivery.id.as_str()))
    }

    fn has_unstarted(&self) -> bool {
        self.files.iter().any(|subject| self.deployed.is_unstarted(&subject.delivery.id))
    }
}

impl Wait {
    /// Returns the files that `file` can mean. It is an ID, a name or `OWNER/NAME`.
    ///
    /// # Errors
    /// Fails unless exactly one owner has such files, or if a request fails.
    pub async fn matches(&self, file: &str) -> Result<Vec<DeliveryOut>, ClientError> {
        lookup::matches(&self.client, file).await
    }

    /// Fetches the only one of the `matches` of `file`. Without a `version`, the subject includes the rollout on top of the
    /// latest one.
    ///
    /// # Errors
    /// Fails if there are several, a request is rejected, or the server is unavailable when the wait ends.
    pub async fn find(
        &self,
        file: &str,
        matches: &[DeliveryOut],
        version: Option<u64>,
    ) -> Result<Subject, ClientError> {
        let mut delivery = self.look_up(file, matches, version).await?;
        if version.is_none() {
            let stages = self.client.stages(&delivery.id).await?;
            let is_just_promoted =
                |it: &StagesOut| it.state == StagesState::Promoted && it.base_version == delivery.version;
            delivery.stages =
                stages.filter(|stages| stages.would_replace(delivery.version) || is_just_promoted(stages));
            // As in the listing, an abort no longer matters once the name has been removed.
            delivery.stages.take_if(|stages| delivery.removed && !stages.is_open());
        }
        Ok(delivery.into())
    }

    /// Returns the facts about a file that machines deploy. They only add to a result, so a failed request is no error.
    pub async fn facts(&self, subject: &Subject) -> Option<FleetFacts> {
        let release = self.client.once().release(&subject.delivery.id).await.ok()??;
        Some(release.facts).filter(|facts| facts.total() > 0)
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

    /// Waits until every latest version is complete and no rollout is open, including those that begin meanwhile.
    /// `only` limits the wait to some files.
    ///
    /// # Errors
    /// Fails if a request is rejected, or the server is unavailable when the wait ends.
    pub async fn follow_all(&self, only: Option<&[DeliveryOut]>) -> Result<Listing, ClientError> {
        loop {
            let mut listing = self.list().await?;
            if let Some(only) = only {
                listing.files.retain(|subject| only.iter().any(|file| file.id == subject.delivery.id));
            }

            let mut pending = listing.files.clone();
            // After an abort, only the delivery can change.
            for subject in &mut pending {
                subject.delivery.stages.take_if(|stages| !stages.is_open());
            }
            pending.retain(|subject| self.verdict(subject).is_err());
            if self.is_over() || (pending.is_empty() && !listing.has_unstarted()) {
                return Ok(listing);
            }
            if pending.is_empty() {
                self.pause().await;
            }
            for mut subject in pending {
                match self.follow_quietly(&mut subject).await {
                    Ok(()) | Err(ClientError::Deleted(_)) => {}
                    Err(error) => return Err(error),
                }
            }
        }
    }

    /// # Errors
    /// Returns the gravest reason why a file is no success so far.
    pub fn verdict_of_all(&self, listing @ Listing { files, .. }: &Listing) -> Result<(), Verdict> {
        let verdicts = files.iter().filter_map(|subject| self.verdict(subject).err());
        let verdicts = verdicts.chain(listing.has_unstarted().then(|| self.terms.unfinished_service()));
        verdicts.chain(files.is_empty().then_some(Verdict::NoFiles)).min().map_or(Ok(()), Err)
    }

    async fn list(&self) -> Result<Listing, ClientError> {
        let mut deliveries = self.client.deliveries(None).await?;
        if self.terms.accept_legacy {
            deliveries = deliveries.into_iter().map(DeliveryOut::without_legacy).collect();
        }
        deliveries.sort_by_key(|delivery| (delivery.complete, delivery.counts.failed == 0));
        let machines = self.client.roster().await?.iter().map(|machine| machine.state).collect();
        let deployed = Deployed::fetch(&self.client).await?;
        let describe = |delivery: DeliveryOut| {
            let is_stale = deployed.has_newer(&delivery);
            let mut subject = Subject::from(deployed.delivery(delivery));
            subject.is_stale = is_stale;
            subject
        };
        Ok(Listing { files: deliveries.into_iter().map(describe).collect(), machines, deployed })
    }
}
