//! Fuzzes both ends of an uploaded patch. The input is a server's checksums, a client's patch, and content to patch.
#![no_main]

use libfuzzer_sys::fuzz_target;
use shared::content::block_patch::{BLOCK_BYTES, Checksums, apply, encode};
use shared::content::blocks::BlockIndex;
use shared::wire::delta_upload::MAX_COMPRESSED_BYTES;

fuzz_target!(|data: &[u8]| {
    // Blocks of zeros have the checksum 0, which the fuzzer can guess.
    let content = [&[0; 2 * BLOCK_BYTES], &data[..data.len().min(4096)], &[0; BLOCK_BYTES]].concat();
    if let Some(runs) = Checksums::decode(data) {
        assert_eq!(Checksums::encode(&runs), data);
        let copies = BlockIndex::new(&runs.iter().collect::<Vec<_>>()).find(&content);
        let mut expected = copies.as_slice().iter();
        let rebuilt = apply(&encode(&content, &copies), |buffer, offset| {
            let copy = expected.next().expect("too many copies");
            buffer.copy_from_slice(&content[copy.to as usize..][..copy.len as usize]);
            copy.from == offset
        });
        assert_eq!(rebuilt, Ok(content));
    }

    let mut read_bytes = 0;
    let applied = apply(data, |buffer, offset| {
        assert!(buffer.len() >= BLOCK_BYTES && offset.checked_add(buffer.len() as u64).is_some());
        read_bytes += buffer.len();
        true
    });
    assert!(read_bytes <= MAX_COMPRESSED_BYTES);
    assert!(applied.ok().is_none_or(|result| data.starts_with(blake3::hash(&result).as_bytes())));
});
