//! TLS state shared by the read and write halves of an established connection. Performs no I/O.

use std::io::{self, BufRead as _, Read as _, Write as _};
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::{AlertDescription, CertificateError, Connection as Tls, Error};
use shared::wire::labels::Labels;
use shared::wire::revocations::RevocationList;
use tokio::sync::watch;

use crate::pki::certificates::Member;
use crate::pki::clearance::Clearance;
use crate::pki::credentials::TlsContext;
use crate::pki::revocations::Revocations;
use crate::tls::validity;

/// Maximum plaintext size of a TLS record (RFC 8446, section 5.1).
const RECORD_BYTES: usize = 16 * 1024;
/// Overhead per TLS record: header, content type and tag (RFC 8446, sections 5.2 and 5.3).
const OVERHEAD_BYTES: usize = 22;
const CA_MISMATCH: &str =
    "the remote and local certificates are from different clusters, or one predates a CA key rotation";

/// An established TLS session, without its socket.
#[derive(Debug)]
pub(super) struct Session {
    /// The TLS state. Locked only to encrypt or decrypt, never across I/O or an await.
    tls: Mutex<Tls>,
    /// The authenticated remote identity.
    pub(super) member: Member,
    revocations: Arc<Revocations>,
    /// Public key of the CA that was trusted during the handshake.
    authority: [u8; 32],
    /// The labels that this end presented, and those that it has now.
    labels: (Labels, watch::Receiver<Labels>),
}

impl Session {
    /// Wraps a TLS connection whose handshake is complete.
    ///
    /// # Errors
    /// Fails if the remote end did not present a member's certificate chain.
    pub(super) fn new(mut tls: Tls, tls_context: &TlsContext) -> Result<Self, Error> {
        let member = Member::of(tls.peer_certificates().unwrap_or_default())?;
        // No limit is needed: ciphertext is drained immediately.
        tls.set_buffer_limit(None);
        let TlsContext { revocations, authority, labels, .. } = tls_context;
        let revocations = Arc::clone(revocations);
        Ok(Self { tls: Mutex::new(tls), member, revocations, authority: *authority, labels: labels.clone() })
    }

    /// Fails if the local or remote machine was revoked, the CA key was rotated or the local labels changed.
    pub(super) fn check(&self) -> io::Result<()> {
        if !self.revocations.trusts(&self.authority) {
            return Err(io::Error::other("the cluster's CA key was rotated"));
        }
        if *self.labels.1.borrow() != self.labels.0 {
            return Err(io::Error::other("this machine's labels changed"));
        }
        if self.revocations.has_own() {
            return Err(io::Error::other("this machine was revoked from the cluster"));
        }
        if self.is_revoked() {
            Err(io::Error::other("the remote machine was revoked from the cluster"))
        } else {
            Ok(())
        }
    }

    /// Returns whether either end's machine is revoked.
    pub(super) fn is_revoked(&self) -> bool {
        self.revocations.part(&self.member.machine)
    }

    pub(super) fn clearance(&self) -> Clearance {
        match self.tls.lock().peer_certificates() {
            Some([_leaf, machine]) => Clearance::of(machine),
            _ => Clearance::default(),
        }
    }

    pub(super) fn revocation_list(&self) -> Option<Arc<RevocationList>> {
        self.revocations.newest()
    }

    /// Encrypts `bytes` into TLS records, which must be written in full and in order.
    ///
    /// # Errors
    /// Fails if the remote end has closed the session.
    pub(super) fn encrypt(&self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        let mut tls = self.tls.lock();
        tls.writer().write_all(bytes)?;
        let mut ciphertext = Vec::with_capacity(bytes.len() + OVERHEAD_BYTES * (1 + bytes.len() / RECORD_BYTES));
        while tls.wants_write() {
            tls.write_tls(&mut ciphertext)?;
        }
        Ok(ciphertext)
    }

    /// Decrypts incoming records into `bytes`, after any plaintext buffered by earlier calls. Returns the byte count,
    /// or `None` at end of stream. `bytes` must be at least as long as the ciphertext.
    ///
    /// # Errors
    /// Fails if a record was tampered with or the remote end sent a fatal alert.
    pub(super) fn decrypt(&self, mut ciphertext: &[u8], bytes: &mut [u8]) -> io::Result<Option<usize>> {
        self.check()?;
        let mut tls = self.tls.lock();
        let mut count = 0;
        loop {
            let unfilled = bytes.get_mut(count..).unwrap_or_default();
            let has_capacity = !unfilled.is_empty();
            match tls.reader().read(unfilled) {
                // The remote end sent `close_notify`.
                Ok(0) if has_capacity && count == 0 => return Ok(None),
                Ok(more) => count += more,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
            // Data after `close_notify` is ignored.
            if ciphertext.is_empty() || tls.read_tls(&mut ciphertext)? == 0 {
                return Ok(Some(count));
            }
            tls.process_new_packets().map_err(|error| io::Error::new(io::ErrorKind::InvalidData, explain(&error)))?;
        }
    }

    /// Peeks at the first byte of buffered plaintext.
    pub(super) fn peek(&self) -> Option<u8> {
        self.tls.lock().reader().fill_buf().ok()?.first().copied()
    }
}

/// Returns whether the remote certificate was issued by an untrusted CA key.
pub(super) fn is_unknown_ca(error: &Error) -> bool {
    matches!(error, Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature))
}

/// Describes a TLS error for operators.
pub(super) fn explain(error: &Error) -> String {
    let known = match error {
        error if is_unknown_ca(error) => CA_MISMATCH,
        Error::AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError) => CA_MISMATCH,
        Error::InvalidCertificate(CertificateError::Other(_)) => "the remote certificate does not permit this use",
        Error::NoCertificatesPresented => "the remote end presented no certificate",
        Error::InvalidMessage(_) => "the remote end does not use TLS, which this cluster requires",
        Error::PeerIncompatible(_) => "the remote end uses an incompatible TLS version",
        Error::AlertReceived(AlertDescription::CertificateRequired) => "the remote end requires a client certificate",
        Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "this machine's certificate has expired, or the clock of either machine is wrong"
        }
        other => return validity::explain(other).unwrap_or_else(|| other.to_string()),
    };
    known.to_owned()
}
