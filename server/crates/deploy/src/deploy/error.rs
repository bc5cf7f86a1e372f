//! Why a deployment failed. The first line of each message appears in rollout status.

use std::io;
use std::path::PathBuf;

use grapevine_base::error_chain::explain;
use grapevine_tree::TreeError;
use shared::ids::Version;

use crate::hook::HookFailure;

#[derive(Debug, thiserror::Error)]
pub(super) enum DeployError {
    #[error("{} is {kind} that Grapevine did not create; move it away to let the deployment proceed", path.display())]
    Unmanaged { path: PathBuf, kind: &'static str },
    #[error("refusing to replace the newer v{0}; the peers have not delivered it again yet")]
    Outdated(Version),
    #[error("the version was superseded or deleted during its check")]
    Superseded,
    #[error("{}", hook_message("check", .0, None))]
    Check(HookFailure),
    #[error("{}", hook_message("reload", .0, None))]
    Reload(HookFailure),
    /// The reload failed, and the earlier release is live again.
    #[error("{}", hook_message("reload", failure, Some(outcome)))]
    Restored { failure: HookFailure, outcome: String },
    #[error(transparent)]
    Tree(#[from] TreeError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl DeployError {
    pub(super) fn message(&self) -> String {
        match self {
            Self::Check(_) | Self::Reload(_) | Self::Restored { .. } => self.to_string(),
            Self::Unmanaged { .. } | Self::Outdated(_) | Self::Superseded | Self::Tree(_) | Self::Io(_) => {
                explain(self)
            }
        }
    }
}

/// Begins with the program's own explanation, if it printed one.
fn hook_message(step: &str, HookFailure { reason, output }: &HookFailure, outcome: Option<&String>) -> String {
    let lines = output.lines().filter(|line| !line.trim().is_empty());
    let lines: Vec<_> = lines.chain([reason.as_str()]).chain(outcome.map(String::as_str)).collect();
    format!("{step}: {}", lines.join("\n"))
}
