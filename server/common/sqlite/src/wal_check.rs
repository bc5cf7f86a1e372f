//! Checks that a write-ahead log (WAL) matches its database file. SQLite accepts any well-formed WAL, and applying one
//! to an older or newer copy of the database yields a mixture that can pass every integrity check.
//!
//! Each commit increments a counter in the `application_id` field of page 1. That puts page 1 in the WAL, so the WAL
//! records its first and last commit numbers and the file records the last checkpointed one. The WAL must start at most
//! one commit after the file and must not end before it. WALs from releases without the counter pass.
//!
//! A WAL from a divergent history with matching commit numbers is not detected. That can happen if an older copy is
//! used for a while and the newer file is then restored next to its WAL.

use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read};
use std::path::Path;

use rusqlite::Connection;

use crate::DbError;

/// Offset of `application_id` in page 1. <https://www.sqlite.org/fileformat2.html#the_database_header>
const COMMIT_NUMBER_OFFSET: usize = 68;
/// Sizes of the WAL header and of each frame header. <https://www.sqlite.org/fileformat2.html#the_write_ahead_log>
const WAL_HEADER_BYTES: usize = 32;
const FRAME_HEADER_BYTES: usize = 24;
/// WAL magic number. Its lowest bit selects the byte order of checksums.
const MAGIC: u32 = 0x377f_0682;
/// Valid SQLite page sizes.
const PAGE_BYTES: std::ops::RangeInclusive<u32> = 512..=65_536;

/// Maximum attempts to get a stable read of the WAL. A closing writer appends at most once more, then truncates it.
const MAX_ATTEMPTS: u32 = 5;

/// Returns the number of the last commit. Numbers wrap around.
pub fn commit_number(connection: &Connection) -> rusqlite::Result<i32> {
    connection.query_row("PRAGMA application_id", [], |row| row.get(0))
}

pub(super) fn bump_commit_number(connection: &Connection) -> rusqlite::Result<()> {
    let last = commit_number(connection)?;
    connection.pragma_update(None, "application_id", last.wrapping_add(1))
}

/// Rejects a database whose WAL belongs to a different copy of it. Performs blocking I/O.
///
/// The database must not be open, except by a writer that is closing: closing any descriptor for the file releases all
/// of this process's SQLite locks on it.
///
/// # Errors
/// Returns [`DbError::Damaged`] on a mismatch. Unreadable files are left for SQLite to report.
pub(super) fn check(path: &Path, wal_file: &Path) -> Result<(), DbError> {
    for _ in 0..MAX_ATTEMPTS {
        let (Ok(Some(wal)), Ok(file)) = (read_commit_range(wal_file), read_commit_number(path)) else { return Ok(()) };
        let Some(reason) = mismatch(file, wal) else { return Ok(()) };
        // A closing writer modifies both files, so trust the result only if the WAL is unchanged.
        if !matches!(read_commit_range(wal_file), Ok(Some(again)) if again == wal) {
            continue;
        }
        return Err(DbError::Damaged(format!(
            "{reason} (the file is at commit {file}; the log has commits {} to {}). Restore the database file \
             that matches {}, or move that log away if it is not needed",
            wal.first,
            wal.last,
            wal_file.display()
        )));
    }
    Ok(())
}

/// Describes the mismatch, if any, between a database at commit `file` and its WAL.
fn mismatch(file: u32, wal: CommitRange) -> Option<&'static str> {
    // Commit numbers wrap around.
    let ahead = |number: u32, other: u32| number.wrapping_sub(other).cast_signed();
    if ahead(wal.first, file) > 1 {
        Some("the file is older than its write-ahead log, and commits between them are missing")
    } else if ahead(file, wal.last) > 0 {
        Some("the file is newer than its write-ahead log, which belongs to an older copy")
    } else {
        None
    }
}

/// Reads the last checkpointed commit number from the database header.
fn read_commit_number(path: &Path) -> io::Result<u32> {
    let mut header = [0; COMMIT_NUMBER_OFFSET + 4];
    File::open(path)?.read_exact(&mut header)?;
    read_u32(&header, COMMIT_NUMBER_OFFSET).ok_or(ErrorKind::InvalidData.into())
}

/// The first and last commit numbers in a WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct CommitRange {
    first: u32,
    last: u32,
}

/// Returns a WAL's commit range, or `None` if it has no numbered commit. Like SQLite, stops at the first invalid or
/// incomplete frame.
fn read_commit_range(wal: &Path) -> io::Result<Option<CommitRange>> {
    let mut wal = BufReader::new(File::open(wal)?);
    let mut header = [0; WAL_HEADER_BYTES];
    wal.read_exact(&mut header)?;
    let Some(mut sums) = Checksum::from_header(&header) else { return Ok(None) };
    let Some(page_bytes) = read_u32(&header, 8).filter(|bytes| PAGE_BYTES.contains(bytes)) else { return Ok(None) };
    let mut page = vec![0; usize::try_from(page_bytes).unwrap_or(usize::MAX)];
    let (mut frame, mut range, mut begun) = ([0; FRAME_HEADER_BYTES], None, None);
    while read_whole(&mut wal, &mut frame)? && read_whole(&mut wal, &mut page)? {
        if frame.get(8..16) != header.get(16..24) || !sums.verify_frame(&frame, &page) {
            break;
        }
        if read_u32(&frame, 0) == Some(1) {
            begun = read_u32(&page, COMMIT_NUMBER_OFFSET);
        }
        // A non-zero database size marks the last frame of a commit.
        if read_u32(&frame, 4) != Some(0)
            && let Some(number) = begun
        {
            let first = range.map_or(number, |range: CommitRange| range.first);
            range = Some(CommitRange { first, last: number });
        }
    }
    Ok(range)
}

/// Fills `bytes`, or returns `false` at the end of the file.
fn read_whole(wal: &mut impl Read, bytes: &mut [u8]) -> io::Result<bool> {
    match wal.read_exact(bytes) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(false),
        read => read.map(|()| true),
    }
}

fn read_u32(bytes: &[u8], at: usize) -> Option<u32> {
    let word = bytes.get(at..at + 4)?;
    word.try_into().ok().map(u32::from_be_bytes)
}

/// The running checksum of a WAL.
struct Checksum {
    little_endian: bool,
    sums: (u32, u32),
}

impl Checksum {
    /// Starts the checksum from the WAL header. Returns `None` if the header is invalid.
    fn from_header(header: &[u8; WAL_HEADER_BYTES]) -> Option<Self> {
        let magic = read_u32(header, 0)?;
        let mut sums = Self { little_endian: magic == MAGIC, sums: (0, 0) };
        let (summed, stored) = header.split_at(WAL_HEADER_BYTES - 8);
        (magic & !1 == MAGIC && sums.add(summed) && sums.matches(stored)).then_some(sums)
    }

    /// Adds a frame and returns whether its stored checksum matches.
    fn verify_frame(&mut self, frame: &[u8; FRAME_HEADER_BYTES], page: &[u8]) -> bool {
        let (summed, stored) = frame.split_at(8);
        self.add(summed) && self.add(page) && stored.get(8..).is_some_and(|stored| self.matches(stored))
    }

    /// Adds `bytes` to the checksum. Returns `false` unless the length is a multiple of 8.
    fn add(&mut self, bytes: &[u8]) -> bool {
        let read = if self.little_endian { u32::from_le_bytes } else { u32::from_be_bytes };
        let (pairs, rest) = bytes.as_chunks::<8>();
        for [a, b, c, d, e, f, g, h] in pairs {
            self.sums.0 = self.sums.0.wrapping_add(read([*a, *b, *c, *d])).wrapping_add(self.sums.1);
            self.sums.1 = self.sums.1.wrapping_add(read([*e, *f, *g, *h])).wrapping_add(self.sums.0);
        }
        rest.is_empty()
    }

    fn matches(&self, stored: &[u8]) -> bool {
        read_u32(stored, 0) == Some(self.sums.0) && read_u32(stored, 4) == Some(self.sums.1)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;
    use std::time::Duration;

    use tempfile::TempDir;

    use super::*;
    use crate::Db;
    use crate::connections::wal_path;

    /// Creates a database with `commits` checkpointed commits and `more` that are only in the WAL.
    fn database(commits: i64, more: i64) -> (TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("live");
        let connection = Connection::open(&path).unwrap();
        connection.execute_batch("PRAGMA journal_mode = WAL; CREATE TABLE t (n INTEGER, b BLOB)").unwrap();
        let commit = |n: i64| {
            connection.execute_batch("BEGIN").unwrap();
            connection.execute("INSERT INTO t VALUES (?1, zeroblob(9000))", [n]).unwrap();
            bump_commit_number(&connection).unwrap();
            connection.execute_batch("COMMIT").unwrap();
        };
        (0..commits).for_each(commit);
        connection.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |_row| Ok(())).unwrap();
        (0..more).for_each(commit);
        let copy = dir.path().join("db");
        fs::copy(&path, &copy).unwrap();
        fs::copy(wal_path(&path), wal_path(&copy)).unwrap();
        (dir, copy)
    }

    #[test]
    fn wal_must_continue_its_database() {
        for (of_file, (of_log, more), belongs) in [
            (5, (5, 3), true),
            (4, (5, 3), false),
            (0, (5, 3), false),
            // The WAL may contain commits that are already checkpointed.
            (6, (5, 3), true),
            (8, (5, 3), true),
            (9, (5, 3), false),
            // Empty WAL.
            (1, (5, 0), true),
        ] {
            let (_dir, path) = database(of_log, more);
            let (_other, file) = database(of_file, 0);
            fs::copy(&file, &path).unwrap();
            let checked = check(&path, &wal_path(&path));
            assert_eq!(
                checked.is_ok(),
                belongs,
                "file at commit {of_file}, WAL with {more} commits after {of_log}: {checked:?}"
            );
        }
    }

    #[tokio::test]
    async fn schema_change_increments_commit_number() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let mut numbers = Vec::new();
        for schema in
            ["CREATE TABLE t (n INTEGER)", "SELECT 1", "CREATE TABLE u (n INTEGER)", "PRAGMA user_version = 7"]
        {
            let opened = Db::open(&path, || (), |c| Ok::<_, DbError>(c.execute_batch(schema)?));
            opened.unwrap().0.close(Duration::from_secs(30)).await;
            numbers.push(read_commit_number(&path).unwrap());
        }
        assert_eq!(numbers, [1, 1, 2, 3]);
    }

    #[test]
    fn torn_frames_are_ignored() {
        let (_dir, path) = database(5, 3);
        let wal = fs::read(wal_path(&path)).unwrap();
        assert_eq!(read_commit_range(&wal_path(&path)).unwrap(), Some(CommitRange { first: 6, last: 8 }));
        fs::write(wal_path(&path), &wal[..wal.len() - 1]).unwrap();
        assert_eq!(read_commit_range(&wal_path(&path)).unwrap(), Some(CommitRange { first: 6, last: 7 }));
        let mut corrupted = wal.clone();
        corrupted[WAL_HEADER_BYTES + FRAME_HEADER_BYTES] ^= 1;
        for corrupted in [&corrupted[..], &wal[..WAL_HEADER_BYTES], &wal[..WAL_HEADER_BYTES - 1], b"another's"] {
            fs::write(wal_path(&path), corrupted).unwrap();
            assert!(matches!(read_commit_range(&wal_path(&path)), Ok(None) | Err(_)));
            check(&path, &wal_path(&path)).unwrap();
        }
    }
}
