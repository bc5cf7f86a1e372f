//! Encodes a catalogue entry as the JSON body of a row.
//!
//! The body is the update's JSON object with up to three more members: `signer`, `signature` and `checksum`. Their
//! order is fixed. The checksum covers every byte before it.

use std::collections::HashMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Map, Value};
use shared::wire::signed::{Signature, SignedUpdate};
use shared::wire::update::FileUpdate;

/// Hex digits in a checksum: 64 bits of BLAKE3.
const CHECKSUM_DIGITS: usize = 16;

// JSON escapes the quotes in a string, so no file name can contain these.
const SIGNER: &str = r#","signer":""#;
const SIGNATURE: &str = r#"","signature":""#;
const CHECKSUM: &str = r#","checksum":""#;
const END: &str = r#""}"#;

/// Signers' certificates by their checksum.
pub(super) type Certificates = HashMap<String, Arc<[u8]>>;

/// A catalogue entry, with its signature if that was verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    pub update: Arc<FileUpdate>,
    pub signature: Option<Signature>,
}

impl Record {
    pub(crate) fn unsigned(update: Arc<FileUpdate>) -> Self {
        Self { update, signature: None }
    }

    pub(crate) fn signed(signed: &SignedUpdate) -> Self {
        Self { update: signed.update.clone(), signature: Some(signed.signature.clone()) }
    }

    pub(super) fn to_signed(&self) -> Option<SignedUpdate> {
        Some(SignedUpdate { signature: self.signature.clone()?, update: self.update.clone() })
    }

    pub(super) fn encode(&self) -> serde_json::Result<String> {
        let mut body = serde_json::to_string(&self.update)?;
        // Reopen the object.
        body.pop();
        if let Some(Signature { certificate, bytes }) = &self.signature {
            body.extend([SIGNER, &checksum(certificate), SIGNATURE, &BASE64_STANDARD.encode(bytes), "\""]);
        }
        body.extend([CHECKSUM, &checksum(body.as_bytes()), END]);
        Ok(body)
    }

    /// Returns `None` unless the checksum matches and the signer's certificate is intact.
    pub(super) fn decode(body: &str, certificates: &Certificates) -> Option<Self> {
        let (covered, expected) = body.strip_suffix(END)?.rsplit_once(CHECKSUM)?;
        if checksum(covered.as_bytes()) != expected {
            return None;
        }
        let update = serde_json::from_str(body).ok()?;
        let Some((_, members)) = covered.rsplit_once(SIGNER) else { return Some(Self::unsigned(update)) };
        let (signer, bytes) = members.strip_suffix('"')?.split_once(SIGNATURE)?;
        let (certificate, bytes) = (certificates.get(signer)?.clone(), BASE64_STANDARD.decode(bytes).ok()?.into());
        Some(Self { update, signature: Some(Signature { certificate, bytes }) })
    }

    /// Decodes a body from a release without checksums. Rejects unknown members, so that a damaged `checksum` member
    /// cannot disable the check.
    pub(super) fn decode_legacy(body: &str) -> Option<Self> {
        let update: Arc<FileUpdate> = serde_json::from_str(body).ok()?;
        let (found, known) =
            (serde_json::from_str::<Map<String, Value>>(body).ok()?, serde_json::to_value(&update).ok()?);
        found.keys().all(|member| known.get(member).is_some()).then(|| Self::unsigned(update))
    }
}

pub(super) fn checksum(bytes: &[u8]) -> String {
    let mut digits = blake3::hash(bytes).to_hex();
    digits.truncate(CHECKSUM_DIGITS);
    digits.to_string()
}
