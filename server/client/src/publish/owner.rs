//! Decides whose artifact a name means.
//!
//! `A/B` is the artifact `B` of the user `A` or the user's own artifact `A/B`, whichever exists or is deployed. A new name is
//! that of `A` only for a user who has a grant on artifacts of `A`.

use std::collections::BTreeSet;

use futures_util::try_join;
use grapevine_base::hint::Hint;
use grapevine_base::names::{Name, QualifiedName};
use grapevine_base::spelling::spell_in_full;
use shared::wire::accounts::UserRole;

use crate::error::ClientError;
use crate::publish::Session;
use crate::publish::error::PublishError;
use crate::spelling::ambiguous;

/// Number of other owners that a message lists.
const MAX_SUGGESTIONS: usize = 3;

impl Session {
    /// Returns a session that acts for the owner of the artifact that `name` means, and its name without the owner.
    ///
    /// # Errors
    /// Fails if a request fails, or the name means two artifacts.
    pub async fn address(self, name: Name) -> Result<(Self, Name), PublishError> {
        let Ok(theirs) = name.as_str().parse::<QualifiedName>() else { return Ok((self, name)) };
        let (is_theirs, me) = try_join!(self.knows(&theirs), self.client.me())?;
        if !is_theirs && me.user.is_none() {
            let list = Hint::client("ls");
            return Err(PublishError::Refused(format!(
                "{theirs} does not exist, and no user is given; list names with {list}, or pass --user NAME"
            )));
        }
        if !is_theirs && !me.grant_owners.iter().any(|owner| owner == theirs.owner.as_str()) {
            return Ok((self, name));
        }

        if let Some(user) = self.client.reader().await?
            && self.knows(&QualifiedName { owner: user.clone(), name: name.clone() }).await?
        {
            return if is_theirs { Err(ambiguous(&theirs, &user).into()) } else { Ok((self, name)) };
        }

        let (session, name) = self.for_owner_of(theirs.clone());
        if !session.reaches(&theirs).await? {
            return Err(PublishError::Refused(format!(
                "cannot address {theirs}, because the server or a proxy takes this request for one about your own artifact"
            )));
        }
        Ok((session, name))
    }

    /// Like [`Self::address`], for an `OWNER/NAME` that the server has sent.
    pub fn for_owner_of(&self, QualifiedName { owner, name }: QualifiedName) -> (Self, Name) {
        (Self { client: self.client.acting_for(Some(owner)) }, name)
    }

    /// Returns whether the user may see an artifact that exists, or that a machine deploys.
    async fn knows(&self, name: &QualifiedName) -> Result<bool, ClientError> {
        let client = self.client.acting_for(Some(name.owner.clone()));
        let (latest, is_deployed) = try_join!(client.named(&name.name), client.is_deployed(name))?;
        Ok(is_deployed || latest.is_some_and(|latest| latest.owner_id == name.owner.as_str()))
    }

    /// A proxy may replace `X-User-Id`, and behind one that authenticates users, it counts only for an account.
    async fn reaches(&self, QualifiedName { owner, name }: &QualifiedName) -> Result<bool, ClientError> {
        if let Some(latest) = self.client.named(name).await? {
            return Ok(latest.owner_id == owner.as_str());
        }
        let me = self.client.me().await?;
        Ok(me.role != UserRole::Admin || me.user.as_deref() == Some(owner.as_str()))
    }

    /// Lets the output tell a new artifact `A/B` of the user's own from the artifact `B` of `A`, which they may have meant.
    pub(super) async fn disambiguate_new(&self, name: &Name) -> Result<(), ClientError> {
        let Some((first, _)) = name.as_str().split_once('/') else { return Ok(()) };
        let me = self.client.me().await?;

        // Only an admin can list the users, so for anyone else, any first segment may be one.
        let may_be_user = match me.role {
            UserRole::Admin if me.authenticated => self.client.users().await?.iter().any(|user| user.name == first),
            UserRole::Admin => me.user.as_deref() == Some(first),
            _ => true,
        };
        if may_be_user {
            spell_in_full();
        }
        Ok(())
    }

    /// Stops a user from beginning an artifact `name` if they probably mean another owner's, which they have a right on. No
    /// machine would notice the new one. `--user` confirms it.
    pub async fn refuse_namesake(&self, name: &Name) -> Result<(), PublishError> {
        if self.client.user().is_some() {
            return Ok(());
        }
        let me = self.client.me().await?;
        let Some(user) = me.user else { return Ok(()) };
        let is_admin = me.role == UserRole::Admin;
        if !is_admin && me.grants.is_empty() {
            return Ok(());
        }

        let machines = self.client.roster().await?;
        let deployed = machines.iter().flat_map(|it| &it.deployments).filter_map(|it| it.name.parse().ok());
        let deployed = deployed.filter(|it: &QualifiedName| it.name == *name).map(|it| it.to_string());
        let mut namesakes: BTreeSet<_> = deployed.collect();

        // A file that is merely shared with the user does not count, because they could not publish it.
        let is_granted = |other: &String| me.grant_owners.iter().any(|owner| *other == format!("{owner}/{name}"));
        namesakes.extend(self.namesakes(name).await?.into_iter().filter(|other| is_admin || is_granted(other)));

        let own = format!("{user}/{name}");
        if namesakes.is_empty() || namesakes.contains(&own) {
            return Ok(());
        }
        Err(PublishError::Refused(format!(
            "{name} would be a new name, {own}; write {} instead, or pass --user {user} to create it",
            suggest(namesakes)
        )))
    }

    /// Explains that the user has no artifact `name`.
    pub(crate) async fn unknown(&self, name: &Name) -> PublishError {
        let spelled = self.client.spell(name);
        let namesakes = self.namesakes(name).await.unwrap_or_default();
        PublishError::Refused(if spelled != name.as_str() {
            let is_grantee = self.client.me().await.is_ok_and(|me| !me.grants.is_empty());
            format!("{spelled} has no version{}", if is_grantee { ", or you have no right on it" } else { "" })
        } else if namesakes.is_empty() {
            let others = if spelled.contains('/') { ", and no right on such a file of another user" } else { "" };
            format!("you have no file named {name}{others}; list names with {}", Hint::client("ls"))
        } else {
            format!("you have no file named {name}; did you mean {}?", suggest(namesakes))
        })
    }

    /// Returns the visible artifacts of any owner that have this name.
    async fn namesakes(&self, name: &Name) -> Result<BTreeSet<String>, ClientError> {
        let files = self.client.deliveries(Some(name.as_str())).await?;
        Ok(files.iter().map(|file| format!("{}/{name}", file.owner_id)).collect())
    }
}

fn suggest(names: BTreeSet<String>) -> String {
    names.into_iter().take(MAX_SUGGESTIONS).collect::<Vec<_>>().join(" or ")
}
