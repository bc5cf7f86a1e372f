//! Resolves the name that the user has entered, and refuses what `grapevine push` refuses.

use dashboard::api::RestError;
use grapevine_control::publish_rules::{addresses_owner, has_stray_spaces, kind_change};
use grapevine_control::wire::machine::MachineOut;
use grapevine_control::wire::release_status::ReleaseOut;
use leptos::prelude::*;
use shared::format::printable;
use shared::ids::UserId;
use shared::wire::accounts::UserRole;
use shared::wire::rest::FileOut;

use crate::components::file_row::is_directory;
use crate::pages::uploads::Source;
use crate::rest::upload::Terms;
use crate::session::Session;
use crate::{rest, user};

#[derive(Clone)]
pub(super) struct Destination {
    pub(super) owner: UserId,
    pub(super) name: String,
    /// `None` for a new name, like `release`.
    pub(super) latest: Option<FileOut>,
    pub(super) release: Option<ReleaseOut>,
    pub(super) deployers: Vec<MachineOut>,
}

impl Destination {
    /// `entered` is `OWNER/NAME`.
    pub(super) async fn fetch(
        session: Session,
        entered: &str,
        terms: &Terms,
        source: &Source,
    ) -> Result<Self, RestError> {
        let parts = entered.trim().split_once('/').filter(|(_, name)| !name.is_empty());
        let parts = parts.and_then(|(owner, name)| Some((user::parse_user(owner)?, name)));
        let (owner, name) = parts.ok_or_else(|| refusal("enter the owner and the name, such as ci/web/site"))?;
        let own = session.user.get_untracked();
        let is_own = owner == own || Some(&owner) == session.account.get_untracked().as_ref();
        let not_own =
            |problem: &str| refusal(&format!("{problem}. For a name of your own, enter {own}/{owner}/{name}"));
        if !is_own && untrack(user::role) != UserRole::Admin {
            return Err(not_own(&format!("only an admin can publish for the user {owner}")));
        }
        let latest = rest::files::find_named(&owner, name).await?;
        let deployers: Vec<MachineOut> = rest::fleet::deployers(&owner, name).await?;
        let is_known = addresses_owner(latest.is_some(), async { Ok::<_, RestError>(!deployers.is_empty()) }).await?;
        if !is_known && !is_own {
            return Err(not_own(&format!("the user {owner} has no name {name}, and no machine deploys it")));
        }
        if !is_known && name.starts_with(&format!("{owner}/")) {
            return Err(refusal(&format!("the owner appears twice; enter {name}")));
        }
        check_kind(name, latest.as_ref(), source)?;
        rest::releases::check(&owner, name, terms).await?;
        let release = match &latest {
            Some(latest) => Some(rest::releases::get(&latest.id).await?),
            None => None,
        };
        Ok(Self { owner, name: name.to_owned(), latest, release, deployers })
    }
}

pub(super) fn refusal(reason: &str) -> RestError {
    RestError::File(printable(&format!("{reason}.")))
}

fn check_kind(name: &str, latest: Option<&FileOut>, source: &Source) -> Result<(), RestError> {
    let is_directory = match source {
        Source::File(file) if file.size() == 0.0 => {
            return Err(refusal("the file is empty. Only grapevine push --allow-empty publishes that"));
        }
        Source::File(_) => false,
        Source::Folder(_) => true,
        Source::Version(file) => is_directory(file),
    };
    match latest.map(|latest| kind_change(latest, is_directory)) {
        Some(Some((old, new))) => Err(refusal(&format!("this name is a {old}, not a {new}"))),
        None if has_stray_spaces(name) => Err(refusal("the name has stray spaces; remove them")),
        Some(None) | None => Ok(()),
    }
}
