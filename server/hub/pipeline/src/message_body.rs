//! The body of a broker message: a [`FileEvent`] with an optional `signature` object.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use shared::wire::queue::{EncodedSignature, FileEvent, QueueError, SignatureField, SignedEvent};
use shared::wire::revocations::SIGNATURE_BYTES;
use shared::wire::signed::{MAX_CERTIFICATE_BYTES, Signature};

#[derive(Debug, thiserror::Error)]
pub(crate) enum BodyError {
    #[error(transparent)]
    Event(#[from] QueueError),
    #[error("failed to parse the message's signature")]
    Signature(#[from] serde_json::Error),
    #[error("signature.{field} must be the base64 encoding of at most {limit} bytes")]
    Field { field: &'static str, limit: usize },
}

pub(crate) fn encode(event: &FileEvent, signature: Option<&Signature>) -> serde_json::Result<Vec<u8>> {
    let signature = signature.map(|Signature { certificate, bytes }| EncodedSignature {
        certificate: STANDARD.encode(certificate),
        bytes: STANDARD.encode(bytes),
    });
    serde_json::to_vec(&SignedEvent { event, signature })
}

/// Parses a body in JSON or the legacy text format. Does not verify the signature.
pub(crate) fn decode(body: &[u8]) -> Result<(FileEvent, Option<Signature>), BodyError> {
    let event = FileEvent::read(body)?;
    if !body.trim_ascii_start().starts_with(b"{") {
        return Ok((event, None));
    }
    let SignatureField { signature: Some(encoded) } = serde_json::from_slice(body)? else { return Ok((event, None)) };
    let certificate = decode_field("certificate", &encoded.certificate, MAX_CERTIFICATE_BYTES)?;
    let bytes = decode_field("bytes", &encoded.bytes, SIGNATURE_BYTES)?;
    Ok((event, Some(Signature { certificate, bytes })))
}

fn decode_field(field: &'static str, text: &str, limit: usize) -> Result<Arc<[u8]>, BodyError> {
    let bytes = STANDARD.decode(text).ok().filter(|bytes| bytes.len() <= limit);
    bytes.map(Arc::from).ok_or(BodyError::Field { field, limit })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event() -> FileEvent {
        FileEvent::read(b"id=f").unwrap()
    }

    fn signature(certificate: usize, bytes: usize) -> Signature {
        Signature { certificate: vec![1; certificate].into(), bytes: vec![2; bytes].into() }
    }

    #[test]
    fn signature_round_trips_and_the_released_parser_ignores_it() {
        let signature = signature(MAX_CERTIFICATE_BYTES, SIGNATURE_BYTES);
        let body = encode(&event(), Some(&signature)).unwrap();
        assert_eq!(decode(&body).unwrap(), (event(), Some(signature)));
        assert_eq!(FileEvent::read(&body).unwrap(), event());
    }

    #[test]
    fn unsigned_bodies_keep_their_format() {
        let body = encode(&event(), None).unwrap();
        assert_eq!(body, serde_json::to_vec(&event()).unwrap());
        for body in [&body[..], b"id=f"] {
            assert_eq!(decode(body).unwrap(), (event(), None));
        }
    }

    #[test]
    fn malformed_or_oversized_signatures_are_rejected() {
        for value in ["1", "{}", r#"{"certificate":"AA=="}"#, r#"{"certificate":"AA==","bytes":"?"}"#] {
            assert!(decode(format!(r#" {{"file_id":"f","signature":{value}}}"#).as_bytes()).is_err(), "{value}");
        }
        for oversized in [signature(MAX_CERTIFICATE_BYTES + 1, SIGNATURE_BYTES), signature(1, SIGNATURE_BYTES + 1)] {
            assert!(matches!(decode(&encode(&event(), Some(&oversized)).unwrap()), Err(BodyError::Field { .. })));
        }
    }
}
