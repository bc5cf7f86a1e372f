//! Verifies `Content-Digest` and `Repr-Digest` (RFC 9530). They cover the same bytes, because partial bodies are rejected.

use axum::http::{HeaderMap, HeaderValue, header};
use sfv::{BareItem, Dictionary, Item, ListEntry, Parser};
use sha2::{Digest as _, Sha256, Sha512};

use crate::error::ApiError;

const HEADERS: [&str; 2] = ["Content-Digest", "Repr-Digest"];

/// The digests that a request or multipart part declares, each with a running hash. Empty if it declares none.
#[derive(Debug, Clone)]
pub(crate) struct Digests(Vec<Check>);

#[derive(Debug, Clone)]
struct Check {
    header: &'static str,
    expected: Vec<u8>,
    hasher: Hasher,
}

#[derive(Debug, Clone)]
enum Hasher {
    Sha256(Sha256),
    Sha512(Sha512),
}

impl Digests {
    /// Parses the digest headers. Fails if one cannot be verified, because the client would assume that it had been.
    pub(crate) fn read(headers: &HeaderMap) -> Result<Self, ApiError> {
        let mut checks = Vec::new();
        for name in HEADERS {
            if is_trailer(headers, name) {
                return Err(ApiError::BadRequest(format!("cannot verify {name} in a trailer; send it as a header")));
            }
            if headers.contains_key(name) {
                checks.extend(parse(headers, name).ok_or_else(|| {
                    ApiError::BadRequest(format!("cannot verify {name}; send sha-256=:BASE64: or sha-512=:BASE64:"))
                })?);
            }
        }
        Ok(Self(checks))
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        for check in &mut self.0 {
            match &mut check.hasher {
                Hasher::Sha256(hasher) => hasher.update(bytes),
                Hasher::Sha512(hasher) => hasher.update(bytes),
            }
        }
    }

    pub(crate) fn verify(&self) -> Result<(), ApiError> {
        self.0.iter().try_for_each(Check::verify)
    }

    /// Requires each digest to match here or in `other`, a clone that has hashed different bytes.
    pub(crate) fn verify_either(&self, other: &Self) -> Result<(), ApiError> {
        self.0.iter().zip(&other.0).try_for_each(|(one, other)| one.verify().or(other.verify()))
    }
}

impl Check {
    fn verify(&self) -> Result<(), ApiError> {
        let actual = match self.hasher.clone() {
            Hasher::Sha256(hasher) => hasher.finalize().to_vec(),
            Hasher::Sha512(hasher) => hasher.finalize().to_vec(),
        };
        if actual == self.expected { Ok(()) } else { Err(ApiError::DigestMismatch(self.header)) }
    }
}

fn is_trailer(headers: &HeaderMap, name: &str) -> bool {
    let lines = headers.get_all(header::TRAILER).iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).any(|field| field.trim().eq_ignore_ascii_case(name))
}

/// Returns `None` if the header is malformed or lists no supported algorithm.
fn parse(headers: &HeaderMap, header: &'static str) -> Option<Vec<Check>> {
    let lines: Vec<&[u8]> = headers.get_all(header).iter().map(HeaderValue::as_bytes).collect();
    let digests: Dictionary = Parser::new(&lines.join(&b',')).parse().ok()?;
    let mut checks = Vec::new();
    for (algorithm, value) in digests {
        let (hasher, length) = match algorithm.as_str() {
            "sha-256" => (Hasher::Sha256(Sha256::new()), Sha256::output_size()),
            "sha-512" => (Hasher::Sha512(Sha512::new()), Sha512::output_size()),
            _ => continue,
        };
        match value {
            ListEntry::Item(Item { bare_item: BareItem::ByteSequence(expected), .. }) if expected.len() == length => {
                checks.push(Check { header, expected, hasher });
            }
            ListEntry::Item(_) | ListEntry::InnerList(_) => return None,
        }
    }
    (!checks.is_empty()).then_some(checks)
}
