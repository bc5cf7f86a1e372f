//! The archive format of a published directory: an uncompressed tar that is identical for identical trees.
//!
//! A PAX global header with the comment [`MARKER`] comes first. It distinguishes a directory from an ordinary tar file,
//! because file updates carry no media type. Entries follow in depth-first order, with siblings sorted bytewise. Owners
//! and times are constant.

use std::io;

use tar::{EntryType, Header};

mod reader;
mod rules;

pub use self::reader::read_entry;
pub use self::reader::{is_directory, read};
pub use self::rules::Rules;

/// The media type under which a server stores a directory.
pub const MEDIA_TYPE: &str = "application/vnd.grapevine.directory+tar";
pub const MARKER: &str = "grapevine-directory-1";
/// Maximum number of files, directories and symlinks, excluding the root.
pub const MAX_ENTRIES: u64 = 1_000_000;
/// Maximum total size of the files. It fills about 92% of the chunks that a manifest can list.
pub const MAX_BYTES: u64 = 500 << 30;
/// Maximum number of components in a path. Unpacking keeps two file descriptors open for each.
pub const MAX_DEPTH: usize = 64;
/// Maximum length of a path or symlink target: Linux's `PATH_MAX` without the terminator.
const MAX_PATH_BYTES: usize = 4095;
/// Ends an archive.
pub const TRAILER: [u8; 1024] = [0; 1024];
/// The name that clients leave out at any depth. A repository has every secret that was ever committed, and often a token.
pub const GIT_DIR: &str = ".git";

const BLOCK_BYTES: u64 = 512;
/// Size of the name and link name fields of a tar header.
const FIELD_BYTES: usize = 100;
/// 2000-01-01. GNU tar warns about a modification time of zero.
const MTIME: u64 = 946_684_800;
const STICKY: u32 = 0o1000;
const OTHERS_MAY_WRITE: u32 = 0o002;

/// Returns the mode with which clients publish an entry. A build with umask 000 would otherwise let every user of a
/// machine replace the live code. In a sticky directory, they can only add files.
pub fn published_mode(mode: u32, is_directory: bool) -> u32 {
    if is_directory && mode & STICKY != 0 { mode } else { mode & !OTHERS_MAY_WRITE }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Relative path with `/` as the separator. Empty for the root directory.
    pub path: Vec<u8>,
    /// Permission bits.
    pub mode: u32,
    pub kind: Kind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    Directory,
    File { size_bytes: u64 },
    Symlink { target: Vec<u8> },
}

#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    #[error("the file is not a directory archive")]
    NotMarked,
    #[error("malformed directory archive: {0}")]
    Malformed(String),
    #[error("refusing the entry {path:?}: {reason}")]
    Refused { path: String, reason: &'static str },
    #[error("the directory has more than {MAX_ENTRIES} entries")]
    TooManyEntries,
    #[error("the directory's files exceed {} GiB", MAX_BYTES >> 30)]
    TooLarge,
    #[error("failed to read the directory archive")]
    Io(#[source] io::Error),
}

impl DirectoryError {
    pub fn refused(path: &[u8], reason: &'static str) -> Self {
        Self::Refused { path: String::from_utf8_lossy(path).into_owned(), reason }
    }
}

impl Entry {
    /// Returns the last component of the path.
    pub fn name(&self) -> &[u8] {
        self.path.rsplit(|byte| *byte == b'/').next().unwrap_or_default()
    }

    /// Returns the number of path components, which is 0 for the root.
    pub fn depth(&self) -> usize {
        if self.path.is_empty() { 0 } else { self.path.split(|byte| *byte == b'/').count() }
    }

    /// Returns the size of the data that follows the header.
    pub fn size_bytes(&self) -> u64 {
        if let Kind::File { size_bytes } = self.kind { size_bytes } else { 0 }
    }

    /// Returns the length of [`Self::header`].
    pub fn header_bytes(&self) -> u64 {
        let is_short = self.path.len() < FIELD_BYTES && !matches!(self.kind, Kind::Symlink { .. });
        if is_short { BLOCK_BYTES } else { self.header().len() as u64 }
    }

    /// Encodes the header blocks. A file's data and then its [`padding`] must follow.
    pub fn header(&self) -> Vec<u8> {
        let (kind, path, target) = match &self.kind {
            Kind::Directory if self.path.is_empty() => (EntryType::Directory, b"./".to_vec(), &[][..]),
            Kind::Directory => (EntryType::Directory, [&self.path[..], b"/"].concat(), &[][..]),
            Kind::File { .. } => (EntryType::Regular, self.path.clone(), &[][..]),
            Kind::Symlink { target } => (EntryType::Symlink, self.path.clone(), &target[..]),
        };
        let long = [(EntryType::GNULongName, &path[..]), (EntryType::GNULongLink, target)];
        let long = long.into_iter().filter(|(_, text)| text.len() > FIELD_BYTES);
        let mut blocks: Vec<u8> =
            long.flat_map(|(kind, text)| extension(kind, b"././@LongLink", &[text, b"\0"].concat())).collect();
        blocks.extend(block(kind, &path, target, self.mode, self.size_bytes()).as_bytes());
        blocks
    }
}

/// Returns the blocks that begin an archive.
pub fn preamble() -> Vec<u8> {
    extension(EntryType::XGlobalHeader, b"pax_global_header", marker_record().as_bytes())
}

/// Returns the zeros that follow `size_bytes` of data.
pub fn padding(size_bytes: u64) -> &'static [u8] {
    let count = (BLOCK_BYTES - size_bytes % BLOCK_BYTES) % BLOCK_BYTES;
    TRAILER.get(..usize::try_from(count).unwrap_or_default()).unwrap_or_default()
}

/// A PAX record begins with its own length.
fn marker_record() -> String {
    let record = format!(" comment={MARKER}\n");
    format!("{}{record}", record.len() + 2)
}

fn extension(kind: EntryType, name: &[u8], data: &[u8]) -> Vec<u8> {
    let size_bytes = data.len() as u64;
    [block(kind, name, &[], 0o644, size_bytes).as_bytes(), data, padding(size_bytes)].concat()
}

/// Copies names literally, because [`Header::set_link_name`] would normalise a symlink's target.
fn block(kind: EntryType, path: &[u8], target: &[u8], mode: u32, size_bytes: u64) -> Header {
    let mut header = if kind == EntryType::XGlobalHeader { Header::new_ustar() } else { Header::new_gnu() };
    let fields = header.as_old_mut();
    for (field, text) in [(&mut fields.name, path), (&mut fields.linkname, target)] {
        field.iter_mut().zip(text).for_each(|(place, byte)| *place = *byte);
    }
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(size_bytes);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(MTIME);
    header.set_cksum();
    header
}
