//! Adds what a version's delivery does not show to lists of files: staged rollouts and drift. Internal.

use std::collections::HashMap;

use serde::Serialize;
use shared::wire::fleet::{RolloutCounts, RolloutOut};
use shared::wire::release_status::ReleaseOut;
use shared::wire::rollout::{StagesOut, StagesState};

use crate::client::Client;
use crate::client::routes::RolloutQuery;
use crate::error::ClientError;
use crate::publish::Session;
use crate::rollout::Staged;
use crate::status::Report;
use crate::status::wait::Wait;

/// The deployed names, by file ID.
#[derive(Debug, Default)]
pub struct Deployed(HashMap<String, ReleaseOut>);

/// An element of a `--json` listing.
#[derive(Debug, Serialize)]
pub struct Listed<'a, T> {
    #[serde(flatten)]
    file: &'a T,
    #[serde(skip_serializing_if = "Option::is_none")]
    stages: Option<&'a StagesOut>,
    #[serde(skip_serializing_if = "Option::is_none")]
    drifted: Option<u32>,
}

impl Deployed {
    /// Fetches the names that the session's user may see or, with `is_all`, those of every owner.
    ///
    /// # Errors
    /// Fails if a request fails.
    pub async fn of(session: &Session, is_all: bool) -> Result<Self, ClientError> {
        let client = if is_all { session.client.acting_for(None) } else { session.client.clone() };
        session.retry().run(async || Self::fetch(&client).await).await
    }

    async fn fetch(client: &Client) -> Result<Self, ClientError> {
        Ok(Self(client.releases().await?.into_iter().map(|release| (release.id.clone(), release)).collect()))
    }

    /// Like [`Report::of_all`], but a wait also lasts until no staged rollout is open.
    ///
    /// # Errors
    /// Fails if a request is rejected, or the server is unavailable when the wait ends.
    pub async fn with_report(client: &Client, query: RolloutQuery) -> Result<(Self, Report), ClientError> {
        let wait = Wait::start(client, query);
        let remaining = || RolloutQuery { wait: query.wait.map(|_| wait.remaining()), ..query };
        loop {
            let report = Report::of_all(client, remaining()).await?;
            let deployed = wait.retry(|| Self::fetch(client)).await?;
            if wait.is_over() || !deployed.is_in_progress(&report) {
                return Ok((deployed, report));
            }
            for mut staged in deployed.0.values().filter_map(Staged::open_in) {
                match staged.follow(client, wait.remaining(), |_line| ()).await {
                    Ok(()) | Err(ClientError::Deleted(_)) => {}
                    Err(error) => return Err(error),
                }
            }
        }
    }

    /// Returns whether a rollout is open, or has published a version since `report` was fetched.
    pub fn is_in_progress(&self, report: &Report) -> bool {
        let Report::All { rollouts, .. } = report else { return false };
        let is_old = |rollout: &RolloutOut| self.0.get(&rollout.id).is_some_and(|it| it.version > rollout.version);
        self.0.values().any(|release| release.open_stages().is_some()) || rollouts.iter().any(is_old)
    }

    pub fn has_aborted(&self) -> bool {
        self.0.values().filter_map(|release| release.stages.as_ref()).any(|it| it.state == StagesState::Aborted)
    }

    /// Returns a file's open or aborted rollout.
    pub(crate) fn stages(&self, id: &str) -> Option<&StagesOut> {
        self.0.get(id)?.stages.as_ref()
    }

    /// Describes the delivery of a file's latest version, followed by its rollout and drift.
    pub(crate) fn summary(&self, id: &str, counts: Option<RolloutCounts>) -> String {
        let remark = self.0.get(id).and_then(ReleaseOut::remark);
        counts.map(|counts| counts.to_string()).into_iter().chain(remark).collect::<Vec<_>>().join("; ")
    }

    pub fn listed<'a, T>(&'a self, files: &'a [T], id: impl Fn(&T) -> &String) -> Vec<Listed<'a, T>> {
        let listed = |file| {
            let drifted = self.0.get(id(file)).map(|release| release.drifted).filter(|count| *count > 0);
            Listed { file, stages: self.stages(id(file)), drifted }
        };
        files.iter().map(listed).collect()
    }
}
