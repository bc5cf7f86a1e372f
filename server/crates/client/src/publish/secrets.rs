//! Warns about secrets that reach, or have reached, more machines than they should.

use std::io::{self, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use grapevine_base::names::Name;
use grapevine_tree::pack::Source;
use memchr::memmem;
use shared::wire::labels::Labels;
use shared::wire::rest::FileOut;
use tokio::task::spawn_blocking;

use crate::publish::error::PublishError;
use crate::publish::{Session, warn};

const BEGIN: &[u8] = b"-----BEGIN ";
const LABEL_END: &[u8] = b"PRIVATE KEY-----";
/// Covers a key's first line and the start of its second.
const OVERLAP_BYTES: usize = 64;

/// Looks for a PEM private key in the bytes that a push reads. Clones share the result.
#[derive(Debug, Clone, Default)]
pub(super) struct KeySearch {
    is_found: Arc<AtomicBool>,
    tail: Vec<u8>,
}

impl KeySearch {
    pub(super) fn feed(&mut self, bytes: &[u8]) {
        self.tail.extend(bytes.iter().take(OVERLAP_BYTES));
        if has_key(&self.tail) || has_key(bytes) {
            self.is_found.store(true, Ordering::Relaxed);
        }
        self.tail = bytes.get(bytes.len().saturating_sub(OVERLAP_BYTES)..).unwrap_or_default().to_vec();
    }

    fn is_found(&self) -> bool {
        self.is_found.load(Ordering::Relaxed)
    }
}

impl Write for KeySearch {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.feed(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Requires data on the next line, so that code and documents that only mention the header do not count.
fn has_key(bytes: &[u8]) -> bool {
    memmem::find_iter(bytes, LABEL_END).any(|at| {
        let before = bytes.get(at.saturating_sub(OVERLAP_BYTES / 2)..at).unwrap_or_default();
        let after = bytes.get(at + LABEL_END.len()..).unwrap_or_default();
        // A key in a JSON string has escaped line breaks.
        let next_line = [&b"\n"[..], b"\r\n", b"\\n"].iter().find_map(|end| after.strip_prefix(*end));
        let start = next_line.and_then(|line| line.trim_ascii_start().first_chunk::<4>());
        memmem::find(before, BEGIN).is_some() && start.is_some_and(|start| start.iter().all(u8::is_ascii_alphanumeric))
    })
}

/// Returns a warning if the source is a single file that only its owner can read.
pub(super) fn private_file_warning(path: &Path, source: &Source) -> Option<String> {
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
        private_file: Option<String>,
    ) {
        let is_public = async || match file {
            Some(file) => matches!(self.client.readers(&file.id).await, Ok(None)),
            None => true,
        };
        if !(keys.is_found() || private_file.is_some()) || !is_public().await {
            return;
        }
        if let Some(warning) = private_file {
            warn(&warning);
        }
        if keys.is_found() && matches!(self.client.has_cluster().await, Ok(true)) {
            warn(&format!(
                "{name} contains a private key, and every machine in the cluster can read a name without --readers. If \
                 the key has been published, replace it and push it under a new name with --readers"
            ));
        }
    }

    pub(super) async fn warn_without_readers(&self, readers: &Labels) {
        if self.client.machine_details().await.is_ok_and(|all| !all.iter().any(|it| it.labels.has_all(readers))) {
            warn(&format!("no machine has the labels {readers}; see `grapevine machines`"));
        }
    }
}

pub(super) fn warn_about_former_readers(before: &Labels, now: &Labels) {
    if !before.has_all(now) {
        warn(&format!(
            "the readers were {before}. Machines that lack {now} delete their stored and exported copies, but keep their \
             deployed releases, and have seen the content: rotate the secret"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finds(parts: [&str; 2]) -> bool {
        let mut search = KeySearch::default();
        for part in parts {
            search.feed(part.as_bytes());
        }
        search.is_found()
    }

    #[test]
    fn key_is_found_wherever_it_is_split() {
        for (kind, end) in [("", "\n"), ("RSA ", "\r\n"), ("OPENSSH ", "\n    "), ("ENCRYPTED ", "\\n")] {
            let text = format!("key = -----BEGIN {kind}PRIVATE KEY-----{end}MIIEvQ");
            assert!((0..text.len()).all(|at| finds(text.split_at(at).into())), "{text:?}");
        }
    }

    #[test]
    fn mention_or_public_part_is_no_key() {
        let texts = [
            "if line == \"-----BEGIN PRIVATE KEY-----\" {",
            "-----BEGIN PRIVATE KEY-----\n...\n-----END PRIVATE KEY-----\nMore",
            "-----BEGIN CERTIFICATE-----\nMIIB",
            "-----BEGIN PUBLIC KEY-----\nMIIB",
        ];
        assert_eq!(texts.map(|text| finds([text, ""])), [false; 4]);
    }
}
