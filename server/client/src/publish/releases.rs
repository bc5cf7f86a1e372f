//! `history`, `diff` and `ls`.

use std::collections::BTreeSet;
use std::io::{self, Write};

use futures_util::TryStreamExt as _;
use grapevine_base::names::{Name, QualifiedName};
use grapevine_base::unicode::{fold, nfc};
use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_control::wire::release_status::page_of;
use grapevine_control::wire::releases::DiffOut;
use shared::format::printable;
use shared::wire::directory::MEDIA_TYPE;
use shared::wire::identity::IdentityOut;
use shared::wire::rest::FileOut;
use tracing::warn;

use crate::client::routes::RolloutQuery;
use crate::deployed::Deployed;
use crate::error::ClientError;
use crate::publish::error::PublishError;
use crate::publish::{Session, fleet_preview, patch};

impl Session {
    /// Returns the versions of `name`, newest first.
    pub async fn versions(&self, name: &Name) -> Result<Vec<VersionOut>, PublishError> {
        Ok(self.client.versions(&self.latest(name).await?.id, usize::MAX).await?)
    }

    /// Returns the published names of a service. It has none if there is no such service.
    pub async fn names_of_service(&self, service: &str) -> Vec<QualifiedName> {
        let names = self.client.once().service(service).await.map_or_default(|service| service.names);
        names.into_iter().filter(|it| it.id.is_some()).filter_map(|it| it.name.parse().ok()).collect()
    }

    /// Returns the version that the open staged rollout of a file would publish.
    pub async fn candidate_version(&self, id: &str) -> Option<u64> {
        let stages = self.client.once().stages(id).await.ok()??;
        stages.is_open().then_some(stages.version)
    }

    /// Returns the deployed names that the user may see or, with `is_all`, those of every owner.
    pub async fn deployed(&self, is_all: bool) -> Result<Deployed, PublishError> {
        let client = if is_all { self.client.acting_for(None) } else { self.client.clone() };
        Ok(Deployed::fetch(&client).await?)
    }

    /// Returns the files of every owner that the caller may see, sorted by `OWNER/NAME`, which must begin with `prefix`.
    /// With `may_omit_owner`, `NAME` may begin with it instead. Of several files with one name, the oldest is first.
    pub async fn list_all(&self, prefix: &str, may_omit_owner: bool) -> Result<Vec<DeliveryOut>, PublishError> {
        let client = self.client.acting_for(None);
        let mut files = client.deliveries(None).await?;
        let prefix = nfc(prefix);
        let has_prefix = |name: &str| nfc(name).starts_with(&*prefix);
        files.retain(|file| {
            has_prefix(&format!("{}/{}", file.owner_id, file.filename))
                || (may_omit_owner && has_prefix(&file.filename))
        });

        files.sort_by(|a, b| (&a.owner_id, &a.filename, &a.id).cmp(&(&b.owner_id, &b.filename, &b.id)));
        Ok(files)
    }

    /// Returns the user's files whose names begin with `prefix`, sorted by name. Of several files with one name, the oldest
    /// is first.
    pub async fn list_own(&self, me: &IdentityOut, prefix: Option<&str>) -> Result<Vec<FileOut>, ClientError> {
        // The server searches for a substring, and includes shared files.
        let mut files: Vec<_> = self.client.files(prefix).try_collect().await?;
        let prefix = nfc(prefix.unwrap_or_default());
        files.retain(|file| me.user.as_ref() == Some(&file.owner_id) && nfc(&file.filename).starts_with(&*prefix));

        files.sort_by_cached_key(|file| (nfc(&file.filename).into_owned(), file.id.clone()));
        Ok(files)
    }

    pub async fn diff(&self, name: &Name, from: Option<u64>, to: Option<u64>) -> Result<DiffOut, PublishError> {
        let latest = self.latest(name).await?;
        match self.client.diff(&latest.id, from, to).await {
            Err(error) if error.is_not_found() => Err(PublishError::Refused(format!(
                "{} has no such version; see {}",
                self.client.spell(name),
                self.history_hint(name)
            ))),
            diff => Ok(diff?),
        }
    }

    /// Returns the URL of the dashboard's page for a deployed `file`.
    pub fn page(&self, file: &FileOut) -> String {
        self.client.dashboard() + &page_of(&format!("{}/{}", file.owner_id, file.filename))
    }

    /// Returns the deployed name that is closest to that of a directory which no machine deploys or exports, if the fleet has
    /// deployments. A failed request only costs that check.
    pub async fn name_probably_meant(&self, file: &FileOut) -> Option<QualifiedName> {
        let client = self.client.once();
        (file.content_type == MEDIA_TYPE).then_some(())?;
        let delivery = client.delivery(&file.id, RolloutQuery::default()).await.ok()?;
        (delivery.only_stored || delivery.expected == 0).then_some(())?;

        let machines = client.roster().await.ok()?;
        let names: BTreeSet<_> = machines.iter().flat_map(|it| &it.deployments).map(|it| it.name.as_str()).collect();
        let own = fold(&format!("{}/{}", file.owner_id, file.filename));
        names.into_iter().min_by_key(|name| strsim::damerau_levenshtein(&own, &fold(name)))?.parse().ok()
    }
}

/// Prints a summary, and then each change with its lines. With `as_patch`, these are exact and therefore not safe for a
/// terminal. Programs that apply a patch skip the text around it.
pub fn print_diff(name: &str, diff: &DiffOut, as_patch: bool, out: &mut impl Write) -> io::Result<()> {
    let from = diff.from.map_or_else(|| "nothing".to_owned(), |version| format!("v{version}"));
    let to = diff.to.map_or_else(|| "this push".to_owned(), |version| format!("v{version}"));
    writeln!(out, "{}, from {from} to {to}: {}", printable(name), diff.summary())?;
    let mut is_complete = diff.omission().is_none();
    for change in &diff.changes {
        let (verb, path, details) = change.headline();
        writeln!(out, "{verb} {path}{details}")?;
        if !as_patch {
            change.lines().try_for_each(|line| writeln!(out, "{line}"))?;
        } else if let Some(patch) = patch::format(change) {
            out.write_all(patch.as_bytes())?;
        } else {
            is_complete = false;
        }
    }
    if as_patch && !is_complete {
        warn!(
            "the patch is incomplete: some changes, such as to binary files, are only listed; pull the version instead"
        );
    }
    diff.omission().map_or(Ok(()), |line| writeln!(out, "{line}"))?;
    diff.fleet.as_ref().map_or(Ok(()), |preview| fleet_preview::print(preview, out))
}
