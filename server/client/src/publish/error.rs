//! Errors of the commands that work with names.

use grapevine_tree::TreeError;
use shared::format::printable;

use crate::error::ClientError;

#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The source is missing, unreadable, unsafe or changing.
    #[error(transparent)]
    Source(TreeError),
    /// The arguments name something that does not exist or cannot be used.
    #[error("{}", printable(.0))]
    Refused(String),
    /// A local file operation failed.
    #[error(transparent)]
    Local(#[from] TreeError),
    #[error("the content's hash differs between this machine and the server; check any proxy, and try again")]
    Corrupted,
    #[error("a background task failed")]
    Task(#[from] tokio::task::JoinError),
}

impl PublishError {
    /// Returns whether the user's input caused the error, so that repeating the command would not help.
    pub fn is_bad_input(&self) -> bool {
        match self {
            Self::Source(_)
            | Self::Refused(_)
            | Self::Client(ClientError::Unresolved(_))
            | Self::Local(TreeError::Directory(_)) => true,
            Self::Client(ClientError::Rejected { status, .. }) => matches!(status.as_u16(), 409 | 413 | 422),
            Self::Client(_) | Self::Local(_) | Self::Corrupted | Self::Task(_) => false,
        }
    }
}
