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
use shared::content::tree_index::Listed;
use shared::format::{listed, printable};
use shared::wire::directory::is_private;
use shared::wire::labels::Labels;
use shared::wire::rest::FileOut;

use crate::publish::error::PublishError;
use crate::publish::{Session, warn};

const BUFFER_BYTES: usize = 128 << 10;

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

/// Returns `None` unless the source has a private key. For a directory, the text names the files: " in a.pem, b.pem".
async fn find_key(source: &Arc<Source>) -> Result<Option<String>, PublishError> {
    let source = Arc::clone(source);
    let search = move || {
        let mut reader = source.contents().reader();
        let mut buffer = Vec::new();
        let mut holders = Vec::new();
        for Listed { entry, offset, .. } in source.contents().listing().entries() {
            let mut search = KeySearch::default();
            for at in (0..entry.size_bytes()).step_by(BUFFER_BYTES) {
                buffer.resize(usize::try_from(entry.size_bytes() - at).unwrap_or(usize::MAX).min(BUFFER_BYTES), 0);
                reader.read_exact_at(&mut buffer, offset + at)?;
                search.feed(&buffer);
            }
            holders.extend(search.is_found().then(|| String::from_utf8_lossy(&entry.path).into_owned()));
        }
        Ok(holders)
    };

    let holders = spawn_blocking(search).await?.map_err(PublishError::Source)?;
    Ok(holders
        .first()
        .map(|first| if first.is_empty() { String::new() } else { printable(&format!(" in {}", listed(&holders))) }))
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
            && let Some(readers) = self.client.readers(&before.id).await?
        {
            warn(&format!("{setting} is empty, so {name} keeps its readers: {readers}"));
            return Ok(());
        }
        // The upload skips the files that the cache knows.
        let holder = find_key(source).await?;
        let problem = format!("{setting} is empty, so every machine can read {name}");
        if let Some(holder) = holder {
            let remedy = "nothing was published. Give the readers, or remove that setting";
            return Err(PublishError::Refused(format!(
                "{problem}, which would contain a private key{holder}; {remedy}"
            )));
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
        source: &Arc<Source>,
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
            let holder = find_key(source).await.ok().flatten().unwrap_or_default();
            warn(&private_key_warning(name.as_str(), &holder, "--readers"));
        }
    }

    pub(super) async fn warn_without_readers(&self, readers: &Labels) {
        if let Some(warning) = self.client.once().roster().await.ok().and_then(|all| no_readers_warning(&all, readers))
        {
            warn(&format!("{warning}; see {}", Hint::client("machines")));
        }
    }
}
