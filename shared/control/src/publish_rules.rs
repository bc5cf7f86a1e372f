//! The checks that the command line and the dashboard make before they publish.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use memchr::memmem;
use shared::wire::directory::MEDIA_TYPE;
use shared::wire::labels::Labels;
use shared::wire::rest::FileOut;

use crate::wire::machine::MachineOut;

const BEGIN: &[u8] = b"-----BEGIN ";
const LABEL_END: &[u8] = b"PRIVATE KEY-----";
/// Covers a key's first line and the start of its second.
const OVERLAP_BYTES: usize = 64;

/// Looks for a PEM private key in a stream of bytes. Clones share the result.
#[derive(Debug, Clone, Default)]
pub struct KeySearch {
    is_found: Arc<AtomicBool>,
    tail: Vec<u8>,
}

impl KeySearch {
    pub fn feed(&mut self, bytes: &[u8]) {
        self.tail.extend(bytes.iter().take(OVERLAP_BYTES));
        if has_key(&self.tail) || has_key(bytes) {
            self.is_found.store(true, Ordering::Relaxed);
        }
        self.tail = bytes.get(bytes.len().saturating_sub(OVERLAP_BYTES)..).unwrap_or_default().to_vec();
    }

    pub fn is_found(&self) -> bool {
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

/// Applies to a name without readers in a cluster. `place` names the files, and `setting` is the way to give it readers.
pub fn private_key_warning(name: &str, place: &str, setting: &str) -> String {
    format!(
        "{name} contains a private key{place}, and every machine in the cluster can read a name without {setting}. If \
         the key has been published, replace it and push it under a new name with {setting}"
    )
}

/// Returns a warning if the readers `now` exclude machines that could read the name `before`.
pub fn former_readers_warning(before: &Labels, now: &Labels) -> Option<String> {
    (!before.has_all(now)).then(|| {
        format!(
            "the readers were {before}. Machines that lack {now} delete their stored and exported copies, but keep their \
             deployed releases, and have seen the content: rotate the secret"
        )
    })
}

/// Returns a warning if none of `machines` can read a name with these `readers`.
pub fn no_readers_warning(machines: &[MachineOut], readers: &Labels) -> Option<String> {
    let has_reader = machines.iter().any(|machine| machine.labels.has_all(readers));
    (!has_reader).then(|| format!("no machine has the labels {readers}"))
}

/// Returns the old and the new kind if they differ. A deployment would swap its symlink to the other kind, which a
/// service rarely survives.
pub fn kind_change(latest: &FileOut, is_directory: bool) -> Option<(&'static str, &'static str)> {
    match (latest.content_type == MEDIA_TYPE, is_directory) {
        (true, false) => Some(("directory", "file")),
        (false, true) => Some(("file", "directory")),
        (true, true) | (false, false) => None,
    }
}

pub fn has_stray_spaces(name: &str) -> bool {
    name.split('/').any(|segment| segment != segment.trim())
}

/// Returns whether the first segment of `OWNER/NAME` can be taken for another user: only if that user has the name, or
/// a machine waits for it.
pub async fn addresses_owner<E>(exists: bool, is_deployed: impl Future<Output = Result<bool, E>>) -> Result<bool, E> {
    Ok(exists || is_deployed.await?)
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
