//! Records that a cluster requires signed updates.
//!
//! The CA announces the policy in its revocation list and in machine certificates. Both get replaced, so a machine that
//! has seen either also keeps a marker file. All functions block.

use std::path::Path;
use std::{fs, io};

use grapevine_base::private_file;
use shared::ids::PeerId;

/// The revocation list entry that requires signatures. It is forwarded and merged like a machine ID.
pub(super) const RESERVED_ID: PeerId = PeerId([0; 32]);
const MARKER: &str = "signatures-required";

pub(super) fn is_recorded(cluster_dir: &Path) -> io::Result<bool> {
    cluster_dir.join(MARKER).try_exists()
}

pub(super) fn record(cluster_dir: &Path) -> io::Result<()> {
    if is_recorded(cluster_dir)? { Ok(()) } else { private_file::write(&cluster_dir.join(MARKER), &[]) }
}

/// Removes a marker left by an earlier membership.
pub(super) fn clear(cluster_dir: &Path) -> io::Result<()> {
    if is_recorded(cluster_dir)? { fs::remove_file(cluster_dir.join(MARKER)) } else { Ok(()) }
}
