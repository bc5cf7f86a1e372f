//! The subject of `grapevine status` without a name: all services and files.

use std::collections::BTreeSet;

use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::service_status::ServiceStatus;
use shared::wire::fleet::MachineCounts;

use crate::deployed::Deployed;
use crate::error::ClientError;
use crate::wait::notices::Notices;
use crate::wait::verdict::{Terms, Verdict};
use crate::wait::{Frame, Outlook, Reading, Subject, Wait};

/// The latest versions of all visible files. A wait for it includes those that are published meanwhile.
#[derive(Debug, Default)]
pub struct Listing {
    /// Incomplete ones first, without their machines.
    pub(super) files: Vec<DeliveryOut>,
    pub(super) services: Vec<ServiceStatus>,
    pub(super) machines: MachineCounts,
    pub(super) deployed: Deployed,
    /// The IDs of the files to which it is limited.
    only: Option<BTreeSet<String>>,
    notices: Notices,
}

impl Wait {
    /// Lists all files or, with `only`, some.
    ///
    /// # Errors
    /// Fails if a request is rejected, or the server is unavailable when the wait ends.
    pub async fn list(&self, only: Option<&[DeliveryOut]>) -> Result<Listing, ClientError> {
        let only = only.map(|files| files.iter().map(|file| file.id.clone()).collect());
        let mut listing = Listing { only, ..Listing::default() };
        listing.fetch(self).await?;
        Ok(listing)
    }
}

impl Listing {
    async fn fetch(&mut self, wait: &Wait) -> Result<(), ClientError> {
        let files = self.select(wait.client.deliveries(None).await?, wait.terms);
        self.machines = wait.client.roster().await?.iter().map(|machine| machine.state).collect();
        self.deployed = Deployed::fetch(&wait.client).await?;
        if self.only.is_none() {
            self.services = wait.client.services().await?;
        }

        self.files = files.map(|file| self.deployed.delivery(file)).collect();
        self.files.sort_by_key(|delivery| (delivery.complete, delivery.counts.failed == 0));
        Ok(())
    }

    fn select(&self, mut files: Vec<DeliveryOut>, terms: Terms) -> impl Iterator<Item = DeliveryOut> + use<> {
        files.retain(|file| self.only.as_ref().is_none_or(|only| only.contains(&file.id)));
        files.into_iter().map(move |file| if terms.accept_legacy { file.without_legacy() } else { file })
    }

    fn verdict_of(&self, file: &DeliveryOut, terms: Terms) -> Result<(), Verdict> {
        match self.deployed.get(&file.id) {
            // A rollout has published a version since the file was listed.
            Some(release) if release.version > file.version => Err(terms.unfinished()),
            Some(release) if file.stages.is_none() => terms.verdict_of_deployed(file, &release.verdict),
            _ => terms.verdict(file),
        }
    }
}

impl Subject for Listing {
    /// Most files of a large catalogue are complete, so it lists them only when the others no longer keep it waiting.
    async fn refresh(&mut self, wait: &Wait) -> Result<(), ClientError> {
        let is_absent = |it: &&DeliveryOut| {
            it.counts.offline + it.counts.legacy > 0 && wait.terms.quorum().needs_offline(&it.counts)
        };
        if let Some(file) = self.files.iter().find(is_absent) {
            self.notices.report_absentees_of(wait, &file.id, file.version, &file.counts).await;
        }

        let mut incomplete = self.select(wait.client.incomplete_deliveries().await?, wait.terms);
        let is_awaited =
            |file: DeliveryOut| self.deployed.get(&file.id).is_none() && wait.terms.verdict(&file).is_err();
        if incomplete.any(is_awaited) && !wait.is_ending() { Ok(()) } else { self.fetch(wait).await }
    }

    fn read(&self, terms: Terms) -> Reading {
        let verdicts: Vec<_> =
            self.files.iter().filter_map(|file| Some((file, self.verdict_of(file, terms).err()?))).collect();
        // An abort stays until an operator acts, and only its machines can still change.
        let is_final = |(file, verdict): &(&DeliveryOut, Verdict)| *verdict == Verdict::Aborted && file.complete;
        let gravest =
            verdicts.iter().map(|(_, verdict)| *verdict).chain(self.files.is_empty().then_some(Verdict::NoFiles)).min();
        Reading {
            verdict: gravest.map_or(Ok(()), Err),
            outlook: if verdicts.iter().all(is_final) { Outlook::Hopeless } else { Outlook::Open },
            frame: Frame::default(),
            downloading_bytes: 0,
        }
    }
}
