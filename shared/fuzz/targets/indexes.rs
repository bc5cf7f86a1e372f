//! Fuzzes the decoders of layouts and tree indexes, behind their checksums.

#![no_main]

use libfuzzer_sys::fuzz_target;
use shared::content::manifest::Manifest;
use shared::content::rechunker::manifest_of;
use shared::content::tree_index::{Listing, TreeIndex};
use shared::ids::ContentHash;
use shared::wire::checksummed;
use shared::wire::layout::Layout;

fuzz_target!(|input: &[u8]| {
    let sealed = checksummed::seal(input.to_vec());
    if let Some((layout, placed)) = Layout::decode(&sealed) {
        assert_eq!(layout.extents_in(0..u64::MAX).map(|extent| extent.len).sum::<u64>(), layout.size_bytes());
        assert_eq!(Layout::decode(&layout.encode(&placed)), Some((layout, placed)));
    }
    drop(TreeIndex::decode(&sealed));

    // A valid manifest lets the input reach the entries.
    let empty = manifest_of(&[], ContentHash([0; 32])).unwrap();
    let head =
        TreeIndex::encode(&Manifest::from_bytes(empty.name, &empty.bytes).unwrap(), &Listing::default()).unwrap();
    let index = TreeIndex::decode(&checksummed::seal([checksummed::open(&head).unwrap(), input].concat())).unwrap();
    let mut copy = Listing::default();
    index.listing.entries().for_each(|listed| copy.push(&listed));
    assert!(copy.entries().eq(index.listing.entries()));
});
