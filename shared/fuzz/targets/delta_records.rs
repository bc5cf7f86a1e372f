//! Fuzzes the records of a delta upload that the server keeps in memory. Their length must be known and within its limit
//! before any data is kept, and an accepted manifest must round-trip.
#![no_main]

use libfuzzer_sys::fuzz_target;
use shared::content::manifest::Manifest;
use shared::content::sharing::chunks;
use shared::wire::delta_upload::{Decoder, DeltaRecord, MAX_COMPRESSED_BYTES, MAX_MANIFEST_BYTES};
use shared::wire::manifest::Root;

fuzz_target!(|body: &[u8]| {
    let mut decoder = Decoder::default();
    for (end, mut byte) in (1..).zip(body.chunks(1)) {
        let announced = decoder.buffering_bytes();
        assert!(announced <= MAX_MANIFEST_BYTES);
        let Ok(record) = decoder.decode(&mut byte) else { return };
        match &record {
            Some(DeltaRecord::Compressed(frame) | DeltaRecord::Patch(frame)) => {
                assert_eq!(frame.len(), announced);
                assert!(announced <= MAX_COMPRESSED_BYTES);
            }
            Some(DeltaRecord::Manifest(bytes)) => {
                assert_eq!(bytes.len(), announced);
                check_manifest(bytes);
            }
            Some(DeltaRecord::Literal(_)) | None => continue,
            Some(_) => assert_eq!(announced, 0),
        }
        let mut encoded = Vec::new();
        record.inspect(|record| record.encode(&mut encoded));
        assert!(body[..end].ends_with(&encoded));
    }
});

fn check_manifest(bytes: &[u8]) {
    let Some(manifest) = Manifest::root_of(bytes).and_then(|root| Manifest::from_bytes(Root::name(root), bytes)) else {
        return;
    };
    assert_eq!(manifest.to_bytes().as_deref(), Some(bytes));
    assert_eq!(chunks(&manifest).map(|chunk| u64::from(chunk.len_bytes)).sum::<u64>(), manifest.size_bytes());
}
