//! The waits and verdicts of Grapevine 0.2.0, which know no rollouts.
#![expect(clippy::missing_errors_doc, reason = "each method fails like the one that it calls")]

use std::io::{self, Write};
use std::time::Duration;

use grapevine_control::wire::delivery::DeliveryOut;
use shared::wire::fleet::{MachineCounts, RolloutOut};
use shared::wire::rest::FileOut;

use crate::client::Client;
use crate::client::routes::RolloutQuery;
use crate::deployed::Deployed;
use crate::error::ClientError;
use crate::publish::Session;
use crate::status::Listing;
use crate::wait::quorum::Quorum;
use crate::wait::verdict::{Terms, Verdict};
use crate::wait::{Subject, Wait};

#[derive(Debug)]
pub enum Report {
    File(RolloutOut),
    /// The latest versions of all visible files, incomplete ones first, without their machines.
    All {
        rollouts: Vec<RolloutOut>,
        machines: MachineCounts,
    },
}

/// Why a report does not count as success.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Incomplete {
    #[error("there are no files, or you do not have access to any")]
    NoFiles,
    #[error("the rollout is incomplete")]
    InProgress,
    #[error("the rollout failed on at least one machine")]
    Failed,
    #[error("timed out waiting for the rollout")]
    TimedOut,
    #[error("a newer version superseded the rollout")]
    Superseded,
}

impl Incomplete {
    pub fn exit_status(self) -> u8 {
        match self {
            Self::NoFiles | Self::InProgress | Self::Failed => 1,
            Self::TimedOut => 3,
            Self::Superseded => 4,
        }
    }
}

/// Fails for a verdict that has no released counterpart.
impl TryFrom<Verdict> for Incomplete {
    type Error = Verdict;

    fn try_from(verdict: Verdict) -> Result<Self, Verdict> {
        match verdict {
            Verdict::NoFiles => Ok(Self::NoFiles),
            Verdict::InProgress => Ok(Self::InProgress),
            Verdict::Failed | Verdict::RestartFailed | Verdict::StepFailed(_) | Verdict::NotLive => Ok(Self::Failed),
            Verdict::TimedOut | Verdict::TooFewMachines { .. } => Ok(Self::TimedOut),
            Verdict::Superseded | Verdict::Countermanded => Ok(Self::Superseded),
            Verdict::Aborted | Verdict::Interrupted => Err(verdict),
        }
    }
}

impl Report {
    pub async fn of_file(client: &Client, file: &str, query: RolloutQuery) -> Result<Self, ClientError> {
        let wait = Wait::start(client, terms(query));
        let mut subject = wait.look_up(file, &wait.matches(file).await?, query.version).await?.into();
        wait.follow_quietly(&mut subject).await?;
        Ok(Self::File(subject.delivery.into()))
    }

    /// Ignores `query.version`.
    pub async fn of_all(client: &Client, query: RolloutQuery) -> Result<Self, ClientError> {
        let Listing { files, machines, .. } = Wait::start(client, terms(query)).follow_all(None).await?;
        Ok(Self::All { rollouts: files.into_iter().map(|subject| subject.delivery.into()).collect(), machines })
    }

    /// Returns `None` only if there are rollouts and all of them are complete.
    pub fn incomplete(&self, has_waited: bool) -> Option<Incomplete> {
        let terms = Terms { limit: has_waited.then_some(Duration::ZERO), ..Terms::default() };
        let verdict = |rollout: &RolloutOut| terms.verdict(&rollout.clone().into()).err();
        match self {
            Self::File(rollout) => verdict(rollout)?.try_into().ok(),
            Self::All { rollouts, .. } if rollouts.is_empty() => Some(Incomplete::NoFiles),
            Self::All { rollouts, .. } => rollouts.iter().filter_map(verdict).min()?.try_into().ok(),
        }
    }

    /// Prints a summary and a table. With `json`, prints the rollout or the array of rollouts instead.
    pub fn print(&self, json: bool, out: &mut impl Write) -> io::Result<()> {
        let subject = |rollout: &RolloutOut| Subject::from(DeliveryOut::from(rollout.clone()));
        match self {
            Self::File(rollout) => subject(rollout).print(json, out),
            Self::All { rollouts, machines } => {
                let files = rollouts.iter().map(subject).collect();
                Listing { files, machines: *machines, deployed: Deployed::default() }.print(json, out)
            }
        }
    }
}

impl Quorum {
    /// Returns why a finished wait is not a success.
    pub fn verdict(self, rollout: &RolloutOut) -> Option<Incomplete> {
        let terms = Terms { limit: Some(Duration::ZERO), min: Some(self), ..Terms::default() };
        terms.verdict(&rollout.clone().into()).err()?.try_into().ok()
    }
}

impl Session {
    /// Follows the rollout of `file` until it meets `quorum`, has failed or is superseded, or `query.wait` has passed.
    pub async fn wait(&self, file: &FileOut, query: RolloutQuery, quorum: Quorum) -> Result<RolloutOut, ClientError> {
        let wait = Wait::start(&self.client, Terms { min: Some(quorum), has_published: true, ..terms(query) });
        let mut subject = Subject::published(file, None);
        wait.follow_quietly(&mut subject).await?;
        Ok(subject.delivery.into())
    }
}

fn terms(query: RolloutQuery) -> Terms {
    Terms { limit: query.wait, accept_legacy: query.accept_legacy, ..Terms::default() }
}
