//! Tests of packing and unpacking real directories.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

use grapevine_blob::Blob;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use shared::content::manifest::Manifest;
use shared::content::scanner::Scanner;
use shared::content::tree_index::TreeIndex;
use shared::ids::ContentHash;
use shared::wire::deployment::Attributes;
use tempfile::{TempDir, tempdir};

use crate::TreeError;
use crate::pack::{ScanOptions, Source};
use crate::remove::remove_tree;
use crate::unpack::content::{Content, Reuse};
use crate::unpack::inventory::Inventory;
use crate::unpack::kept::{Kept, is_intact};
use crate::unpack::links::{self, Harm, Repaired, Sharer};
use crate::unpack::{Plan, skeleton};

fn write(root: &Path, path: impl AsRef<Path>, content: &[u8], mode: u32) {
    let path = root.join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, content).unwrap();
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

fn pack(root: &Path) -> Vec<u8> {
    let (source, mut archive) = (Source::open(root, ScanOptions::default()).unwrap(), Vec::new());
    source.write(&mut archive).unwrap();
    assert_eq!(archive.len() as u64, source.size_bytes());
    archive
}

fn unpack(archive: &[u8], base: Option<&Path>) -> TempDir {
    let (mut blob, destination) = (tempfile::tempfile().unwrap(), tempdir().unwrap());
    blob.write_all(archive).unwrap();
    Plan::new(&blob, "single".as_ref(), base, Attributes::default()).unwrap().unpack(destination.path()).unwrap();
    destination
}

/// Maps each path to its type and mode, and its content or link target.
fn snapshot(root: &Path) -> BTreeMap<PathBuf, (u32, Vec<u8>)> {
    let (mut entries, mut pending) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(path) = pending.pop() {
        let found = path.symlink_metadata().unwrap();
        let content = if found.is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|child| child.unwrap().path()));
            Vec::new()
        } else if found.is_symlink() {
            path.read_link().unwrap().as_os_str().as_bytes().to_vec()
        } else {
            fs::read(&path).unwrap()
        };
        entries.insert(path.strip_prefix(root).unwrap().to_owned(), (found.mode(), content));
    }
    entries
}

fn varied_tree() -> TempDir {
    let dir = tempdir().unwrap();
    let (root, long) = (dir.path(), "n".repeat(200));
    write(root, "bin/run.sh", b"#!/bin/sh\n", 0o755);
    write(root, "bin.txt", &[7; 512], 0o600);
    write(root, ".hidden", b"", 0o644);
    write(root, format!("{long}/{long}"), &vec![1; 200_000], 0o444);
    write(root, "x".repeat(100), b"fills the name field", 0o644);
    write(root, OsStr::from_bytes(b"not\xffUTF-8\n"), b"a", 0o644);
    fs::create_dir(root.join("empty")).unwrap();
    symlink("./bin//../bin/", root.join("relative")).unwrap();
    symlink(format!("/missing/{long}"), root.join("absolute")).unwrap();
    dir
}

#[test]
fn round_trip_preserves_the_tree_and_tar_reads_the_archive() {
    let (source, by_tar) = (varied_tree(), tempdir().unwrap());
    let archive = pack(source.path());
    assert_eq!(snapshot(unpack(&archive, None).path()), snapshot(source.path()));

    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, &archive).unwrap();
    let output = Command::new("tar").arg("-xpf").arg(file.path()).current_dir(&by_tar).output().unwrap();
    assert_eq!((output.status.code(), String::from_utf8(output.stderr).unwrap()), (Some(0), String::new()));
    assert_eq!(snapshot(by_tar.path()), snapshot(source.path()));
}

#[test]
fn archive_ignores_times_and_inherited_setgid() {
    let (one, other) = (varied_tree(), varied_tree());
    File::open(other.path().join("bin.txt")).unwrap().set_modified(UNIX_EPOCH).unwrap();
    let mode = other.path().join("empty").metadata().unwrap().mode();
    fs::set_permissions(other.path().join("empty"), Permissions::from_mode(mode | 0o2000)).unwrap();
    assert!(pack(one.path()) == pack(other.path()));
}

#[test]
fn only_identical_files_are_reused_and_the_others_are_newer() {
    let source = tempdir().unwrap();
    for name in ["a/same", "a/content", "a/mode", "a/edited"] {
        write(source.path(), name, b"one", 0o644);
    }
    let first = unpack(&pack(source.path()), None);
    write(source.path(), "a/content", b"two", 0o644);
    write(source.path(), "a/mode", b"one", 0o755);
    write(first.path(), "a/edited", b"bad", 0o644);
    let second = unpack(&pack(source.path()), Some(first.path()));
    assert_eq!(snapshot(second.path()), snapshot(source.path()));
    for name in ["a/same", "a/content", "a/mode", "a/edited"] {
        let [old, new] = [&first, &second].map(|tree| tree.path().join(name).metadata().unwrap());
        let is_reused = name == "a/same";
        assert_eq!((old.ino() == new.ino(), old.mtime() < new.mtime()), (is_reused, !is_reused), "{name}");
    }
}

#[test]
fn file_of_another_group_is_not_reused() {
    let source = tempdir().unwrap();
    write(source.path(), "file", b"one", 0o644);
    let first = unpack(&pack(source.path()), None);
    let original = first.path().join("file");
    // Only root can give a file away.
    let is_given_away = std::os::unix::fs::chown(&original, None, Some(54_321)).is_ok();
    let second = unpack(&pack(source.path()), Some(first.path()));
    let [old, new] = [original, second.path().join("file")].map(|path| path.metadata().unwrap());
    assert_eq!((old.ino() != new.ino(), new.gid()), (is_given_away, rustix::process::getegid().as_raw()));
}

#[test]
fn symlink_in_the_earlier_tree_is_not_followed() {
    let (source, base, outside) = (tempdir().unwrap(), tempdir().unwrap(), tempdir().unwrap());
    write(source.path(), "dir/file", b"same", 0o644);
    write(outside.path(), "file", b"same", 0o644);
    symlink(outside.path(), base.path().join("dir")).unwrap();
    let unpacked = unpack(&pack(source.path()), Some(base.path()));
    assert_eq!(unpacked.path().join("dir/file").metadata().unwrap().nlink(), 1);
}

#[test]
fn ordinary_tar_is_a_single_file() {
    let source = varied_tree();
    let archive = Command::new("tar").args(["-c", "."]).current_dir(&source).output().unwrap().stdout;
    assert_eq!(fs::read(unpack(&archive, None).path().join("single")).unwrap(), archive);
}

#[test]
fn special_and_setuid_files_are_refused_unless_excluded() {
    let source = tempdir().unwrap();
    write(source.path(), "a", b"", 0o4755);
    let _socket = UnixListener::bind(source.path().join("b")).unwrap();
    let scan = |excludes: &[&str]| {
        let excludes = excludes.iter().map(|it| it.parse().unwrap()).collect();
        Source::open(source.path(), ScanOptions { excludes, ..ScanOptions::default() })
    };
    assert!(scan(&["b"]).unwrap_err().to_string().contains("setuid"));
    assert!(scan(&["a"]).unwrap_err().to_string().contains("socket"));
    assert_eq!(scan(&["a", "b"]).unwrap().entries(), Some(0));
}

/// Runs a function when it has received more than 10,000 bytes.
struct Interrupting<F>(usize, Option<F>);

impl<F: FnOnce()> Write for Interrupting<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        if let Some(interrupt) = self.1.take_if(|_| self.0 > 10_000) {
            interrupt();
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn any_change_during_packing_is_detected() {
    let changes: [fn(&Path); 6] = [
        |root| write(root, "a-written", b"longer", 0o644),
        |root| write(root, "m-current", b"shorter", 0o644),
        |root| write(root, "m-current", &vec![2; 500_000], 0o644),
        |root| write(root, "z-later", b"longer", 0o644),
        |root| write(root, "b-new", b"", 0o644),
        |root| fs::remove_file(root.join("z-later")).unwrap(),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let dir = tempdir().unwrap();
        for (name, size) in [("a-written", 1), ("m-current", 500_000), ("z-later", 1)] {
            write(dir.path(), name, &vec![1; size], 0o644);
            File::open(dir.path().join(name)).unwrap().set_modified(UNIX_EPOCH).unwrap();
        }
        let source = Source::open(dir.path(), ScanOptions::default()).unwrap();
        let result = source.write(&mut Interrupting(0, Some(|| change(dir.path()))));
        assert!(matches!(result, Err(TreeError::Changed(_))), "change {number}: {result:?}");
    }
}

#[test]
fn comparison_by_content_accepts_a_hard_link_but_not_a_write_that_restores_the_time() {
    let dir = tempdir().unwrap();
    let file = dir.path().join("source/file");
    let rewrite = |byte| {
        write(dir.path(), "source/file", &vec![byte; 500_000], 0o644);
        File::open(&file).unwrap().set_modified(UNIX_EPOCH).unwrap();
    };
    rewrite(1);
    let source = Source::open(file.parent().unwrap(), ScanOptions::default()).unwrap();
    // This waits until a change gets another change time.
    source.contents().listing();
    let link = |name| fs::hard_link(&file, dir.path().join(name)).unwrap();
    assert!(matches!(source.write(&mut Interrupting(0, Some(|| link("a")))), Err(TreeError::Changed(_))));
    source.compare_by_content().unwrap();
    source.write(&mut Interrupting(0, Some(|| link("b")))).unwrap();
    assert!(matches!(source.write(&mut Interrupting(0, Some(|| rewrite(2)))), Err(TreeError::Changed(_))));
    fs::write(&file, vec![3; 500_000]).unwrap();
    assert!(matches!(source.compare_by_content(), Err(TreeError::Changed(_))));
}

#[test]
fn grown_source_writes_no_more_than_its_scanned_size() {
    let root = tempdir().unwrap();
    for source in [root.path().to_owned(), root.path().join("file")] {
        write(root.path(), "file", &[1; 1000], 0o644);
        let scanned = Source::open(&source, ScanOptions::default()).unwrap();
        write(root.path(), "file", &vec![1; 1_000_000], 0o644);
        let mut out = Vec::new();
        assert!(matches!(scanned.write(&mut out), Err(TreeError::Changed(_))));
        assert!(out.len() as u64 <= scanned.size_bytes());
    }
}

#[test]
fn read_only_directories_are_filled_and_removed() {
    let source = tempdir().unwrap();
    write(source.path(), "dir/file", b"a", 0o400);
    fs::set_permissions(source.path().join("dir"), Permissions::from_mode(0o500)).unwrap();
    let unpacked = unpack(&pack(source.path()), None);
    assert_eq!(snapshot(unpacked.path()), snapshot(source.path()));
    for tree in [source, unpacked] {
        remove_tree(tree.path()).unwrap();
        assert!(!tree.path().exists());
    }
}

/// Creates entries at paths of the letters `a` and `b`, skipping those that conflict with earlier ones.
fn tree_of(entries: &[(String, u8)]) -> TempDir {
    let dir = tempdir().unwrap();
    for (path, kind) in entries {
        let path = dir.path().join(path);
        drop(fs::create_dir_all(path.parent().unwrap()).and_then(|()| match kind {
            0 => fs::create_dir(&path),
            1 => symlink("missing/target", &path),
            byte => File::create_new(&path)?.write_all(&[*byte]),
        }));
    }
    dir
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn result_is_independent_of_the_earlier_tree(
        trees in proptest::array::uniform2(proptest::collection::vec(("[ab]-?(/[ab]){0,2}", 0..4_u8), 0..8)),
    ) {
        let [base, source] = trees.map(|entries| tree_of(&entries));
        let before = snapshot(base.path());
        prop_assert_eq!(snapshot(unpack(&pack(source.path()), Some(base.path())).path()), snapshot(source.path()));
        prop_assert_eq!(snapshot(base.path()), before);
    }

    #[test]
    fn result_is_independent_of_the_skeleton(
        trees in proptest::array::uniform3(proptest::collection::vec(("[ab]-?(/[ab]){0,2}", 0..4_u8), 0..8)),
        is_stale: bool,
        is_linked: bool,
    ) {
        let reuse = if is_linked { Reuse::Link } else { Reuse::Copy };
        let [stale, published, source] = trees.map(|entries| tree_of(&entries));
        let [other, base, new] = [(); 3].map(|()| tempdir().unwrap());
        let unpack_into = |tree: &TempDir, base: Option<&Path>, destination: &TempDir| {
            let blob = blob_of(tree.path());
            let plan = Plan::new(&blob, "".as_ref(), base, Attributes::default()).unwrap();
            plan.unpack_release(destination.path(), reuse).unwrap()
        };
        let listings = [unpack_into(&published, None, &base), unpack_into(&stale, None, &other)];
        let linked = if is_stale { &other } else { &base };
        skeleton::fill(new.path(), linked.path(), &listings[usize::from(is_stale)]).unwrap();
        unpack_into(&source, Some(base.path()), &new);
        prop_assert_eq!(snapshot(new.path()), snapshot(source.path()));
        prop_assert_eq!(snapshot(base.path()), snapshot(published.path()));
        prop_assert_eq!(snapshot(other.path()), snapshot(stale.path()));
    }
}

fn blob_of(root: &Path) -> File {
    let mut blob = tempfile::tempfile().unwrap();
    blob.write_all(&pack(root)).unwrap();
    blob
}

fn content_of(root: &Path) -> Content {
    Content::new(Blob::plain(blob_of(root)).unwrap(), "".as_ref(), Attributes::default()).unwrap()
}

/// Unpacks `source` into `dir` as a release.
fn release(source: &Path, base: Option<&Path>, dir: &TempDir, reuse: Reuse) -> Kept {
    let listing = Plan::with_index(content_of(source), base, None).unwrap().unpack_release(dir.path(), reuse).unwrap();
    let mut scanner = Scanner::default();
    scanner.push(&pack(source)).unwrap();
    let built = scanner.finish(ContentHash([0; 32])).unwrap();
    let manifest = Manifest::from_bytes(built.name, &built.bytes).unwrap();
    Kept { dir: dir.path().to_owned(), index: TreeIndex { manifest, listing } }
}

#[test]
fn writes_through_hard_links_are_undone_by_replacement() {
    let source = varied_tree();
    let [earlier, new, scratch] = [(); 3].map(|()| tempdir().unwrap());
    let victim = release(source.path(), None, &earlier, Reuse::Link);
    let culprit = release(source.path(), Some(earlier.path()), &new, Reuse::Link);
    write(new.path(), "bin/run.sh", b"edited", 0o755);
    fs::remove_file(new.path().join("bin/run.sh")).unwrap();
    fs::set_permissions(new.path().join("bin.txt"), Permissions::from_mode(0o666)).unwrap();
    write(new.path(), ".hidden", b"was empty", 0o644);
    fs::remove_file(new.path().join("x".repeat(100))).unwrap();
    let opened = File::open(earlier.path().join("bin/run.sh")).unwrap();
    let damage = links::find_damage(&victim, &culprit);
    let mut repaired = Repaired::new();
    let dirs = [earlier.path(), scratch.path()];
    links::repair(dirs, &damage, &content_of(source.path()), Sharer::Stays, |_| Ok(()), &mut repaired).unwrap();
    let harms: Vec<_> = repaired.iter().map(|(path, (harm, _))| (path.as_slice(), *harm)).collect();
    assert_eq!(harms, [(&b"bin.txt"[..], Harm::Metadata), (b"bin/run.sh", Harm::Data)]);
    assert_eq!(snapshot(earlier.path()), snapshot(source.path()));
    assert!(is_intact(&links::restamp(&victim.index.listing, &repaired), earlier.path(), &[""; 0]));
    assert_eq!(std::io::read_to_string(opened).unwrap(), "edited");
}

#[test]
fn kept_tree_yields_its_archive_in_pieces_of_any_size() {
    let source = varied_tree();
    let archive = pack(source.path());
    let dir = tempdir().unwrap();
    let kept = release(source.path(), None, &dir, Reuse::Copy);
    for (len, step) in [(1, 1), (511, 1), (512, 2), (700, 3), (archive.len(), 1)] {
        let mut reader = kept.reader();
        for (number, piece) in archive.chunks(len).enumerate().step_by(step) {
            let mut buffer = vec![1; piece.len()];
            reader.read_at(&mut buffer, (number * len) as u64);
            assert!(buffer == piece, "piece {number} of {len} bytes");
        }
    }
}

#[test]
fn inventory_finds_changes_to_published_entries_only() {
    let source = varied_tree();
    let content = content_of(source.path());
    let tree = tempdir().unwrap();
    let listing = release(source.path(), None, &tree, Reuse::Copy).index.listing;
    let root = tree.path();
    write(root, ".hidden", b"written by a check", 0o644);
    let mut inventory = Inventory::from_bytes(Inventory::take(&listing, root).as_bytes());
    write(root, "added", b"", 0o644);
    write(root, "bin.txt", &[7; 512], 0o600);
    assert_eq!(inventory.compare(&content, root, &[""; 0]).unwrap(), None);

    write(root, "bin/run.sh", b"#!/bin/bash\n", 0o755);
    fs::remove_dir(root.join("empty")).unwrap();
    fs::remove_file(root.join("relative")).unwrap();
    symlink("elsewhere", root.join("relative")).unwrap();
    let mut drift =
        |ignored: &[&str]| inventory.compare(&content, root, ignored).unwrap().map(|all| (all.count, all.first));
    assert_eq!(drift(&[]), Some((3, "bin/run.sh".to_owned())));
    assert_eq!(drift(&["bin"]), Some((2, "empty".to_owned())));
}
