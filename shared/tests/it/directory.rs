//! The directory archive format and the entries that it refuses. The fuzz corpus doubles as its snapshot.

use std::io::Cursor;

use shared::wire::directory::{self, DirectoryError, Entry, Kind, MAX_BYTES, MAX_ENTRIES, Rules, TRAILER};
use tar::{EntryType, Header};

use crate::corpus::check;

fn entry(path: &str, mode: u32, kind: Kind) -> Entry {
    Entry { path: path.into(), mode, kind }
}

fn dir(path: &str) -> Entry {
    entry(path, 0o755, Kind::Directory)
}

fn file(path: &str) -> Entry {
    entry(path, 0o644, Kind::File { size_bytes: 0 })
}

fn link(path: &str, target: &str) -> Entry {
    entry(path, 0o777, Kind::Symlink { target: target.into() })
}

fn headers(entries: &[Entry]) -> Vec<u8> {
    entries.iter().flat_map(Entry::header).collect()
}

fn read(body: &[u8]) -> Result<Vec<Entry>, DirectoryError> {
    let (archive, mut entries) = ([&directory::preamble(), body, &TRAILER].concat(), Vec::new());
    let visit = |entry: &Entry, _offset| {
        entries.push(entry.clone());
        Ok(())
    };
    directory::read(Cursor::new(archive), visit).map(|_count| entries)
}

fn raw_header(kind: EntryType, size: u64) -> Vec<u8> {
    let mut header = Header::new_gnu();
    header.set_path("a").unwrap();
    header.set_entry_type(kind);
    header.set_mode(0o644);
    header.set_size(size);
    header.set_cksum();
    header.as_bytes().to_vec()
}

#[test]
fn corpus_has_every_kind_of_entry() {
    let long = "n".repeat(120);
    let entries = [dir(""), dir("a"), file("a/b"), link("a-b", &long), file(&long)];
    check("directory", "entries", &headers(&entries));
    check("directory", "preamble", &directory::preamble());
    assert_eq!(read(&headers(&entries)).unwrap(), entries);
}

#[test]
fn unsafe_entries_are_refused() {
    let nested: Vec<_> = (1..=65).map(|depth| dir(&vec!["a"; depth].join("/"))).collect();
    for (entries, reason) in [
        (vec![file("/etc/passwd")], "absolute"),
        (vec![file("../a")], "`..`"),
        (vec![dir("a"), file("a/../../b")], "`..`"),
        (vec![dir("a"), file("a//b")], "malformed"),
        (vec![link("a", "/etc"), file("a/passwd")], "its parent is a symlink"),
        (vec![link("a", "/etc"), file("b"), file("a/passwd")], "out of order"),
        (vec![link("a", "/etc/passwd"), file("a")], "duplicate"),
        (vec![dir("a"), link("a", "/etc")], "duplicate"),
        (vec![file("a/b")], "parent directory is not in the archive"),
        (vec![file("a"), dir("")], "the first entry"),
        (vec![entry("a", 0o4755, Kind::File { size_bytes: 0 })], "setuid"),
        (vec![entry("a", 0o2755, Kind::File { size_bytes: 0 })], "setgid"),
        (vec![link("a", "")], "target is empty"),
        (vec![file(&"n".repeat(256))], "255 bytes"),
        (vec![file(&"n".repeat(100_000))], "64 KiB"),
        (nested, "64 components"),
        (vec![entry("a", 0o644, Kind::File { size_bytes: 1 })], "truncated"),
        (vec![entry("a", 0o644, Kind::File { size_bytes: u64::MAX / 2 })], "malformed"),
    ] {
        let error = read(&headers(&entries)).unwrap_err().to_string();
        assert!(error.contains(reason), "expected {reason}: {error}");
    }
}

#[test]
fn special_entries_are_refused() {
    for kind in [EntryType::Char, EntryType::Block, EntryType::Fifo, EntryType::Link, EntryType::XGlobalHeader] {
        assert!(matches!(read(&raw_header(kind, 0)), Err(DirectoryError::Refused { .. })), "{kind:?}");
    }
    assert_eq!(read(&raw_header(EntryType::Regular, 0)).unwrap(), [file("a")]);
}

#[test]
fn archive_cut_between_entries_is_truncated() {
    let archive = [directory::preamble(), headers(&[file("a")])].concat();
    let error = directory::read(Cursor::new(archive), |_, _| Ok::<_, DirectoryError>(())).unwrap_err();
    assert!(error.to_string().contains("truncated"), "{error}");
}

#[test]
fn limits_are_exact() {
    let mut rules = Rules::default();
    rules.check(&entry("a", 0o644, Kind::File { size_bytes: MAX_BYTES })).unwrap();
    assert!(matches!(rules.check(&entry("b", 0o644, Kind::File { size_bytes: 1 })), Err(DirectoryError::TooLarge)));
    let mut rules = Rules::default();
    (0..MAX_ENTRIES).try_for_each(|number| rules.check(&file(&format!("{number:07}")))).unwrap();
    assert!(matches!(rules.check(&file("z")), Err(DirectoryError::TooManyEntries)));
}
