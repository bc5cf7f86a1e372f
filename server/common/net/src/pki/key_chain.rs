//! The CA key file and the chain of cross-certificates that links it to earlier keys.

use std::path::{Path, PathBuf};
use std::{fs, io};

use grapevine_base::{pem, private_file};
use rustls::pki_types::CertificateDer;

use crate::pki::certificates::{self, MAX_MISSED_ROTATIONS};

pub(super) const KEY: &str = "authority.key";

/// Marker file that exists once the CA key was rotated on another machine.
const SUPERSEDED: &str = "superseded";

/// File with the CA public keys that this member trusted before rotations, 32 bytes each.
const EARLIER_KEYS: &str = "earlier-authorities";

/// Returns the CA public keys that this member used to trust. They identify its cluster in older invitations and
/// authenticate nothing. Blocking.
pub(super) fn earlier_keys(cluster_dir: &Path) -> io::Result<Vec<[u8; 32]>> {
    match fs::read(cluster_dir.join(EARLIER_KEYS)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        bytes => Ok(bytes?.as_chunks().0.to_vec()),
    }
}

pub(super) fn add_earlier_key(cluster_dir: &Path, key: [u8; 32]) -> io::Result<()> {
    let mut keys = earlier_keys(cluster_dir)?;
    keys.push(key);
    private_file::write(&cluster_dir.join(EARLIER_KEYS), keys.as_flattened())
}

/// Reads the CA key file as normalised PEM. Blocking.
pub(super) fn read(cluster_dir: &Path) -> io::Result<String> {
    pem::normalise(&fs::read(cluster_dir.join(KEY))?).map_err(io::Error::other)
}

/// Writes the CA key file and clears the superseded marker. Blocking.
pub(super) fn install(cluster_dir: &Path, key: &[u8]) -> io::Result<()> {
    clear_superseded(cluster_dir)?;
    private_file::write(&cluster_dir.join(KEY), key)
}

pub(super) fn clear_superseded(cluster_dir: &Path) -> io::Result<()> {
    match fs::remove_file(superseded_file(cluster_dir)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

pub(super) fn superseded_file(cluster_dir: &Path) -> PathBuf {
    cluster_dir.join(SUPERSEDED)
}

/// Parses the cross-certificates from a CA key file (PEM), newest first.
pub(super) fn parse_cross_certificates(file: &[u8]) -> io::Result<Vec<CertificateDer<'static>>> {
    let mut certificates = pem::sections(file).map_err(io::Error::other)?;
    certificates.truncate(MAX_MISSED_ROTATIONS.into());
    Ok(certificates)
}

/// Follows cross-certificates from the `known` CA public key to the newest one.
pub(super) fn newest_key(known: [u8; 32], certificates: &[CertificateDer<'_>]) -> [u8; 32] {
    let follow = |known, certificate| certificates::cross_signed_key(certificate, known).unwrap_or(known);
    certificates.iter().rev().fold(known, follow)
}
