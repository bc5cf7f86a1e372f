//! Reads and checks the entries of an untrusted directory archive, with bounded memory.

use std::cell::Cell;
use std::io::{self, Read, Seek, SeekFrom};

use tar::{Archive, EntryType, Header};

use crate::wire::directory::rules::Rules;
use crate::wire::directory::{DirectoryError, Entry, Kind, TRAILER, marker_record, padding};

/// Maximum size of one entry's headers. The `tar` crate would load a long name of any size into memory.
const MAX_HEADER_BYTES: usize = 64 * 1024;

/// Returns whether `file` begins like a directory archive.
///
/// # Errors
/// Fails on an I/O error.
pub fn is_directory(file: &mut (impl Read + Seek)) -> io::Result<bool> {
    let (mut start, record) = (Vec::new(), marker_record());
    file.rewind()?;
    file.take(TRAILER.len() as u64).read_to_end(&mut start)?;
    Ok(start.split_at_checked(size_of::<Header>()).is_some_and(|(header, data)| {
        Header::from_byte_slice(header).entry_type() == EntryType::XGlobalHeader && data.starts_with(record.as_bytes())
    }))
}

/// Passes each entry, with the offset of its data, to `visit`. Reads no file data. Returns the number of entries,
/// excluding the root.
///
/// # Errors
/// Fails at the first entry that is malformed or breaks the [`Rules`], or with the error of `visit`.
pub fn read<E: From<DirectoryError>>(
    mut file: impl Read + Seek,
    mut visit: impl FnMut(&Entry, u64) -> Result<(), E>,
) -> Result<u64, E> {
    if !is_directory(&mut file).map_err(DirectoryError::Io)? {
        return Err(DirectoryError::NotMarked.into());
    }
    let len = file.seek(SeekFrom::End(0)).and_then(|len| file.rewind().map(|()| len)).map_err(DirectoryError::Io)?;
    let allowance = Cell::new(MAX_HEADER_BYTES);
    let mut archive = Archive::new(Bounded { file, allowance: &allowance });
    let mut rules = Rules::default();
    for (index, raw) in archive.entries_with_seek().map_err(classify)?.enumerate() {
        let raw = raw.map_err(classify)?;
        let offset = data_offset(&raw, 0, len)?;
        // The first entry is the marker.
        if index > 0 {
            let entry = convert(&raw)?;
            rules.check(&entry)?;
            visit(&entry, offset)?;
        }
        allowance.set(MAX_HEADER_BYTES);
    }
    Ok(rules.entries())
}

/// Reads the entry whose header is at `start`, and returns it with the offset of its data, or `None` at the end of the
/// archive. The entry at 0 is the marker, which is returned without a path. The caller applies the [`Rules`].
///
/// # Errors
/// Fails if the entry is malformed or cannot be read.
pub fn read_entry(mut file: impl Read + Seek, start: u64) -> Result<Option<(Entry, u64)>, DirectoryError> {
    let len = file.seek(SeekFrom::End(0)).map_err(DirectoryError::Io)?;
    file.seek(SeekFrom::Start(start)).map_err(DirectoryError::Io)?;
    let allowance = Cell::new(MAX_HEADER_BYTES);
    let mut archive = Archive::new(Bounded { file, allowance: &allowance });
    let Some(raw) = archive.entries().map_err(classify)?.next().transpose().map_err(classify)? else { return Ok(None) };
    let marker = || Ok(Entry { path: Vec::new(), mode: 0, kind: Kind::File { size_bytes: raw.size() } });
    Ok(Some((if start == 0 { marker() } else { convert(&raw) }?, data_offset(&raw, start, len)?)))
}

/// Checks that an entry, read from `start` on, fits in an archive of `len` bytes.
fn data_offset(raw: &tar::Entry<'_, impl Read>, start: u64, len: u64) -> Result<u64, DirectoryError> {
    let offset = start.saturating_add(raw.raw_file_position());
    let end = offset.saturating_add(raw.size()).saturating_add((padding(raw.size()).len() + TRAILER.len()) as u64);
    if end > len { Err(DirectoryError::Malformed("it is truncated".to_owned())) } else { Ok(offset) }
}

fn convert(raw: &tar::Entry<'_, impl Read>) -> Result<Entry, DirectoryError> {
    let (name, mode) = (raw.path_bytes(), raw.header().mode().map_err(classify)?);
    let path = name.strip_prefix(b"./").unwrap_or(&name);
    #[expect(clippy::wildcard_enum_match_arm, reason = "every other type is refused")]
    let (path, mode, kind) = match raw.header().entry_type() {
        EntryType::Regular => (path, mode & 0o6777, Kind::File { size_bytes: raw.size() }),
        EntryType::Directory => match path.strip_suffix(b"/").filter(|path| !path.is_empty()).unwrap_or(path) {
            b"." => (&[][..], mode & 0o1777, Kind::Directory),
            path => (path, mode & 0o1777, Kind::Directory),
        },
        EntryType::Symlink => (path, 0o777, Kind::Symlink { target: raw.link_name_bytes().unwrap_or_default().into() }),
        EntryType::Link => return Err(DirectoryError::refused(path, "it is a hard link; store a copy instead")),
        _ => return Err(DirectoryError::refused(path, "it is a device or another special file")),
    };
    Ok(Entry { path: path.to_vec(), mode, kind })
}

/// The `tar` crate reports both kinds of failure as I/O errors.
fn classify(error: io::Error) -> DirectoryError {
    match error.raw_os_error() {
        Some(_) => DirectoryError::Io(error),
        None => DirectoryError::Malformed(crate::format::printable(&error.to_string())),
    }
}

/// Fails once it has read `allowance` bytes. Seeking is free.
struct Bounded<'a, R> {
    file: R,
    allowance: &'a Cell<usize>,
}

impl<R: Read> Read for Bounded<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read(buffer)?;
        let rest = self.allowance.get().checked_sub(count);
        self.allowance.set(rest.ok_or_else(|| io::Error::other("an entry's headers exceed 64 KiB"))?);
        Ok(count)
    }
}

impl<R: Seek> Seek for Bounded<'_, R> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.file.seek(position)
    }
}
