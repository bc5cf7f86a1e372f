//! Refuses secrets and dead symlinks before the first byte is sent, because machines download during the upload.
//!
//! What the latest version has passes, so that only the first push needs a decision, and renewals run unattended.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use grapevine_base::blocking::spawn_blocking;
use grapevine_control::secrets::{self, Secret};
use shared::format::listed;
use shared::wire::directory::{Kind, MEDIA_TYPE};
use shared::wire::names::EntryOut;
use shared::wire::rest::FileOut;

use crate::publish::Session;
use crate::publish::error::PublishError;
use crate::publish::push::Prepared;
use crate::publish::secrets::{in_directory, in_file};
use crate::publish::target::Target;
use crate::push_request::PushRequest;

impl Session {
    pub(super) async fn screen(&self, prepared: &Prepared) -> Result<(), PublishError> {
        let Prepared { request, target: Target { before, .. }, .. } = prepared;
        let has_readers = match before {
            Some(before) if request.readers.is_none() => self.client.readers(&before.id).await?.is_some(),
            _ => request.readers.is_some(),
        };
        let seeks_secrets = !has_readers && !request.is_public;

        if prepared.source.is_directory() {
            self.screen_directory(prepared, seeks_secrets).await
        } else if seeks_secrets && before.as_ref().is_none_or(is_directory) {
            self.screen_file(prepared).await
        } else {
            Ok(())
        }
    }

    async fn screen_file(&self, prepared: &Prepared) -> Result<(), PublishError> {
        let source = Arc::clone(&prepared.source);
        let path = prepared.spooled.is_none().then(|| prepared.request.path.clone());
        let name = prepared.target.name.clone();
        let found = spawn_blocking(move || in_file(&source, path.as_deref(), name.as_str())).await?;
        match found.map_err(PublishError::Source)? {
            Some(secret) => Err(self.refuse_secrets(prepared, &[secret]).await),
            None => Ok(()),
        }
    }

    async fn screen_directory(&self, prepared: &Prepared, seeks_secrets: bool) -> Result<(), PublishError> {
        let Prepared { request, target: Target { name, before, .. }, .. } = prepared;
        let source = Arc::clone(&prepared.source);
        let cache = prepared.cache.clone().filter(|_cache| !request.is_rescan);
        let keeps_links = request.keeps_links;
        let inspect = move || {
            let entries = source.listed()?;
            let secrets = if seeks_secrets { in_directory(&source, &entries, cache.as_ref())? } else { Vec::new() };
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            let links = entries.iter().filter_map(|listed| match &listed.entry.kind {
                Kind::Symlink { target } if !keeps_links && source.breaks_elsewhere(&listed.entry) => {
                    Some((text(&listed.entry.path), text(target)))
                }
                _ => None,
            });
            Ok((secrets, links.collect::<Vec<_>>()))
        };
        let (mut secrets, mut links) = spawn_blocking(inspect).await?.map_err(PublishError::Source)?;
        let latest = before.as_ref().filter(|before| is_directory(before));

        let published = self.published(latest, secrets.iter().map(|secret| secret.path.as_str()).collect()).await?;
        secrets.retain(|secret| !published.get(&secret.path).is_some_and(secrets::exempts));
        if let Some(root) = secrets.first_mut().filter(|secret| secret.path.is_empty()) {
            root.path = request.path.display().to_string();
        }
        if !secrets.is_empty() {
            return Err(self.refuse_secrets(prepared, &secrets).await);
        }

        let published = self.published(latest, links.iter().map(|(path, _)| path.as_str()).collect()).await?;
        links.retain(|(path, target)| published.get(path).is_none_or(|entry| entry.target.as_ref() != Some(target)));
        if links.is_empty() {
            return Ok(());
        }
        let links: Vec<_> = links.iter().map(|(path, target)| format!("{path} -> {target}")).collect();
        Err(PublishError::Refused(format!(
            "{name} has symlinks that lead out of a release, and would be dead on the machines: {}. Nothing was published; \
             pass --follow-links to publish their targets, or --keep-links if the machines have them",
            listed(&links)
        )))
    }

    /// Returns the entries of the `latest` version that have one of the `paths`, which are in archive order.
    async fn published(
        &self,
        latest: Option<&FileOut>,
        mut paths: VecDeque<&str>,
    ) -> Result<BTreeMap<String, EntryOut>, PublishError> {
        let mut found = BTreeMap::new();
        while let Some((latest, first)) = latest.zip(paths.pop_front()) {
            let page = self.client.entries_from(latest, first).await?;
            let Some(last) = page.last() else { break };
            let covered = paths.iter().take_while(|path| path.split('/').le(last.path.split('/'))).count();

            let wanted: Vec<_> = paths.drain(..covered).chain([first]).collect();
            let page = page.into_iter().filter(|entry| wanted.contains(&entry.path.as_str()));
            found.extend(page.map(|entry| (entry.path.clone(), entry)));
        }
        Ok(found)
    }

    async fn refuse_secrets(
        &self,
        Prepared { target: Target { name, .. }, source, .. }: &Prepared,
        secrets: &[Secret],
    ) -> PublishError {
        let with_readers = PushRequest { readers: "any=label".parse().ok(), ..PushRequest::default() };
        let may_have_readers = self.client.once().check(name, &with_readers, None).await.is_ok();

        let remedies = [
            source.entries().map(|_count| "--exclude to leave a path out"),
            may_have_readers.then_some("--readers to choose the machines"),
            Some("--public if this is no secret"),
        ];
        let remedies: Vec<_> = remedies.into_iter().flatten().collect();
        let problem = secrets::describe(name.as_str(), secrets);
        PublishError::Refused(format!("{problem}. Nothing was published; pass {}", remedies.join(", or ")))
    }
}

fn is_directory(file: &FileOut) -> bool {
    file.content_type == MEDIA_TYPE
}
