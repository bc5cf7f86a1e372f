//! Finds out what publishing would do, and refuses what `grapevine push` refuses.

use dashboard::api::RestError;
use dashboard::format::counted;
use dashboard::releases::{describe_policy, named};
use dashboard::views;
use leptos::prelude::*;
use shared::ids::UserId;
use shared::wire::directory::MEDIA_TYPE;
use shared::wire::release_status::ReleaseOut;
use shared::wire::releases::DiffOut;

use crate::pages::uploads::Content;
use crate::{rest, user};

#[derive(Clone)]
pub(super) struct Review {
    pub(super) owner: UserId,
    pub(super) name: String,
    pub(super) diff: DiffOut,
    /// `None` for a new name.
    pub(super) release: Option<ReleaseOut>,
    machines: Vec<String>,
}

impl Review {
    pub(super) async fn fetch(qualified: &str, content: &Content) -> Result<Self, RestError> {
        let refuse = |reason: &str| RestError::File(reason.to_owned());
        let parts = qualified.trim().split_once('/').filter(|(_, name)| !name.is_empty());
        let parts = parts.and_then(|(owner, name)| Some((user::parse_user(owner)?, name)));
        let (owner, name) = parts.ok_or_else(|| refuse("enter the owner and the name, such as ci/web/site."))?;
        if content.file.size() == 0.0 {
            return Err(refuse("the file is empty. Only grapevine push --allow-empty publishes that."));
        }
        let latest = rest::files::find_named(&owner, name).await?;
        match latest.as_ref().map(|latest| (latest.content_type == MEDIA_TYPE, content.is_folder)) {
            Some((true, false)) => return Err(refuse("this name is a directory; choose a folder.")),
            Some((false, true)) => return Err(refuse("this name is a file; choose a file.")),
            None if name.split('/').any(|segment| segment != segment.trim()) => {
                return Err(refuse("the name has stray spaces; remove them."));
            }
            _ => {}
        }
        let release = match latest {
            Some(latest) => Some(rest::releases::get(&latest.id).await?),
            None => None,
        };
        let machines = rest::fleet::deployers(&owner, name).await?.into_iter().map(|machine| machine.name).collect();
        let diff = rest::releases::preview(&owner, name, &content.file).await?;
        Ok(Self { owner, name: name.to_owned(), diff, release, machines })
    }

    pub(super) fn view(&self) -> AnyView {
        let policy = self.release.as_ref().and_then(|release| release.policy.as_ref());
        let manner =
            policy.map_or_else(|| "all at once".to_owned(), |policy| format!("in {}", describe_policy(policy)));
        let audience = match self.machines.len() {
            0 => "No machine deploys this name.".to_owned(),
            count => {
                format!("Goes live on {} ({}), {manner}.", counted(count as u64, "machine"), named(&self.machines))
            }
        };
        let open = self.release.as_ref().and_then(ReleaseOut::open_stages);
        let warning = open.map(|stages| format!("This aborts the open rollout of v{}.", stages.version));
        let title =
            self.diff.from.map_or_else(|| "A new name".to_owned(), |version| format!("Changes from v{version}"));
        view! {
            <p role="status"><strong>{audience}</strong>" "<span data-tone="wait">{warning}</span></p>
            <h3>{title}</h3>
            {views::diff::changes(&self.diff)}
        }
        .into_any()
    }
}
