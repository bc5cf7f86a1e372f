//! Selects the files of a data directory that a backup includes, besides blobs.
//!
//! Left out are caches, sign-in sessions, invitations (which could be used again) and the local peers' catalogues, which
//! could not be copied consistently with the server's. A restored server republishes its catalogue to them.

use std::path::Path;
use std::{fs, io};

use grapevine_api::middleware::audit;
use grapevine_base::identity::IDENTITY_FILE;
use grapevine_deploy::export;
use grapevine_fleet::store::ROSTER_FILE;
use grapevine_net::pki::{self, open_invitations};
use grapevine_net::tls::self_signed;
use grapevine_storage::accounts;
use grapevine_storage::store::startup::CATALOGUE_FILE;

/// Databases to copy before the catalogue. The roster must not be newer than the catalogue, or a restored server would
/// not notice that machines are ahead of it.
pub(super) const AUXILIARY_DATABASES: [&str; 2] = [ROSTER_FILE, export::STATE_FILE];
const FILES: [&str; 8] = [
    IDENTITY_FILE,
    accounts::FILE,
    self_signed::CERTIFICATE,
    self_signed::KEY,
    self_signed::CA_CERTIFICATE,
    self_signed::CA_KEY,
    audit::FILE,
    audit::ROTATED_FILE,
];
const PEERS_DIR: &str = "peers";

/// Returns whether a server must not start without the file at this relative path.
pub(super) fn is_essential(name: &str) -> bool {
    [CATALOGUE_FILE, IDENTITY_FILE, accounts::FILE].contains(&name) || Path::new(name).starts_with(pki::DIR)
}

/// Returns the relative paths of the files to copy, except databases.
pub(super) fn plain_files(data_dir: &Path) -> io::Result<Vec<String>> {
    let peer_keys = list(data_dir, PEERS_DIR)?.into_iter().map(|dir| format!("{dir}/{IDENTITY_FILE}"));
    let mut names = Vec::new();
    for name in FILES.map(str::to_owned).into_iter().chain(peer_keys) {
        if exists(&data_dir.join(&name))? {
            names.push(name);
        }
    }
    let mut pending = list(data_dir, pki::DIR)?;
    while let Some(name) = pending.pop() {
        let path = data_dir.join(&name);
        let is_transient = path.file_name().is_some_and(|last| last.as_encoded_bytes().starts_with(b"."));
        if is_transient || path.ends_with(open_invitations::DIR) {
            continue;
        }
        if path.is_dir() { pending.extend(list(data_dir, &name)?) } else { names.push(name) }
    }
    Ok(names)
}

/// Counts a dangling symlink as existing, so that a missing accounts file is an error instead of an omission.
pub(super) fn exists(path: &Path) -> io::Result<bool> {
    match fs::symlink_metadata(path) {
        Err(error) if is_absent(&error) => Ok(false),
        found => found.map(|_| true),
    }
}

/// Returns the relative paths of the entries of a subdirectory. Grapevine's own names are all UTF-8.
fn list(data_dir: &Path, subdir: &str) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(data_dir.join(subdir)) {
        Err(error) if is_absent(&error) => return Ok(Vec::new()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    Ok(entries.iter().filter_map(|entry| Some(format!("{subdir}/{}", entry.file_name().to_str()?))).collect())
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}
