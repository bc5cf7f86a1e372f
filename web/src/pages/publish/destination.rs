//! Finds the artifact to publish, and refuses what `grapevine push` refuses.

use dashboard::api::RestError;
use grapevine_control::publish_rules::{has_stray_spaces, kind_change};
use grapevine_control::wire::machine::MachineOut;
use grapevine_control::wire::release_status::ReleaseOut;
use shared::ids::UserId;
use shared::wire::rest::FileOut;

use super::address::Address;
use crate::components::file_row::is_directory;
use crate::pages::uploads::Source;
use crate::rest;
use crate::rest::upload::Terms;
use crate::session::Session;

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
    pub(super) async fn fetch(
        session: Session,
        entered: &str,
        terms: &Terms,
        source: &Source,
    ) -> Result<Self, RestError> {
        let Address { owner, name, latest, deployers } = Address::resolve(session, entered.trim()).await?;
        check_kind(&name, latest.as_ref(), source)?;
        rest::releases::check(&owner, &name, terms).await?;

        let release = match &latest {
            Some(latest) => Some(rest::releases::get(&latest.id).await?),
            None => None,
        };
        Ok(Self { owner, name, latest, release, deployers })
    }
}

fn check_kind(name: &str, latest: Option<&FileOut>, source: &Source) -> Result<(), RestError> {
    let is_directory = match source {
        Source::File(file) if file.size() == 0.0 => {
            return Err(RestError::refusal("the file is empty. Only grapevine push --allow-empty publishes that"));
        }
        Source::File(_) => false,
        Source::Folder(_) => true,
        Source::Version(file) => is_directory(file),
    };
    match latest.map(|latest| kind_change(latest, is_directory)) {
        Some(Some((old, new))) => Err(RestError::refusal(&format!("this name is a {old}, not a {new}"))),
        None if has_stray_spaces(name) => Err(RestError::refusal("the name has stray spaces; remove them")),
        Some(None) | None => Ok(()),
    }
}
