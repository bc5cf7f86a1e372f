//! A small change to a large tree costs little on the client, the server and the peers, which are separate processes.

mod early_copies;
mod isolation;
mod kept_releases;
pub(crate) mod model;
mod one_copy;
mod own_files;
pub(crate) mod repair;
mod serving;
mod skeleton;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use grapevine_blob::directory;
use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::proxy::Proxy;
use grapevine_testbed::wait::eventually;
use grapevine_tree::pack::{ScanOptions, Source};
use reqwest::Method;
use sha2::{Digest as _, Sha256};
use shared::format::bytes;
use shared::ids::ContentHash;
use shared::wire::delta_upload::{DeltaRecord, MEDIA_TYPE};
use shared::wire::fleet::MachineState;

use crate::content::random_bytes;

const MIB: u64 = 1 << 20;

/// Writes `site`: 200 files of 15 KiB in 10 directories, and two of `large_bytes`.
pub(crate) fn write_site(workspace: &Workspace, large_bytes: usize) {
    for number in 0..200 {
        workspace.write(&format!("site/d{}/f{number}", number / 20), random_bytes(number, 15 << 10));
    }
    workspace.write("site/large/a", random_bytes(1000, large_bytes));
    workspace.write("site/large/b", random_bytes(1001, large_bytes));
}

/// Returns the archive of a tree, read without any cache.
pub(crate) fn archive(tree: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    Source::open(tree, ScanOptions::default()).unwrap().write(&mut bytes).unwrap();
    bytes
}

/// Returns the files below `dir` by inode, with the space that each occupies.
fn files_in(dir: &Path) -> BTreeMap<u64, (PathBuf, u64)> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(found) if found.is_dir() => files.extend(files_in(&entry.path())),
            Ok(found) => drop(files.insert(found.ino(), (entry.path(), found.blocks() * 512))),
            Err(_deleted) => {}
        }
    }
    files
}

/// Returns the space that the blobs of a data directory or a backup occupy.
pub(crate) fn stored_bytes(dir: &Path) -> u64 {
    files_in(&dir.join("contents")).values().map(|(_, bytes)| bytes).sum()
}

fn site_deployment(workspace: &Workspace) -> Deployment {
    Deployment::new("alice/site", workspace.path("live"))
}

pub(crate) async fn deploying_peer(fleet: &Fleet, workspace: &Workspace, flags: &[&str]) -> Node {
    fleet.new_machine("web").deploy(&site_deployment(workspace)).flags(flags).start().await
}

fn linked_deployment(workspace: &Workspace) -> Deployment {
    site_deployment(workspace).with("hard-links", true)
}

async fn linking_peer(fleet: &Fleet, workspace: &Workspace, flags: &[&str]) -> Node {
    fleet.new_machine("web").deploy(&linked_deployment(workspace)).flags(flags).start().await
}

/// Waits until only the live release has a spare, which has the file `last`.
async fn wait_for_spare(workspace: &Workspace) -> PathBuf {
    let expected = workspace.path("live").canonicalize().unwrap().with_extension("next");
    let spares = || {
        let paths = fs::read_dir(workspace.path(".live.releases")).unwrap().map(|entry| entry.unwrap().path());
        paths.filter(|path| path.extension().is_some_and(|it| it == "next")).collect::<Vec<_>>()
    };
    let is_ready = async || spares() == [expected.clone()] && expected.join("last").exists();
    eventually("the spare is complete", is_ready).await;
    expected
}

/// Overwrites bytes of a file, and keeps its size and modification time.
fn edit_in_place(path: &Path, bytes: &[u8], offset: u64) {
    let file = File::options().write(true).open(path).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(bytes, offset).unwrap();
    file.set_modified(modified).unwrap();
}

/// Unlike [`archive`], this tolerates the change times that the deletion of an old release advances.
fn assert_live(workspace: &Workspace) {
    let script = "diff -r --no-dereference site/ live/ && for tree in site live; do find $tree/ -printf '%P %m\\n' | sort | cksum; done";
    let compared =
        Outcome::from(Command::new("sh").args(["-c", script]).current_dir(workspace.path("")).output().unwrap());
    let modes: Vec<_> = compared.stdout.lines().collect();
    assert!(compared.status == Some(0) && modes[0] == modes[1], "{compared:?}");
}

/// Pushes `site` and returns the bytes that the client has read.
fn bytes_read_by_push(workspace: &Workspace, flags: &str) -> u64 {
    let push = workspace.command(&format!("push site --wait 1m{flags}"));
    // The shell's counters include those of the children that it has waited for.
    let mut shell = Command::new("sh");
    shell.args(["-c", r#""$@" >&2 && cat /proc/$$/io"#, "sh"]).arg(push.get_program()).args(push.get_args());
    shell.envs(push.get_envs().filter_map(|(name, value)| Some((name, value?)))).current_dir(workspace.path(""));
    let output = shell.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let io = String::from_utf8(output.stdout).unwrap();
    io.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn local_edits_and_edits_by_a_check_never_carry_over() {
    let fleet = Fleet::cluster(0, &[]);
    let workspace = Workspace::new(&fleet);
    let check = "test ! -e patch || printf patched | dd of=patch conv=notrunc";
    let live = workspace.path("live");
    let _peer = fleet.new_machine("web").deploy(&site_deployment(&workspace).shell("check", check)).start().await;
    write_site(&workspace, 2 << 20);
    workspace.write("site/patch", "original");
    workspace.run("push site --wait 1m");
    assert_eq!(workspace.read("live/patch"), "patchedl");
    let patched = live.join("patch").metadata().unwrap().ino();

    File::options().write(true).open(live.join("d1/f20")).unwrap().write_all_at(b"local", 0).unwrap();
    fs::remove_file(live.join("d1/f21")).unwrap();
    workspace.write("site/d5/new", "new");
    workspace.run("push site --wait 1m");
    assert_ne!(live.join("patch").metadata().unwrap().ino(), patched, "the check got the published file");
    workspace.write("site/patch", "patchedl");
    assert_live(&workspace);
}

fn largest_pack(dir: &Path) -> PathBuf {
    files_in(&dir.join("contents")).into_values().max_by_key(|(_, bytes)| *bytes).unwrap().0
}

#[tokio::test(flavor = "multi_thread")]
async fn text_is_uploaded_compressed_and_decompression_is_bounded() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    let text = (0..400_000).map(|number| format!("line {number} of the log\n")).collect::<Vec<_>>().concat();
    workspace.write("log", &text);
    let counting = Proxy::start(fleet.port);
    let pushed = workspace.expect(0, &format!("push log --url http://127.0.0.1:{}", counting.port));
    assert!(counting.request_bytes() < text.len() as u64 / 8);
    assert!(
        pushed.stderr.starts_with("uploaded ")
            && pushed.stderr.contains(&format!(" of {}\n", bytes(text.len() as u64))),
        "{pushed:?}"
    );
    assert_eq!(fleet.get_response("/names/log").await.text().await.unwrap(), text);

    let too_large = zstd::bulk::compress(&vec![0; (1 << 20) + 1], 1).unwrap();
    let literal = DeltaRecord::Literal(b"text");
    for (record, reason) in [
        (DeltaRecord::Compressed(too_large), "at most 1048576 bytes"),
        (DeltaRecord::Compressed(b"not zstd".to_vec()), "must be zstd data"),
        (DeltaRecord::Compressed(vec![0; (1 << 20) + 1]), "must have 1 to 1048576"),
        (literal, "the hash in the end record"),
    ] {
        let mut body = Vec::new();
        record.encode(&mut body);
        DeltaRecord::EndOfChunks([0; 32]).encode(&mut body);
        let request = fleet.request(Method::PUT, "/names/other").header("content-type", MEDIA_TYPE).body(body);
        let response = request.send().await.unwrap();
        assert_eq!(response.status(), 400);
        let detail = response.text().await.unwrap();
        assert!(detail.contains(reason), "{detail}");
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn each_side_reads_and_stores_in_proportion_to_the_change() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let peer = linking_peer(&fleet, &workspace, &[]).await;
        write_site(&workspace, 16 << 20);
        assert!(bytes_read_by_push(&workspace, "") > 32 * MIB);
        let inode = |path: &str| workspace.path(path).metadata().unwrap().ino();
        let neighbour = inode("live/large/a");
        let stored = stored_bytes(fleet.server.dir());
        let [_, server_written] = fleet.server.process().io_bytes();
        let [peer_read, peer_written] = peer.process().io_bytes();

        // Only the change time shows this edit. The new file moves everything after it, and shares a chunk with `large/a`.
        edit_in_place(&workspace.path("site/d3/f70"), b"edited", 100);
        workspace.write("site/d9/new", "new");
        assert!(bytes_read_by_push(&workspace, "") < 2 * MIB);
        assert_live(&workspace);
        assert_eq!(inode("live/large/a"), neighbour);
        assert!(stored_bytes(fleet.server.dir()) - stored < MIB);
        assert!(fleet.server.process().io_bytes()[1] - server_written < 3 * MIB);
        let [read, written] = peer.process().io_bytes();
        assert!(
            read - peer_read < 4 * MIB && written - peer_written < 2 * MIB,
            "{} {}",
            read - peer_read,
            written - peer_written
        );

        let before = fleet.server.process().io_bytes();
        assert!(bytes_read_by_push(&workspace, "") < MIB / 4);
        let after = fleet.server.process().io_bytes();
        assert!(after[0] - before[0] < MIB / 2 && after[1] - before[1] < MIB / 2, "{before:?} {after:?}");

        assert!(bytes_read_by_push(&workspace, " --rescan") > 32 * MIB);
        for (path, _) in files_in(&workspace.path("cache")).values() {
            edit_in_place(path, b"damage", 100);
        }
        assert!(bytes_read_by_push(&workspace, "") > 32 * MIB);
        assert_eq!(
            workspace.run("history site").lines().take_while(|it| !it.is_empty()).count(),
            3,
            "a heading and two versions"
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn change_needs_room_only_for_itself() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let peer = deploying_peer(&fleet, &workspace, &["--disk-quota", "15MiB"]).await;
        write_site(&workspace, 4 << 20);
        workspace.run("push site --wait 1m");
        // During a rollout, the machine must keep the last good version too.
        workspace.run("policy site --soak 0");
        for number in 0..3 {
            workspace.write(&format!("site/d{number}/new"), "new");
            workspace.run("push site --wait 1m");
            assert_live(&workspace);
        }
        for (seed, name) in [(1, "a"), (2, "b")] {
            workspace.write(&format!("site/large/{name}"), random_bytes(2000 + seed, 4 << 20));
        }
        let report = workspace.expect(1, "push site --wait 1m").stdout;
        assert!(report.contains("space"), "{report}");
        assert!(stored_bytes(peer.dir()) < 15 * MIB);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn layered_version_is_served_exported_backed_up_and_restored() {
        let dir = tempfile::tempdir().unwrap();
        let mut fleet = Fleet::cluster(1, &["--keep-versions", "2"]);
        let workspace = Workspace::new(&fleet);
        let [copies, links] = ["copies", "links"].map(|name| dir.path().join(name).display().to_string());
        let _peers = [
            fleet.peer("copies", &["--export", &copies]),
            fleet.peer("links", &["--export", &links, "--export-links"]),
        ];
        fleet
            .wait_for_machines(|machines| machines.iter().filter(|it| it.state == MachineState::Online).count() == 3)
            .await;
        write_site(&workspace, 4 << 20);
        let backup = format!("backup backup --data-dir {}", fleet.server.dir().display());
        for version in 1..=4 {
            workspace.write(&format!("site/d{version}/new"), "new");
            workspace.run("push site --wait 1m");
            workspace.run(&backup);
        }
        let content = archive(&workspace.path("site"));
        let limit = content.len() as u64 + 2 * MIB;
        for export in [copies, links] {
            assert!(fs::read(Path::new(&export).join("alice/site")).unwrap() == content, "{export}");
        }
        let range = || fleet.request(Method::GET, "/names/site").header("range", "bytes=100000-4000000");
        assert!(!range().send().await.unwrap().headers().contains_key("repr-digest"), "a range read the whole file");
        let digest = format!("sha-256=:{}:", STANDARD.encode(Sha256::digest(&content)));
        let asked = range().header("want-repr-digest", "sha-512=0, sha-256=1");
        assert_eq!(asked.send().await.unwrap().headers()["repr-digest"], digest);
        let partial = range().send().await.unwrap();
        assert_eq!(partial.headers()["repr-digest"], digest);
        assert!(partial.bytes().await.unwrap() == content[100_000..=4_000_000]);
        workspace.run("pull site pulled");
        assert!(archive(&workspace.path("pulled")) == content);

        workspace.run("backup backup --verify");
        workspace.run("restore backup --data-dir restored");
        fleet.server.stop();
        for dir in [fleet.server.dir(), &workspace.path("backup"), &workspace.path("restored")] {
            assert!(stored_bytes(dir) < limit, "{}: {}", dir.display(), stored_bytes(dir));
        }
        workspace.run(&format!("fsck --data-dir {}", fleet.server.dir().display()));
        assert!(workspace.run("fsck --data-dir restored").contains("2 blobs checked; 0 problems"));
        edit_in_place(&largest_pack(&workspace.path("backup")), b"damage", 6 * MIB);
        // The two versions that only earlier states have share that pack too.
        assert!(workspace.expect(1, "backup backup --verify").stderr.contains("4 damaged files"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn damage_in_a_shared_pack_is_never_inherited_by_a_push_and_is_repaired_on_a_peer() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let peer = deploying_peer(&fleet, &workspace, &["--scrub-interval", "1s", "--scrub-limit", "1GiB"]).await;
        write_site(&workspace, 6 << 20);
        workspace.run("push site --wait 1m");
        workspace.write("site/d1/new", "new");
        workspace.run("push site --wait 1m");

        let content = archive(&workspace.path("site"));
        let repaired = peer.dir().join("contents").join(blake3::hash(&content).to_string());
        assert!(!repaired.exists(), "the blob is layered");
        edit_in_place(&largest_pack(peer.dir()), b"damage", 10 * MIB);
        eventually("the scrub has the blob repaired", async || fs::read(&repaired).is_ok_and(|it| it == content)).await;

        edit_in_place(&largest_pack(fleet.server.dir()), b"damage", 10 * MIB);
        workspace.write("site/d2/new", "new");
        workspace.run("push site --wait 1m");
        assert!(fleet.get_response("/names/site").await.bytes().await.unwrap() == archive(&workspace.path("site")));
        assert_live(&workspace);

        let content = archive(&workspace.path("site"));
        let hash = ContentHash(blake3::hash(&content).into());
        let blobs = fleet.server.dir().join("contents");
        edit_in_place(&directory::plain_path(&blobs, hash), b"damage", 10 * MIB);
        workspace.run("push site --rescan");
        // The repaired copy is layered if the server has salvaged it before the client's second attempt.
        let mut stored = vec![0; content.len()];
        directory::open(&blobs, hash).unwrap().read_exact_at(&mut stored, 0).unwrap();
        assert!(stored == content, "a rescan repairs the server's copy");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn random_edits_pushes_and_kills_keep_every_version_and_leak_no_space() {
        let mut fleet = Fleet::cluster(0, &["--keep-versions", model::KEPT]);
        let dir = fleet.server.dir().to_owned();
        model::run(&mut fleet, None, async |limit| {
            eventually("the server has freed the space", async || stored_bytes(&dir) <= limit).await;
        })
        .await;
        fleet.server.stop();
        Workspace::offline().run(&format!("fsck --data-dir {}", dir.display()));
    }
}
