//! Fuzzes both ends of a patch. A base that a source accepts must lie within its blob, and a decoded patch must not exceed its
//! chunk. The input is also a chunk, which its own patch must reproduce.
#![no_main]

#[path = "../../../server/peer/p2p/src/transfer/compression.rs"]
#[expect(dead_code, reason = "only the codec is fuzzed")]
mod compression;

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use shared::content::manifest::Manifest;
use shared::content::moved::{MAX_MOVED_BYTES, Moved};
use shared::content::patch::Base;
use shared::content::scanner::Scanner;
use shared::ids::{ChunkHash, ContentHash};

const CHUNK_BYTES: u32 = 16 << 10;

static OLD: LazyLock<(Vec<u8>, Manifest)> = LazyLock::new(|| {
    let mut bytes = vec![0; 300_000];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    let mut scanner = Scanner::default();
    scanner.push(&bytes).expect("failed to scan");
    let scanned = scanner.finish(ContentHash([0; 32])).expect("failed to scan");
    (bytes, Manifest::from_bytes(scanned.name, &scanned.bytes).expect("invalid manifest"))
});

fuzz_target!(|data: &[u8]| {
    let (old, manifest) = &*OLD;
    if let Some(base) = Base::decode(data) {
        assert_eq!(base.encode(), data);
        assert!(
            !base.is_within(manifest, ChunkHash([0; 32]))
                || base.offset + u64::from(base.len_bytes) <= manifest.size_bytes()
        );
    }
    if let Some((moved, rest)) = Moved::split(data).filter(|(_, rest)| rest.len() < data.len()) {
        assert!(moved.len_bytes() <= MAX_MOVED_BYTES);
        assert_eq!([&moved.encode(), rest].concat(), data);
    }
    let base = &old[..4096];
    let patched = compression::apply_patch(data, base, CHUNK_BYTES);
    assert!(patched.as_ref().is_none_or(|chunk| chunk.len() <= CHUNK_BYTES as usize));
    // A receiver tries without the base first.
    if let Some(plain) = compression::decompress(data, CHUNK_BYTES) {
        assert_eq!(patched, Some(plain));
    }
    let chunk = [base, data].concat();
    if let Some(patch) = compression::make_patch(&chunk, base) {
        assert_eq!(compression::apply_patch(&patch, base, chunk.len() as u32), Some(chunk));
    }
});
