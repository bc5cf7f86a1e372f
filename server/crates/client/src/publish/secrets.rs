//! Warns about secrets that reach, or have reached, more machines than they should.

use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use grapevine_base::blocking::spawn_blocking;
use grapevine_base::hint::Hint;
use grapevine_base::names::Name;
use grapevine_control::publish_rules::{KeySearch, no_readers_warning, private_key_warning};
use grapevine_tree::pack::Source;
use shared::format::printable;
use shared::wire::directory::is_private;
use shared::wire::labels::Labels;
use shared::wire::rest::FileOut;

use crate::publish::error::PublishError;
use crate::publish::{Session, warn};

/// Returns the warnings about a source that apply if every machine can read its name.
pub(super) fn public_warnings(path: &Path, source: &Source) -> Vec<String> {
    let file = path.file_name().and_then(OsStr::to_str).filter(|name| is_private(name)).map(str::to_owned);
    let usual = source.private_entries().or(file).map(|entries| {
        printable(&format!(
            "entries that are usually private: {entries}; every machine can read this name, so pass --exclude or --readers"
        ))
    });
    usual.into_iter().chain(private_file_warning(path, source)).collect()
}

/// Returns a warning if the source is a single file that only its owner can read.
fn private_file_warning(path: &Path, source: &Source) -> Option<String> {
    let mode = path.metadata().ok()?.mode() & 0o777;
    (!source.is_directory() && mode & 0o044 == 0).then(|| {
        format!(
            "only its owner can read {} ({mode:04o}), but a single file carries no permissions, so machines deploy it \
             as 0644; if it is secret, set the deployment's `mode` and push it under a new name with --readers",
            path.display()
        )
    })
}

impl Session {
    /// Says who can read a name whose readers were meant to come from `setting`, and refuses to make a key public.
    pub(super) async fn check_empty_readers(
        &self,
        setting: &str,
        name: &Name,
        before: Option<&FileOut>,
        source: &Arc<Source>,
    ) -> Result<(), PublishError> {
        if let Some(before) = before
            && let Some(readers) = self.retry().run(async || self.client.readers(&before.id).await).await?
        {
            warn(&format!("{setting} is empty, so {name} keeps its readers: {readers}"));
            return Ok(());
        }
        // The upload skips the files that the cache knows.
        let source = Arc::clone(source);
        let search = move || {
            let mut search = KeySearch::default();
            source.write(&mut search).map(|()| search.is_found())
        };
        let problem = format!("{setting} is empty, so every machine can read {name}");
        if spawn_blocking(search).await?.map_err(PublishError::Source)? {
            let remedy = "nothing was published. Give the readers, or remove that setting";
            return Err(PublishError::Refused(format!("{problem}, which would contain a private key; {remedy}")));
        }
        warn(&problem);
        Ok(())
    }

    /// Warns about a private key or file, unless the name is confidential. A failed request only costs the warning.
    pub(super) async fn warn_if_public(
        &self,
        name: &Name,
        file: Option<&FileOut>,
        keys: &KeySearch,
        warnings: Vec<String>,
    ) {
        let is_public = async || match file {
            Some(file) => matches!(self.client.readers(&file.id).await, Ok(None)),
            None => true,
        };
        if (!keys.is_found() && warnings.is_empty()) || !is_public().await {
            return;
        }
        for warning in warnings {
            warn(&warning);
        }
        if keys.is_found() && matches!(self.client.has_cluster().await, Ok(true)) {
            warn(&private_key_warning(name.as_str(), "--readers"));
        }
    }

    pub(super) async fn warn_without_readers(&self, readers: &Labels) {
        if let Some(warning) = self.client.roster().await.ok().and_then(|all| no_readers_warning(&all, readers)) {
            warn(&format!("{warning}; see {}", Hint::client("machines")));
        }
    }
}
