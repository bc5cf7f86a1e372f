//! Fuzzes the directory archive reader. Every accepted entry must stay inside the tree and the archive.
#![no_main]

use std::collections::BTreeMap;
use std::io::Cursor;

use libfuzzer_sys::fuzz_target;
use shared::wire::directory::{self, DirectoryError, Kind};

fuzz_target!(|input: &[u8]| {
    let mut archive = [&directory::preamble(), input, &directory::TRAILER].concat();
    // A mutation would otherwise never get past a header's checksum.
    for block in archive.chunks_exact_mut(512).filter(|block| block[0] != 0) {
        block[148..156].fill(b' ');
        let sum: u32 = block.iter().copied().map(u32::from).sum();
        block[148..156].copy_from_slice(format!("{sum:07o}\0").as_bytes());
    }
    let mut seen = BTreeMap::new();
    let _refused = directory::read(Cursor::new(&archive), |entry, offset| {
        assert!(offset + entry.size_bytes() <= archive.len() as u64);
        assert!(entry.mode & 0o6000 == 0);
        if !entry.path.is_empty() {
            assert!(entry.path.split(|byte| *byte == b'/').all(|name| !matches!(name, b"" | b"." | b"..")));
        }
        if let Some(slash) = entry.path.iter().rposition(|byte| *byte == b'/') {
            assert_eq!(seen.get(&entry.path[..slash]), Some(&Kind::Directory));
        }
        assert_eq!(seen.insert(entry.path.clone(), entry.kind.clone()), None);
        Ok::<_, DirectoryError>(())
    });
});
