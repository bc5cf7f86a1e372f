//! Invariants checked during a simulation.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::gossip::node::Node;
use crate::ids::{FileId, Version};
use crate::wire::update::FileUpdate;

/// A violated safety or liveness invariant.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    #[error("host {host} rolled {file} back from version {from} to {to}")]
    WentBack { host: usize, file: FileId, from: Version, to: Version },
    #[error("host {host} has {file} v{version}, which was never published")]
    Invented { host: usize, file: FileId, version: Version },
    #[error("hosts {a} and {b} are connected, but their catalogues still differ after {after:?}")]
    Diverged {
        a: usize,
        b: usize,
        /// Time since the faults ended.
        after: Duration,
    },
    #[error("host {a} knows the address of host {b}, yet they are in different overlays after {after:?}")]
    Apart {
        a: usize,
        b: usize,
        /// Time since the faults ended.
        after: Duration,
    },
}

/// Checks and returns a node's catalogue entry for `file` after it applied an update.
///
/// # Errors
/// Fails if the entry was never published or is older than `before`.
pub fn applied(
    host: usize,
    node: &Node,
    file: &FileId,
    before: Option<Version>,
    published: &BTreeMap<(FileId, Version), Vec<FileUpdate>>,
) -> Result<Option<Arc<FileUpdate>>, Violation> {
    let Some(current) = node.catalogue().of_file(file) else { return Ok(None) };
    let version = current.version;
    let known = published.get(&(file.clone(), version)).is_some_and(|updates| updates.contains(current));
    if !known {
        return Err(Violation::Invented { host, file: file.clone(), version });
    }
    match before.filter(|before| *before > version) {
        Some(from) => Err(Violation::WentBack { host, file: file.clone(), from, to: version }),
        None => Ok(Some(current.clone())),
    }
}
