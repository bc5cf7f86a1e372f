//! Why a deployment failed. The first line of each message appears in rollout status.

use std::io;
use std::path::PathBuf;

use grapevine_base::error_chain::explain;
use grapevine_tree::TreeError;
use shared::ids::Version;

use crate::hook::Step;
use crate::hook::failure::HookFailure;

#[derive(Debug, thiserror::Error)]
pub(super) enum DeployError {
    #[error("{} is {kind} that Grapevine did not create; move it away to let the deployment proceed", path.display())]
    Unmanaged { path: PathBuf, kind: &'static str },
    #[error("refusing to replace the newer v{0}; the peers have not delivered it again yet")]
    Outdated(Version),
    #[error("the version was superseded or deleted during its check")]
    Superseded,
    #[error("{}", command_message(*.0, .1))]
    Command(Step, HookFailure),
    #[error("failed to download the candidate: {0}")]
    Download(String),
    /// The reload or the health check failed, and the earlier release was restored. Only a push leads to another attempt.
    #[error("{0}")]
    Rejected(String),
    #[error(transparent)]
    Tree(#[from] TreeError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl DeployError {
    pub(super) fn message(&self) -> String {
        match self {
            Self::Command(..) | Self::Download(_) | Self::Rejected(_) => self.to_string(),
            Self::Unmanaged { .. } | Self::Outdated(_) | Self::Superseded | Self::Tree(_) | Self::Io(_) => {
                explain(self)
            }
        }
    }
}

/// Begins with the program's own explanation, if it printed one.
pub(super) fn command_message(step: Step, failure: &HookFailure) -> String {
    let headline = failure.headline();
    let mut details = failure.output().chain([failure.reason.as_str()]).peekable();
    details.next_if_eq(&headline);
    format!("{}: {}", step.name(), std::iter::once(headline).chain(details).collect::<Vec<_>>().join("\n"))
}
