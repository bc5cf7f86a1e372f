//! Decides whether a name such as `ci/site` is the user's own, or means the name `site` of the owner `ci`.

use std::collections::BTreeSet;

use grapevine_base::hint::Hint;
use grapevine_base::names::{Name, QualifiedName};
use grapevine_control::publish_rules::addresses_owner;
use shared::wire::accounts::UserRole;

use crate::error::ClientError;
use crate::publish::error::PublishError;
use crate::publish::{Session, warn};

/// Number of other owners that a message lists.
const MAX_SUGGESTIONS: usize = 3;

/// The kind of access that a command needs to a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Publishes it, and creates it if necessary.
    Publish,
    /// Needs it to exist.
    Existing,
    /// Deletes it. Repeating that must not delete the name without the owner too.
    Delete,
    /// Reads or sets its policy, which may precede its first version.
    Policy,
}

impl Session {
    /// Returns the session and the name with which to address `name`. A name of the user's own takes precedence.
    /// Otherwise `OWNER/NAME` yields a session that acts for the owner, if the user is an admin or there is no user.
    ///
    /// # Errors
    /// Fails if a request fails, or the name includes an owner that the user must omit or cannot address.
    pub async fn address(self, name: Name, access: Access) -> Result<(Self, Name), PublishError> {
        let Ok(qualified) = name.as_str().parse::<QualifiedName>() else { return Ok((self, name)) };
        let owner = Self { client: self.client.acting_for(Some(qualified.owner.clone())) };
        match self.client.named(&name).await {
            Ok(Some(_)) => return Ok((self, name)),
            Ok(None) => {}
            Err(error) if self.client.lacks_user(&error).await => return owner.require(qualified, access).await,
            Err(error) => return Err(error.into()),
        }

        let anonymous = self.client.acting_for(None);
        let me = anonymous.me().await?;
        let actor = me.user.and_then(|user| user.parse().ok());
        let Some(user) = self.client.user().or(actor.as_ref()).cloned() else { return Ok((self, name)) };
        let is_own = qualified.owner == user;
        // `--user` has already chosen the owner, unless it repeats the token's user.
        let is_admin = me.role == UserRole::Admin && actor.as_ref() == Some(&user);
        let may_look = is_own || is_admin || !me.authenticated;
        let literal = QualifiedName { owner: user, name: name.clone() };
        // Nothing but the list of users tells an admin's new name from another owner's.
        let is_users = access == Access::Policy && is_admin && anonymous.has_user(&qualified.owner).await?;
        if !may_look || !(is_users || owner.knows(&qualified, access).await?) || self.knows(&literal, access).await? {
            return Ok((self, name));
        }
        let QualifiedName { owner: user, name: bare } = qualified;
        match access {
            Access::Publish if is_own => Err(PublishError::Refused(format!(
                "{name} would be published as {literal}, not as {name}; omit the owner: --name {bare}"
            ))),
            // Notifications and `ls --all` spell names like that.
            Access::Existing | Access::Policy if is_own => Ok((owner, bare)),
            _ if is_admin => {
                if !is_own {
                    warn(&format!("acting for the user {user}, who owns the name {bare}"));
                }
                Ok((owner, bare))
            }
            Access::Publish => Err(PublishError::Refused(format!(
                "{name} is an artifact of the user {user}; to update it, pass --user {user} --name {bare}"
            ))),
            Access::Existing | Access::Delete | Access::Policy => {
                let remedy = if is_own { "omit the owner".to_owned() } else { format!("pass --user {user}") };
                Err(PublishError::Refused(format!("you have no file named {name}; {remedy} and use the name {bare}")))
            }
        }
    }

    /// Addresses a known name of this session's user. Otherwise, pushing `web/nginx` without `--user` would invent the
    /// user `web`.
    async fn require(self, name: QualifiedName, access: Access) -> Result<(Self, Name), PublishError> {
        if self.knows(&name, access).await? {
            return Ok((self, name.name));
        }
        Err(PublishError::Refused(format!(
            "the user {} has no name {}; pass the owner as --user, or list names with {}",
            name.owner,
            name.name,
            Hint::client("ls")
        )))
    }

    /// Returns a session that acts for the only owner who has published `name` or for whom machines deploy it, if an
    /// admin has named no owner.
    ///
    /// # Errors
    /// Fails if a request fails, or the name has several owners.
    pub async fn find_owner(self, name: &Name) -> Result<Self, PublishError> {
        if self.client.user().is_some() || self.file(name).await?.is_some() {
            return Ok(self);
        }
        let me = self.client.me().await?;
        if !me.authenticated || me.role != UserRole::Admin {
            return Ok(self);
        }
        let files = self.client.deliveries(Some(name.as_str())).await?;
        let machines = self.client.roster().await?;
        let deployed = machines.iter().flat_map(|it| &it.deployments).filter_map(|it| it.name.parse().ok());
        let deployed = deployed.filter(|it: &QualifiedName| it.name == *name).map(|it| it.owner);
        let owners: BTreeSet<_> = files.iter().filter_map(|file| file.owner_id.parse().ok()).chain(deployed).collect();
        match Vec::from_iter(owners).as_slice() {
            [] => Ok(self),
            [owner] if me.user.as_deref() == Some(owner.as_str()) => Ok(self),
            [owner] => {
                warn(&format!("acting for the user {owner}, who owns the name {name}"));
                Ok(Self { client: self.client.acting_for(Some(owner.clone())) })
            }
            several => {
                let names: Vec<_> =
                    several.iter().take(MAX_SUGGESTIONS).map(|owner| format!("{owner}/{name}")).collect();
                Err(PublishError::Refused(format!("several users have the name {name}; use {}", names.join(" or "))))
            }
        }
    }

    /// Stops an admin from creating `name` if they probably mean another owner's. An admin can address that one, and
    /// no machine would notice the new one. `--user` with the admin's own name confirms it.
    pub(super) async fn refuse_second_name(&self, name: &Name) -> Result<(), PublishError> {
        let anonymous = self.client.acting_for(None);
        let me = anonymous.me().await?;
        let Some(admin) = me.user.and_then(|user| user.parse().ok()) else { return Ok(()) };
        if !me.authenticated || me.role != UserRole::Admin || self.client.user().is_some_and(|user| *user != admin) {
            return Ok(());
        }
        let files = anonymous.deliveries(Some(name.as_str())).await?;
        let others: BTreeSet<_> = files.iter().map(|file| format!("{}/{name}", file.owner_id)).collect();
        let own = QualifiedName { owner: admin, name: name.clone() };
        if others.is_empty() || self.client.is_deployed(&own).await? {
            return Ok(());
        }
        let others = others.into_iter().take(MAX_SUGGESTIONS).collect::<Vec<_>>().join(" or ");
        if self.client.user().is_some() {
            warn(&format!("publishing {own}; to update the existing name instead, publish to {others}"));
            return Ok(());
        }
        Err(PublishError::Refused(format!(
            "{name} would be a new name, {own}; publish to {others} instead, or pass --user {} to create it",
            own.owner
        )))
    }

    /// Returns whether `name`, whose owner this session acts for, exists or, if it need not, is deployed.
    async fn knows(&self, name: &QualifiedName, access: Access) -> Result<bool, ClientError> {
        let exists = self.client.named(&name.name).await?.is_some();
        let is_deployed = async { self.client.is_deployed(name).await };
        if matches!(access, Access::Existing | Access::Delete) {
            Ok(exists)
        } else {
            addresses_owner(exists, is_deployed).await
        }
    }
}
