//! Why a deployment failed. The first line of each message appears in rollout status.

use std::io;
use std::path::PathBuf;

use grapevine_tree::TreeError;

use crate::hook::Step;
use crate::hook::failure::HookFailure;

#[derive(Debug, thiserror::Error)]
pub(super) enum DeployError {
    #[error("{} is {kind} that Grapevine did not create; move it away to let the deployment proceed", path.display())]
    Unmanaged { path: PathBuf, kind: &'static str },
    #[error("the path is inside the release at {}; choose another path, or delete that symlink", path.display())]
    Nested { path: PathBuf },
    #[error("another release has changed {path} through a hard link, and it has yet to be restored")]
    Damaged { path: String, source: Option<Box<Self>> },
    #[error(transparent)]
    Tree(#[from] TreeError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Begins with the program's own explanation, if it printed one.
pub(super) fn command_message(step: Step, failure: &HookFailure) -> String {
    let headline = failure.headline();
    let mut details = failure.output().chain([failure.reason.as_str()]).peekable();
    details.next_if_eq(&headline);
    format!("{}: {}", step.name(), std::iter::once(headline).chain(details).collect::<Vec<_>>().join("\n"))
}
