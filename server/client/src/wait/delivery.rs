//! The wait for one version of a file: that of `status NAME`, and of an upload which is no operation.

use std::time::Duration;

use grapevine_base::spelling::spelled;
use grapevine_control::wire::delivery::{DeliveryMachine, DeliveryOut};
use grapevine_control::wire::facts::Changing;
use grapevine_control::wire::lock::Lock;
use grapevine_control::wire::release_status::ReleaseOut;
use grapevine_control::wire::rollout::{StagesOut, StagesState};
use shared::wire::fleet::RolloutState;
use shared::wire::rest::FileOut;
use tracing::{debug, warn};

use crate::client::Client;
use crate::client::routes::RolloutQuery;
use crate::error::ClientError;
use crate::facts;
use crate::wait::board::is_in_place;
use crate::wait::notices::Notices;
use crate::wait::verdict::Terms;
use crate::wait::{Cadence, Frame, INTERVAL, Outlook, Reading, Subject, Wait};

/// Longest single poll, below the usual one-minute read timeout of proxies.
const MAX_POLL: Duration = Duration::from_secs(30);

/// A version on all machines. It stays on the version that it started with, or that the candidate becomes.
#[derive(Debug, Clone, Default)]
pub struct Delivery {
    /// With a rollout that has not been promoted, it describes the candidate.
    pub out: DeliveryOut,
    /// Whether the counts and machines of `out` are unknown or out of date.
    pub is_stale: bool,
    /// Set if the health of the deployed artifact counts too.
    pub release: Option<ReleaseOut>,
    /// The locks on an artifact that has no `release`.
    pub(crate) locks: Vec<Lock>,
    /// The machines that have failed the version below a rollout.
    pub(crate) down: Vec<DeliveryMachine>,
    notices: Notices,
}

impl From<DeliveryOut> for Delivery {
    fn from(out: DeliveryOut) -> Self {
        Self { out, ..Self::default() }
    }
}

impl Delivery {
    pub fn published(file: &FileOut, stages: Option<StagesOut>) -> Self {
        let out = DeliveryOut {
            id: file.id.clone(),
            filename: file.filename.clone(),
            owner_id: file.owner_id.clone(),
            version: file.version,
            size_bytes: file.size_bytes,
            stages,
            ..DeliveryOut::default()
        };
        Self { is_stale: true, ..out.into() }
    }

    /// Returns the rollout, unless it has been promoted.
    pub fn unpromoted(&self) -> Option<&StagesOut> {
        self.out.stages.as_ref().filter(|stages| stages.state != StagesState::Promoted)
    }

    /// Fetches what a report needs and the wait has left out. The result does not depend on it, so a failed request is no error.
    pub async fn complete(&mut self, wait: &Wait) {
        let client = wait.client.once();
        if let Some(stages) = self.unpromoted().cloned() {
            self.is_stale = self.fetch_candidate(&client, stages).await.is_err();
        } else if self.is_stale {
            drop(self.poll(&client, wait.terms, None).await);
        }
    }

    /// Fetches every machine's progress with the candidate, and the failures of the version below it.
    async fn fetch_candidate(&mut self, client: &Client, stages: StagesOut) -> Result<(), ClientError> {
        let fetch =
            |version| client.delivery(&self.out.id, RolloutQuery { version: Some(version), ..RolloutQuery::default() });
        if stages.state != StagesState::Superseded {
            self.down = fetch(stages.base_version).await?.machines;
            let runs_candidate = |it: &DeliveryMachine| stages.is_open() && it.current_version == Some(stages.version);
            self.down.retain(|machine| machine.state == RolloutState::Failed && !runs_candidate(machine));
        }
        let candidate = fetch(stages.version).await?;
        self.out = DeliveryOut { stages: Some(stages), ..candidate };
        Ok(())
    }

    async fn poll(&mut self, client: &Client, terms: Terms, wait: Option<Duration>) -> Result<(), ClientError> {
        let last = &self.out;
        let query = RolloutQuery { version: Some(last.version), wait, accept_legacy: terms.accept_legacy };
        self.out = match client.delivery(&last.id, query).await {
            // Either a newer upload pruned this version, or the whole file is gone.
            Err(missing) if missing.is_not_found() => match client.delivery(&last.id, RolloutQuery::default()).await {
                Ok(latest) if latest.version > last.version => DeliveryOut { superseded: true, ..last.clone() },
                Ok(_) => return Err(missing),
                Err(error) if error.is_not_found() => return Err(ClientError::Deleted(last.filename.clone())),
                Err(error) => return Err(error),
            },
            result => DeliveryOut { stages: last.stages.clone(), ..result? },
        };
        self.is_stale = false;
        Ok(())
    }

    /// The server keeps only the latest rollout, so another one has superseded `own`.
    async fn refresh_rollout(&mut self, client: &Client, own: StagesOut) -> Result<(), ClientError> {
        let latest =
            client.stages(&self.out.id).await?.ok_or_else(|| ClientError::Deleted(self.out.filename.clone()))?;
        let superseded = StagesOut { state: StagesState::Superseded, settled: true, ..own };
        let stages = if latest.started_at == superseded.started_at { latest } else { superseded };

        if stages.state == StagesState::Promoted {
            self.out.version = stages.version;
        }
        self.out.stages = Some(stages);
        self.is_stale = true;
        Ok(())
    }

    async fn give_notice(&mut self, client: &Client, terms: Terms) {
        let Self { out, notices, .. } = self;
        if terms.quorum().needs_offline(&out.counts) {
            notices.report_absentees(out);
        }
        if let Some(wait) = out.machines.iter().filter_map(|it| it.wait.as_ref()).filter(|it| it.is_blocked()).max() {
            notices.report_obstacle(wait);
        }
        notices.report_stoppages(client, &out.counts).await;
    }

    fn frame(&self, terms: Terms) -> Frame {
        if let Some(release) = self.release.as_ref().filter(|_| self.out.complete) {
            let line = facts::outline(&spelled(&self.out.owner_id, &self.out.filename), &release.facts);
            return Frame {
                line,
                done: release.verdict.live().into(),
                total: release.verdict.total().into(),
                ..Frame::default()
            };
        }

        let changing = |machine: &DeliveryMachine| {
            let activity = &machine.facts.as_ref()?.activity;
            activity.is_changing().then(|| Changing { name: machine.name.clone(), activity: activity.clone() })
        };
        Frame {
            line: format!("waiting: {}", self.out.summary()),
            cadence: if terms.has_published { Cadence::Periodic } else { Cadence::InPlace },
            done: self.out.counts.done.into(),
            total: self.out.counts.expected.into(),
            changing: self.out.machines.iter().filter_map(changing).collect(),
        }
    }
}

impl Subject for Delivery {
    async fn refresh(&mut self, Wait { client, terms }: &Wait) -> Result<(), ClientError> {
        if let Some(own) = self.unpromoted().cloned() {
            self.refresh_rollout(client, own).await?;
        }

        if self.unpromoted().is_none() {
            let was_stale = self.is_stale;
            if !was_stale {
                self.give_notice(client, *terms).await;
            }
            debug!("waiting for {:?} v{}: {}", self.out.filename, self.out.version, self.out.counts);
            let is_watched = was_stale || terms.has_published || terms.min.is_some() || is_in_place();
            self.poll(client, *terms, Some(if is_watched { INTERVAL } else { MAX_POLL })).await?;

            if let Some(shortfall) = terms.shortfall(&self.out.counts).filter(|_| was_stale && !self.out.superseded) {
                warn!("{shortfall}; waiting for more to join");
            }
        }

        if self.release.is_some() {
            self.release = client.release(&self.out.id).await?.filter(ReleaseOut::is_deployed);
        }
        Ok(())
    }

    fn read(&self, terms: Terms) -> Reading {
        let out @ DeliveryOut { counts, .. } = &self.out;
        if let Some(stages) = self.unpromoted() {
            let outlook = if stages.settled { Outlook::Hopeless } else { Outlook::Open };
            let frame = Frame::of_rollout(&out.owner_id, &out.filename, stages);
            return Reading { verdict: terms.verdict(out), outlook, frame, downloading_bytes: out.size_bytes };
        }

        let verdict = match &self.release {
            _ if self.is_stale => Err(terms.unfinished()),
            Some(release) if !out.superseded => terms.verdict_of_deployed(out, &release.verdict),
            _ => terms.verdict(out),
        };
        // Machines in progress still get their result into the report. Those that get no turn are pending.
        let is_failing = terms.has_published && terms.quorum().is_blocked(counts) && counts.fetching == 0;
        Reading {
            verdict,
            outlook: if out.superseded {
                Outlook::Hopeless
            } else if is_failing {
                Outlook::Failing
            } else {
                Outlook::Open
            },
            frame: if self.is_stale { Frame::default() } else { self.frame(terms) },
            downloading_bytes: if counts.fetching > 0 { out.size_bytes } else { 0 },
        }
    }
}
