//! Spells the names of artifacts so that the reader of the output can type them.
//!
//! A name without an owner means an artifact of the user who runs the command. Any other artifact is `OWNER/NAME`.

use std::sync::OnceLock;

use grapevine_base::names::{Name, QualifiedName};
use shared::ids::UserId;

use crate::client::Client;
use crate::error::ClientError;

/// The inner `None` is a command without a user, on a server without accounts.
static READER: OnceLock<Option<String>> = OnceLock::new();

/// Returns untrusted text. Until the reader is known, the command has met only the reader's own artifacts.
pub fn spelled(owner: &str, name: &str) -> String {
    match READER.get() {
        Some(reader) if reader.as_deref() != Some(owner) => format!("{owner}/{name}"),
        _ => name.to_owned(),
    }
}

/// Names the reader, unless that is known already.
pub fn assume_reader(user: Option<&str>) {
    READER.get_or_init(|| user.map(str::to_owned));
}

impl Client {
    /// Returns the user whose artifact a name without an owner means, and makes that user the reader.
    pub(crate) async fn reader(&self) -> Result<Option<UserId>, ClientError> {
        let user = match self.user() {
            Some(user) => Some(user.clone()),
            None => self.me().await?.user.and_then(|user| user.parse().ok()),
        };
        assume_reader(user.as_ref().map(UserId::as_str));
        Ok(user)
    }

    /// Spells a name of the user for whom this client acts.
    pub fn spell(&self, name: &Name) -> String {
        self.user().map_or_else(|| name.to_string(), |owner| spelled(owner.as_str(), name.as_str()))
    }
}

/// Refuses a spelling that means both the artifact `theirs` and one of the `user`'s own.
pub(crate) fn ambiguous(theirs: &QualifiedName, user: &UserId) -> ClientError {
    let QualifiedName { owner, name } = theirs;
    let flag = if owner == user { String::new() } else { format!(" with --user {owner}") };
    ClientError::Unresolved(format!(
        "{theirs} can mean two artifacts; for that of {owner}, write {name}{flag}, and for your own, write {user}/{theirs}"
    ))
}
