//! Finds out what publishing would do, and refuses or warns where `grapevine push` does.

use std::rc::Rc;

use dashboard::api::RestError;
use dashboard::archive::Remarks;
use dashboard::format::counted;
use dashboard::releases::{describe_policy, named};
use dashboard::views;
use grapevine_control::publish_rules::{former_readers_warning, no_readers_warning};
use grapevine_control::secrets::{self, Reason, Secret, has_secret_name};
use grapevine_control::wire::machine::MachineOut;
use grapevine_control::wire::order::DrainState;
use grapevine_control::wire::policy::Policy;
use grapevine_control::wire::release_status::ReleaseOut;
use grapevine_control::wire::releases::DiffOut;
use leptos::prelude::*;
use shared::format::printable;
use shared::ids::UserId;
use shared::wire::fleet::MachineState;
use shared::wire::labels::Labels;
use shared::wire::names::EntryOut;
use shared::wire::rest::FileOut;
use web_sys::File;

use super::destination::Destination;
use crate::folder::{self, Progress};
use crate::pages::uploads::Source;
use crate::rest;
use crate::rest::files::LARGEST_PAGE;
use crate::rest::upload::Terms;
use crate::session::Session;

/// The dialog's label for `push --public`.
pub(super) const PUBLIC: &str = "Let every machine have what looks like a secret";

#[derive(Clone)]
pub(super) struct Review {
    pub(super) destination: Destination,
    /// The file or archive to send, and its changes. `None` for a promotion.
    pub(super) upload: Option<(File, DiffOut)>,
    /// The terms without `message` and `again`, which can change after the review.
    pub(super) terms: Terms,
    /// Says where the content goes live, and where it does not.
    audience: String,
    warnings: Vec<String>,
}

impl Review {
    pub(super) async fn fetch(
        session: Session,
        name: &str,
        readers: &str,
        is_public: bool,
        source: &Source,
        progress: Progress,
    ) -> Result<Self, RestError> {
        let terms = Terms { readers: readers.trim().to_owned(), ..Terms::default() };
        let destination = Destination::fetch(session, name, &terms, source).await?;
        let Destination { owner, name, latest, release, deployers } = &destination;
        let mut warnings = Vec::new();
        let former = release.as_ref().and_then(|release| release.readers.as_ref());
        // The server has checked them.
        let entered = terms.readers.parse::<Labels>().ok().filter(|readers| !readers.is_empty());
        if let Some(entered) = &entered {
            warnings.extend(no_readers_warning(&rest::fleet::roster().await?, entered));
            warnings.extend(former.and_then(|former| former_readers_warning(former, entered)));
        }
        let readers = entered.as_ref().or(former);
        let reading: Vec<_> =
            deployers.iter().filter(|it| readers.is_none_or(|readers| it.labels.has_all(readers))).collect();

        let (file, secrets) = match source {
            Source::Version(_) => (None, Vec::new()),
            Source::File(file) if latest.is_some() => (Some(file.clone()), Vec::new()),
            Source::File(file) => (Some(file.clone()), Vec::from_iter(folder::secret(file, name).await?)),
            Source::Folder(folder) => {
                let entries = entries(owner, latest.as_ref()).await?;
                let (archive, mut remarks) =
                    Rc::clone(folder).pack(entries, progress).await.map_err(RestError::File)?;
                warnings.extend(folder_warnings(&remarks, latest.as_ref())?);
                if latest.is_none() && has_secret_name(&folder.name()) {
                    remarks.secrets.push(Secret { path: folder.name(), reason: Reason::Name });
                }
                (Some(archive), remarks.secrets)
            }
        };
        if readers.is_none() && !is_public && !secrets.is_empty() {
            let may_have_readers = latest.is_none() && session.in_cluster.get_untracked() != Some(false);
            let choices = if may_have_readers { "Remove that, enter readers," } else { "Remove that," };
            return Err(RestError::refusal(&format!(
                "{}. {choices} or select \"{PUBLIC}\"",
                secrets::describe(name, &secrets)
            )));
        }

        let mut upload = None;
        if let Some(file) = file {
            upload = Some((file.clone(), rest::releases::preview(owner, name, &file, &terms).await?));
        }
        let supersedes = release.as_ref().and_then(|release| Some(release.open_stages()?.content_hash.clone()));

        let is_unchanged = |latest: &&FileOut| match (source, &upload) {
            (Source::Version(file), _) => file.content_hash == latest.content_hash,
            (_, upload) => upload.as_ref().is_some_and(|(_, diff)| diff.added + diff.removed + diff.changed == 0),
        };
        // Other readers make a new version of the same content, which other machines may then deploy.
        let audience = match latest.as_ref().filter(is_unchanged).filter(|_| readers == former) {
            Some(latest) => format!("v{} already has this content, so nothing new goes live.", latest.version),
            None if deployers.is_empty() => "No machine deploys this name.".to_owned(),
            None => audience(&reading, release.as_ref().and_then(|release| release.policy.as_ref())),
        };
        Ok(Self { destination, upload, terms: Terms { supersedes, ..terms }, audience, warnings })
    }

    pub(super) fn view(&self) -> AnyView {
        let Destination { owner, name, release, .. } = &self.destination;
        let open = release.as_ref().and_then(ReleaseOut::open_stages);
        let replaced = open.map(|stages| format!("This aborts the open rollout of v{}", stages.version));
        let drifted = release.as_ref().map(|release| release.drifted).filter(|count| *count > 0);
        let repaired =
            drifted.map(|count| format!("This replaces the local edits on {}", counted(count.into(), "machine")));
        let warnings = replaced.iter().chain(&repaired).chain(&self.warnings);
        let warnings = warnings.map(|warning| view! { <li>{printable(warning)}"."</li> });
        let title = match (&self.upload, release) {
            (_, None) => format!("A new name, {owner}/{name}"),
            (Some((_, DiffOut { from: Some(version), .. })), _) => format!("Changes from {owner}/{name} v{version}"),
            (_, Some(release)) => format!("Replaces {owner}/{name} v{}", release.version),
        };
        view! {
            <p role="status"><strong>{self.audience.clone()}</strong></p>
            <ul class="warnings" data-testid="publish-warnings">{warnings.collect::<Vec<_>>()}</ul>
            <h3>{printable(&title)}</h3>
            {self.upload.as_ref().map(|(_, diff)| views::diff::changes(diff))}
        }
        .into_any()
    }
}

/// Describes what becomes of new content on the `machines` that deploy the name and may read it.
fn audience(machines: &[&MachineOut], policy: Option<&Policy>) -> String {
    if machines.is_empty() {
        return "None of the machines that deploy this name could read it.".to_owned();
    }
    let obstacle = |machine: &MachineOut| match machine {
        MachineOut { hold: Some(_), .. } => Some("held"),
        MachineOut { state: MachineState::Offline, .. } => Some("offline"),
        MachineOut { state: MachineState::Stopped, .. } => Some("stopped"),
        MachineOut { drain: Some(drain), .. } if drain.state != DrainState::Undraining => Some("drained"),
        _ => None,
    };
    let names =
        |wanted| machines.iter().filter(|it| obstacle(it) == wanted).map(|it| it.name.clone()).collect::<Vec<_>>();

    let manner = policy.map_or_else(|| "all at once".to_owned(), |policy| format!("in {}", describe_policy(policy)));
    let mut sentences = vec![match names(None).as_slice() {
        [] => "Goes live on no machine for now.".to_owned(),
        ready => format!("Goes live on {} ({}), {manner}.", counted(ready.len() as u64, "machine"), named(ready)),
    }];
    for word in ["offline", "stopped", "drained", "held"] {
        let others = names(Some(word));
        sentences.extend((!others.is_empty()).then(|| format!("{} {word}: {}.", others.len(), named(&others))));
    }
    sentences.join(" ")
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

/// Fails if a symlink would break, because Chromium's folder chooser omits the directories that symlinks point to.
fn folder_warnings(remarks: &Remarks, latest: Option<&FileOut>) -> Result<Vec<String>, RestError> {
    let Remarks { kept, new, omits_git, removed, broken, .. } = remarks;
    if !broken.is_empty() {
        let problem = format!("these symlinks would break: {}", named(broken));
        return Err(RestError::refusal(&format!(
            "{problem}. The browser may have left out their targets; use grapevine push"
        )));
    }
    let outcome = latest.map_or_else(
        || "no file is executable and symlinks are lost. To keep them".to_owned(),
        |latest| format!("those of v{} are kept. To change them", latest.version),
    );
    let about = |paths: &[String], sentence: &str| (!paths.is_empty()).then(|| format!("{sentence}: {}", named(paths)));
    let warnings = [
        omits_git.then(|| "This leaves out .git. Only grapevine push --keep-git publishes it".to_owned()),
        about(removed, "This removes directories. The browser can leave out one that a new symlink points to"),
        Some(format!("The browser cannot read modes or symlinks, so {outcome}, use grapevine push")),
        about(kept, "Kept symlinks and directories without files"),
        latest.and_then(|_| about(new, "New files are readable by every local user, and not executable")),
    ];
    Ok(warnings.into_iter().flatten().collect())
}
