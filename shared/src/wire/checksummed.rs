//! Appends a BLAKE3 hash to the content of a small file, so that damage and partial writes are noticed.

pub fn seal(mut bytes: Vec<u8>) -> Vec<u8> {
    let hash = blake3::hash(&bytes);
    bytes.extend(hash.as_bytes());
    bytes
}

/// Returns the content if it matches its hash.
pub fn open(bytes: &[u8]) -> Option<&[u8]> {
    let (content, hash) = bytes.split_last_chunk::<32>()?;
    (blake3::hash(content) == *hash).then_some(content)
}
