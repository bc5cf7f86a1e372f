//! Decides whose artifact the name in the publishing dialog means, by the rule of the command line.
//!
//! `A/B` is the artifact `B` of the user `A` or the user's own artifact `A/B`, whichever exists or is deployed. A new name is
//! that of `A` only for a user who has a grant on artifacts of `A`.

use dashboard::api::RestError;
use grapevine_control::wire::machine::MachineOut;
use leptos::prelude::*;
use shared::ids::UserId;
use shared::wire::accounts::Right;
use shared::wire::rest::FileOut;

use crate::session::Session;
use crate::{rest, user};

pub(super) struct Address {
    pub(super) owner: UserId,
    pub(super) name: String,
    pub(super) latest: Option<FileOut>,
    pub(super) deployers: Vec<MachineOut>,
}

impl Address {
    pub(super) async fn resolve(session: Session, entered: &str) -> Result<Self, RestError> {
        if entered.is_empty() || entered.ends_with('/') {
            return Err(RestError::refusal("enter the owner and the name, such as ci/web/site"));
        }
        let user = session.user.get_untracked();
        let own = Self::look_up(user.clone(), entered).await?;
        let Some((owner, name)) =
            entered.split_once('/').and_then(|(owner, name)| Some((user::parse_user(owner)?, name)))
        else {
            return own.unless_namesake().await;
        };

        let named = Self::look_up(owner.clone(), name).await?;
        let is_self = owner == user || Some(&owner) == session.account.get_untracked().as_ref();
        match (named.is_known(), own.is_known()) {
            (true, true) => {
                let remedy = if owner == user {
                    format!("enter {name}")
                } else {
                    format!("use grapevine push with --user {owner}")
                };
                Err(RestError::refusal(&format!(
                    "{entered} can mean two artifacts; for that of {owner}, {remedy}, and for your own, enter {user}/{entered}"
                )))
            }
            (true, false) => Ok(named),
            // The dialog begins a new name with the user's own.
            (false, false) if is_self && name.starts_with(&format!("{owner}/")) => {
                Err(RestError::refusal(&format!("the owner appears twice; enter {name}")))
            }
            (false, false) if is_self => Ok(named),
            (false, false) if rest::fleet::identity().await?.grant_owners.contains(&owner.to_string()) => Ok(named),
            (false, _) => own.unless_namesake().await,
        }
    }

    async fn look_up(owner: UserId, name: &str) -> Result<Self, RestError> {
        let latest = rest::files::find_named(&owner, name).await?;
        let deployers = rest::fleet::deployers(&owner, name).await?;
        Ok(Self { owner, name: name.to_owned(), latest, deployers })
    }

    fn is_known(&self) -> bool {
        self.latest.is_some() || !self.deployers.is_empty()
    }

    /// Refuses a new name if the user has probably left out the owner of a deployed one. No machine would notice it.
    async fn unless_namesake(self) -> Result<Self, RestError> {
        if self.is_known() {
            return Ok(self);
        }
        let Self { owner, name, .. } = &self;
        let deployed = rest::releases::list(None).await?;
        match deployed.iter().find(|it| it.filename == *name && it.right >= Right::Operate) {
            Some(other) => Err(RestError::refusal(&format!(
                "{name} would be a new name; enter {} instead, or {owner}/{name} to create it",
                other.name()
            ))),
            None => Ok(self),
        }
    }
}
