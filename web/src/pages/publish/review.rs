//! Finds out what publishing would do, and refuses and warns where `grapevine push` does.

use std::rc::Rc;

use dashboard::api::RestError;
use dashboard::archive::Remarks;
use dashboard::format::counted;
use dashboard::releases::{describe_policy, named};
use dashboard::views;
use leptos::prelude::*;
use shared::format::printable;
use shared::ids::UserId;
use shared::publish_rules::{addresses_owner, has_stray_spaces, kind_change, private_key_warning};
use shared::wire::labels::Labels;
use shared::wire::names::EntryOut;
use shared::wire::release_status::ReleaseOut;
use shared::wire::releases::DiffOut;
use shared::wire::rest::FileOut;
use web_sys::File;

use crate::components::file_row::is_directory;
use crate::pages::uploads::Source;
use crate::rest::files::LARGEST_PAGE;
use crate::rest::upload::Terms;
use crate::session::Session;
use crate::{folder, rest, user};

#[derive(Clone)]
pub(super) struct Review {
    pub(super) owner: UserId,
    pub(super) name: String,
    /// `None` for a new name.
    pub(super) release: Option<ReleaseOut>,
    /// The file or archive to send, and its changes. `None` for a promotion.
    pub(super) upload: Option<(File, DiffOut)>,
    /// The readers that the user has entered, if any.
    pub(super) readers: String,
    machines: Vec<String>,
    warnings: Vec<String>,
}

impl Review {
    pub(super) async fn fetch(
        session: Session,
        target: &str,
        readers: &str,
        source: &Source,
    ) -> Result<Self, RestError> {
        let parts = target.trim().split_once('/').filter(|(_, name)| !name.is_empty());
        let parts = parts.and_then(|(owner, name)| Some((user::parse_user(owner)?, name)));
        let (owner, name) = parts.ok_or_else(|| refusal("enter the owner and the name, such as ci/web/site"))?;
        let entered = Some(readers.trim()).filter(|readers| !readers.is_empty()).map(str::parse::<Labels>);
        let entered = entered.transpose().map_err(|error| refusal(&format!("invalid readers: {error}")))?;
        let latest = rest::files::find_named(&owner, name).await?;
        let deployers = rest::fleet::deployers(&owner, name).await?;
        let own = session.user.get_untracked();
        let is_own = owner == own || Some(&owner) == session.account.get_untracked().as_ref();
        if !is_own && !addresses_owner(latest.is_some(), async { Ok::<_, RestError>(!deployers.is_empty()) }).await? {
            let problem = format!("the user {owner} has no name {name}, and no machine deploys it");
            return Err(refusal(&format!("{problem}. For a name of your own, enter {own}/{owner}/{name}")));
        }
        check(name, latest.as_ref(), source)?;
        let release = match &latest {
            Some(latest) => Some(rest::releases::get(&latest.id).await?),
            None => None,
        };
        let effective = entered.as_ref().or_else(|| release.as_ref()?.readers.as_ref());
        let reading = deployers.into_iter().filter(|it| effective.is_none_or(|readers| it.labels.has_all(readers)));
        let machines = reading.map(|details| details.machine.name).collect();
        let is_public = effective.is_none() && session.in_cluster.get_untracked() == Some(true);
        let readers = entered.map(|readers| readers.to_string()).unwrap_or_default();
        let mut review =
            Self { owner, name: name.to_owned(), release, upload: None, readers, machines, warnings: Vec::new() };
        let file = match source {
            Source::Version(_) => return Ok(review),
            Source::File(file) => file.clone(),
            Source::Folder(folder) => {
                let entries = entries(&review.owner, latest.as_ref()).await?;
                let (archive, remarks) = Rc::clone(folder).pack(entries).await.map_err(RestError::File)?;
                review.warnings = folder_warnings(&remarks, latest.as_ref());
                archive
            }
        };
        if is_public && folder::has_private_key(file.clone()).await? {
            review.warnings.insert(0, private_key_warning(name, "readers") + ".");
        }
        let terms = Terms { readers: review.readers.clone(), ..Terms::default() };
        let diff = rest::releases::preview(&review.owner, name, &file, &terms).await?;
        Ok(Self { upload: Some((file, diff)), ..review })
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
        let replaced = open.map(|stages| format!("This aborts the open rollout of v{}.", stages.version));
        let warnings = replaced.iter().chain(&self.warnings).map(|warning| view! { <li>{printable(warning)}</li> });
        let title = match (&self.upload, &self.release) {
            (_, None) => "A new name".to_owned(),
            (Some((_, DiffOut { from: Some(version), .. })), _) => format!("Changes from v{version}"),
            (_, Some(release)) => format!("Replaces v{}", release.version),
        };
        view! {
            <p role="status"><strong>{audience}</strong></p>
            <ul class="warnings" data-testid="publish-warnings">{warnings.collect::<Vec<_>>()}</ul>
            <h3>{title}</h3>
            {self.upload.as_ref().map(|(_, diff)| views::diff::changes(diff))}
        }
        .into_any()
    }
}

fn refusal(reason: &str) -> RestError {
    RestError::File(printable(&format!("{reason}.")))
}

fn check(name: &str, latest: Option<&FileOut>, source: &Source) -> Result<(), RestError> {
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

/// Lists the whole of a directory, with its root.
async fn entries(owner: &UserId, latest: Option<&FileOut>) -> Result<Vec<EntryOut>, RestError> {
    let mut entries = Vec::new();
    let Some(latest) = latest else { return Ok(entries) };
    let mut next = Some(format!("version={}&limit={LARGEST_PAGE}&root=true", latest.version));
    while let Some(query) = next {
        let page = rest::versions::entries(owner, &latest.id, &query).await?;
        entries.extend(page.items);
        next = page.next;
    }
    Ok(entries)
}

fn folder_warnings(Remarks { kept, new, private }: &Remarks, latest: Option<&FileOut>) -> Vec<String> {
    let blindness = "The browser cannot read modes or symlinks";
    let limits = match latest {
        Some(latest) => {
            format!("{blindness}, so those of v{} are kept. To change them, use grapevine push.", latest.version)
        }
        None => {
            format!("{blindness}, so no file is executable and symlinks are lost. To keep them, use grapevine push.")
        }
    };
    let about =
        |paths: &[String], sentence: &str| (!paths.is_empty()).then(|| format!("{sentence}: {}.", named(paths)));
    let warnings = [
        about(private, "This adds entries that are usually private"),
        Some(limits),
        about(kept, "Kept symlinks and directories without files"),
        latest.and_then(|_| about(new, "New files get mode 0644, and are not executable")),
    ];
    warnings.into_iter().flatten().collect()
}
