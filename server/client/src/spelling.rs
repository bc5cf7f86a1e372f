//! Finds out who reads a command's output, for [`grapevine_base::spelling`].

use grapevine_base::names::{Name, QualifiedName};
use grapevine_base::spelling::{assume_reader, spelled};
use shared::ids::UserId;

use crate::client::Client;
use crate::error::ClientError;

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
