//! Ed25519 identity keys. Each data directory has one, in a file that only its owner can read.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, fs, io};

use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use rcgen::{KeyPair, PKCS_ED25519, SigningKey as _};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use shared::ids::PeerId;
use tracing::warn;

use crate::error_chain::explain;
use crate::paths::quarantine_path;
use crate::pem::{self, PemError};
use crate::private_file;

pub const IDENTITY_FILE: &str = "identity.key";

/// Domain separation prefix for signatures made during enrolment and renewal.
const SIGNATURE_CONTEXT: &[u8] = b"grapevine renewal";

#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("failed to generate a key")]
    Make(#[source] rcgen::Error),
    #[error("failed to access {path}")]
    File { path: PathBuf, source: io::Error },
    #[error("{0} is not a valid Ed25519 private key")]
    Damaged(PathBuf),
    #[error("{0} is accessible to other users: run chmod 600 {0}")]
    Exposed(PathBuf),
    #[error("failed to load the key {0}")]
    Pem(PathBuf, #[source] PemError),
}

/// An Ed25519 key pair (RFC 8032). Cheap to clone.
#[derive(Clone)]
pub struct Key {
    pair: Arc<KeyPair>,
    public: [u8; 32],
    peer: PeerId,
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.peer.short())
    }
}

impl Key {
    /// Generates a key in memory.
    ///
    /// # Errors
    /// Fails if the system's random number generator is unavailable.
    pub fn generate() -> Result<Self, KeyError> {
        let pair = KeyPair::generate_for(&PKCS_ED25519).map_err(KeyError::Make)?;
        Self::from_pair(pair).ok_or(KeyError::Make(rcgen::Error::KeyGenerationUnavailable))
    }

    /// Returns `None` unless `pair` is an Ed25519 key.
    fn from_pair(pair: KeyPair) -> Option<Self> {
        let public = pair.public_key_raw().try_into().ok().filter(|_| pair.is_compatible(&PKCS_ED25519))?;
        Some(Self { pair: Arc::new(pair), public, peer: peer_id_of(&public) })
    }

    /// Loads the key of the data directory `dir`, generating one if it is missing or `is_new` is set. A corrupt key
    /// file is quarantined and replaced, which changes the peer ID. Blocking.
    ///
    /// # Errors
    /// Fails if the key file cannot be read or written.
    pub fn of(dir: &Path, is_new: bool) -> Result<Self, KeyError> {
        let path = dir.join(IDENTITY_FILE);
        if !is_new {
            match Self::read(&path) {
                Err(KeyError::File { source, .. }) if source.kind() == io::ErrorKind::NotFound => {}
                Err(error @ (KeyError::Damaged(_) | KeyError::Pem(..))) => {
                    let quarantined = quarantine_path(&path);
                    fs::rename(&path, &quarantined).map_err(|source| KeyError::File { path: path.clone(), source })?;
                    warn!(
                        error = explain(&error),
                        "{} was not a valid key and was moved to {}; generating a new peer ID",
                        path.display(),
                        quarantined.display()
                    );
                }
                read => return read,
            }
        }
        let key = Self::generate()?;
        key.write(&path)?;
        Ok(key)
    }

    /// Reads a key from a PEM file. Blocking.
    ///
    /// # Errors
    /// Fails if the file is unreadable or holds no Ed25519 key.
    pub fn read(path: &Path) -> Result<Self, KeyError> {
        let damaged = || KeyError::Damaged(path.to_owned());
        if path.is_dir() {
            return Err(damaged());
        }
        let bytes = fs::read(path).map_err(|source| KeyError::File { path: path.to_owned(), source })?;
        match pem::private_key(&bytes) {
            Ok(der) => Self::from_der(&der).ok_or_else(damaged),
            Err(PemError::NoKey) => Err(damaged()),
            Err(cause) => Err(KeyError::Pem(path.to_owned(), cause)),
        }
    }

    pub fn from_pem(text: &str) -> Option<Self> {
        Self::from_der(&pem::private_key(text.as_bytes()).ok()?)
    }

    fn from_der(der: &PrivateKeyDer<'_>) -> Option<Self> {
        KeyPair::try_from(der).ok().and_then(Self::from_pair)
    }

    /// Like [`Key::read`], but requires owner-only file permissions. Blocking.
    ///
    /// # Errors
    /// Fails if the key is unreadable or other users can access the file.
    pub fn read_private(path: &Path) -> Result<Self, KeyError> {
        let is_exposed = private_file::is_exposed(path);
        if is_exposed.map_err(|source| KeyError::File { path: path.to_owned(), source })? {
            return Err(KeyError::Exposed(path.to_owned()));
        }
        Self::read(path)
    }

    /// Writes the key to a file that only its owner can read. Blocking.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn write(&self, path: &Path) -> Result<(), KeyError> {
        let written = private_file::write(path, self.pair.serialize_pem().as_bytes());
        written.map_err(|source| KeyError::File { path: path.to_owned(), source })
    }

    /// Returns the peer ID: the BLAKE3 hash of the public key.
    pub fn peer(&self) -> PeerId {
        self.peer
    }

    pub fn public(&self) -> [u8; 32] {
        self.public
    }

    /// Signs a message together with the TLS channel binding, so that it cannot be replayed on another connection.
    ///
    /// # Errors
    /// Fails if the cryptography provider cannot sign.
    pub fn sign_bound(&self, binding: &[u8], message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.pair.sign(&[SIGNATURE_CONTEXT, binding, message].concat())
    }

    pub fn pair(&self) -> &KeyPair {
        &self.pair
    }

    /// Returns the private key as PKCS #8 DER, for rustls.
    pub fn der(&self) -> PrivateKeyDer<'static> {
        PrivatePkcs8KeyDer::from(self.pair.serialize_der()).into()
    }
}

/// Verifies a signature made by [`Key::sign_bound`].
pub fn verify_bound(public: &[u8; 32], binding: &[u8], message: &[u8], signature: &[u8]) -> bool {
    UnparsedPublicKey::new(&ED25519, public).verify(&[SIGNATURE_CONTEXT, binding, message].concat(), signature).is_ok()
}

pub fn peer_id_of(public: &[u8; 32]) -> PeerId {
    PeerId(*blake3::hash(public).as_bytes())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn key_persists_with_owner_only_permissions() {
        let dir = tempfile::tempdir().unwrap();
        let key = Key::of(dir.path(), false).unwrap();
        assert_eq!(Key::of(dir.path(), false).unwrap().peer(), key.peer());
        let path = dir.path().join(IDENTITY_FILE);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_ne!(Key::of(dir.path(), true).unwrap().peer(), key.peer());
        assert!(!format!("{key:?}").contains("PRIVATE"));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        let refused = Key::read_private(&path).unwrap_err().to_string();
        assert!(refused.contains("chmod 600"), "{refused}");
    }

    #[test]
    fn corrupt_key_is_quarantined() {
        for corrupt in [|path: &Path| fs::write(path, "nonsense").unwrap(), |path: &Path| fs::create_dir(path).unwrap()]
        {
            let dir = tempfile::tempdir().unwrap();
            corrupt(&dir.path().join(IDENTITY_FILE));
            let key = Key::of(dir.path(), false).unwrap();
            assert_eq!(Key::of(dir.path(), false).unwrap().peer(), key.peer());
            assert!(dir.path().join("identity.key.damaged-1").exists());
        }
    }
}
