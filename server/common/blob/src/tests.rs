//! Tests of layered blobs on a real file system.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use shared::content::manifest::ChunkLocation;
use shared::content::sharing::{Match, Matches};
use shared::ids::{ChunkHash, ContentHash};

use crate::directory::{self, OpenError};
use crate::{Blob, digest, sharing};

fn random(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    bytes
}

fn hash(bytes: &[u8]) -> ContentHash {
    ContentHash(blake3::hash(bytes).into())
}

fn read(blob: &Blob) -> Vec<u8> {
    let mut bytes = Vec::new();
    blob.reader().read_to_end(&mut bytes).unwrap();
    bytes
}

/// Stores `old` as a plain blob, and a layered one with a prefix before it. Returns the content of the latter.
fn store_both(dir: &Path, old: &[u8]) -> Vec<u8> {
    fs::write(directory::plain_path(dir, hash(old)), old).unwrap();
    let new = [b"prefix", old].concat();
    let own = tempfile::NamedTempFile::new_in(dir).unwrap();
    own.as_file().write_all_at(b"prefix", 0).unwrap();
    own.as_file().set_len(new.len() as u64).unwrap();
    let mut matches = Matches::default();
    matches.push(Match { to: 6, from: 0, len: old.len() as u64 });
    let blob = sharing::layer(own.reopen().unwrap(), &directory::open(dir, hash(old)).unwrap(), &matches).unwrap();
    let staged = dir.join("new.layers");
    fs::create_dir(&staged).unwrap();
    directory::link_layers(&blob, &staged).unwrap();
    directory::install(&staged, dir, hash(&new), new.len() as u64).unwrap();
    directory::remove(&staged).unwrap();
    new
}

#[test]
fn layered_blob_outlives_its_base_and_can_be_replaced_in_either_form() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let old = random(5 << 20);
    store_both(dir, &old);
    let new = store_both(dir, &old);
    directory::remove_blob(dir, hash(&old)).unwrap();
    let blob = directory::open(dir, hash(&new)).unwrap();
    assert!(blob.as_plain().is_none() && read(&blob) == new);

    directory::flatten_into(&blob, dir, hash(&new)).unwrap();
    assert!(fs::read(directory::path(dir, hash(&new))).unwrap() == new);
    assert_eq!(fs::read_dir(dir).unwrap().count(), 1);
    store_both(dir, &old);
    assert_eq!(directory::path(dir, hash(&new)), directory::layered_path(dir, hash(&new)));
}

#[test]
fn missing_parts_are_found_without_reading() {
    let temp = tempfile::tempdir().unwrap();
    let old = random(5 << 20);
    let new = hash(&store_both(temp.path(), &old));
    let layers = directory::layered_path(temp.path(), new);
    let pack = layers.join(hash(&old).to_string());
    File::options().write(true).open(&pack).unwrap().set_len(10).unwrap();
    assert!(matches!(directory::open(temp.path(), new), Err(OpenError::Incomplete { found: 16, .. })));
    fs::remove_file(pack).unwrap();
    assert!(matches!(directory::open(temp.path(), new), Err(OpenError::Incomplete { found: 6, .. })));
    fs::write(layers.join(directory::LAYOUT_FILE), "damaged").unwrap();
    assert!(matches!(directory::open(temp.path(), new), Err(OpenError::NotABlob)));
}

#[test]
fn parallel_hash_equals_the_sequential_one_and_finds_bad_chunks() {
    let bytes = random((7 << 20) + 1);
    for len in [0, 1, 1 << 20, (1 << 20) + 1, 2 << 20, (3 << 20) - 1, 4 << 20, (4 << 20) + 1, bytes.len()] {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&bytes[..len], 0).unwrap();
        let blob = Blob::plain(file).unwrap();
        let locate = |(number, chunk): (usize, &[u8])| ChunkLocation {
            hash: ChunkHash(hash(chunk).0),
            offset: number as u64 * 700_000,
            len_bytes: chunk.len().try_into().unwrap(),
        };
        let chunks: Vec<_> = bytes[..len].chunks(700_000).enumerate().map(locate).collect();
        assert_eq!(digest::hash(&blob, &chunks).unwrap(), Some(hash(&bytes[..len])), "{len}");
        if let Some(last) = len.checked_sub(1) {
            blob.own_file().write_all_at(&[!bytes[last]], last as u64).unwrap();
            assert_eq!(digest::hash(&blob, &chunks).unwrap(), None, "{len}");
        }
    }
}

#[test]
fn removal_neither_descends_nor_follows_links() {
    let dir = tempfile::tempdir().unwrap();
    let layers = directory::layered_path(dir.path(), ContentHash([1; 32]));
    let foreign = [layers.join("volume/data"), dir.path().join("outside/data")];
    for file in &foreign {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "kept").unwrap();
    }
    std::os::unix::fs::symlink(dir.path().join("outside"), layers.join("link")).unwrap();
    assert_eq!(directory::remove(&layers).unwrap_err().kind(), std::io::ErrorKind::DirectoryNotEmpty);
    assert!(foreign.iter().all(|file| file.exists()) && !layers.join("link").exists());
}
