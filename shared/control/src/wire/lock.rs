//! Locks, which refuse new releases of an artifact. Users and messages are untrusted text.

use serde::{Deserialize, Serialize};
use shared::format::printable;
use utoipa::ToSchema;

use crate::wire::operation::OperationId;
use crate::wire::operation::text::{first_line, joined};

/// Refuses pushes and promotions of other content. It belongs to the name, and so outlasts a deletion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Lock {
    /// `OWNER/NAME`.
    pub name: String,
    /// Who has set it.
    pub user: Option<String>,
    /// Why it was set.
    pub message: Option<String>,
    /// When it was set (RFC 3339).
    pub since: String,
}

/// Body of `PUT /locks/{name}`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LockIn {
    /// Why releases must stop. At most 1,000 bytes.
    pub message: Option<String>,
}

/// The result of a request to lock or unlock an artifact.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LockOut {
    /// `OWNER/NAME`.
    pub name: String,
    /// The artifact's lock after the request. A request to lock keeps an earlier lock.
    pub lock: Option<Lock>,
    /// `null` if the request has changed nothing.
    #[schema(value_type = Option<String>)]
    pub operation: Option<OperationId>,
}

impl Lock {
    /// Returns a phrase such as `locked by bob: checkout is down`, which is safe to print.
    pub fn describe(&self) -> String {
        let state = self.user.as_ref().map_or_else(|| "locked".to_owned(), |user| format!("locked by {user}"));
        joined([Some(state), self.message.as_deref().map(|message| first_line(message).to_owned())], ": ")
    }

    /// Like [`Self::describe`], with the artifact's name.
    pub fn sentence(&self) -> String {
        format!("{} is {}", printable(&self.name), self.describe())
    }
}
