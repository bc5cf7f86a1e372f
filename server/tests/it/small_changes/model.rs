//! Random edits of the source and of releases, pushes, pruning, compaction and kills, on either back end.
//! `GRAPEVINE_SEED` selects another sequence.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _, symlink};
use std::path::PathBuf;
use std::time::Duration;

use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::wait::{Polling, eventually};
use shared::content::manifest::Manifest;
use shared::content::scanner::Scanner;
use shared::content::sharing::chunks;
use shared::ids::ContentHash;
use shared::rng::Rng;
use shared::wire::fleet::MachineState;
use shared::wire::rest::FileOut;

use crate::content::random_bytes;
use crate::small_changes::serving::serves;
use crate::small_changes::{archive, assert_live, edit_in_place, files_in, linking_peer, stored_bytes, write_site};

/// The value of `--keep-versions`.
pub(crate) const KEPT: &str = "3";
/// A file that a peer stores only once.
const PLACED: &str = "large/placed";
const PLACED_BYTES: u64 = 8 << 20;

/// Twelve pushes include a kill of the server and one of the peer. `make soak` sets a larger number.
fn min_pushes() -> u64 {
    std::env::var("GRAPEVINE_PUSHES").map_or(12, |pushes| pushes.parse().unwrap())
}

/// Draws numbers below a bound: first each of them once, in a random order, and then any.
struct Kinds {
    count: u64,
    unused: Vec<u64>,
}

impl Kinds {
    fn new(count: u64, rng: &mut Rng) -> Self {
        let mut unused: Vec<u64> = (0..count).collect();
        unused.sort_by_cached_key(|_| rng.any());
        Self { count, unused }
    }

    fn draw(&mut self, rng: &mut Rng) -> u64 {
        self.unused.pop().unwrap_or_else(|| rng.below(self.count))
    }
}

/// Pushes to `fleet`, and reads from `other` if there is such a host. `wait_for_space` must wait until the versions occupy
/// at most the given number of bytes.
pub(crate) async fn run(fleet: &mut Fleet, other: Option<&Fleet>, wait_for_space: impl AsyncFn(u64)) {
    let mut rng = Rng::from_seed(std::env::var("GRAPEVINE_SEED").map_or(1, |seed| seed.parse().unwrap()));
    let workspace = Workspace::new(fleet);
    let mut peer = linking_peer(fleet, &workspace, &[]).await;
    write_site(&workspace, 3 << 20);
    workspace.write(&format!("site/{PLACED}"), random_bytes(0, usize::try_from(PLACED_BYTES).unwrap()));
    let mut hashes = BTreeMap::new();
    let mut largest = 0;
    let mut edits = Kinds::new(9, &mut rng);
    let mut damages = Kinds::new(5, &mut rng);
    for push in 0_u64.. {
        if push >= min_pushes() && edits.unused.is_empty() && damages.unused.is_empty() {
            break;
        }
        for _ in 0..rng.below(4) {
            edit(&workspace, edits.draw(&mut rng), &mut rng);
        }
        if push % 6 == 5 {
            let running = workspace.command("push site --retry-for 1m --detach").spawn().unwrap();
            tokio::time::sleep(rng.duration(Duration::ZERO, Duration::from_millis(300))).await;
            let victim = if push % 12 == 5 { &mut fleet.server } else { &mut peer };
            victim.kill();
            victim.restart();
            let outcome = Outcome::from(running.wait_with_output().unwrap());
            assert_eq!(outcome.status, Some(0), "{outcome:?}");
            // An offline machine would miss the push that repairs its release.
            fleet.wait_for_machine("web", MachineState::Online).await;
        }
        workspace.run("push site --wait 1m");
        assert_live(&workspace);
        let content = archive(&workspace.path("site"));
        let is_served = serves(fleet, &peer, &content).await;
        // Without `.live.blobs`, the release has no drift, so an unchanged push leaves the blob as it is.
        assert!(is_served || !workspace.path(".live.blobs").exists(), "push {push}");
        if push % 2 == 0 && is_served {
            damage_release(&workspace, damages.draw(&mut rng), &mut rng);
            serves(fleet, &peer, &content).await;
        }
        let reader = other.unwrap_or(fleet);
        let latest = reader.get::<Vec<FileOut>>("/names?name=site").await.remove(0);
        assert_eq!(latest.content_hash, blake3::hash(&content).to_string(), "push {push}");
        assert!(
            reader.get_response("/chunks/site").await.bytes().await.unwrap() == chunk_list(&content),
            "push {push}"
        );
        hashes.insert(latest.version, latest.content_hash);
        largest = largest.max(content.len() as u64);
        let history = reader.get::<Vec<FileOut>>(&format!("/files/{}/history", latest.id)).await;
        for retained in history.iter().filter(|version| !version.pruned) {
            let response = reader.get_response(&format!("/names/site?version={}", retained.version)).await;
            assert_eq!(blake3::hash(&response.bytes().await.unwrap()).to_string(), hashes[&retained.version]);
        }
    }
    // Once the retained versions are small changes of each other, they occupy little more than one.
    for number in 0..3 {
        workspace.write("site/last", format!("{number}"));
        workspace.run("push site --wait 1m");
    }
    wait_for_space(largest * 11 / 4).await;
    eventually("the peer has freed the space", async || stored_bytes(peer.dir()) <= largest * 7 / 4).await;
    workspace.run("rm site --force");
    wait_for_space(0).await;
    wait_until_deleted(&peer, &workspace).await;
}

async fn wait_until_deleted(peer: &Node, workspace: &Workspace) {
    let polling = Polling::start();
    loop {
        let stored = files_in(&peer.dir().join("contents")).into_values().filter(|(_, bytes)| *bytes > 0);
        let left: Vec<_> = stored.chain(files_in(&workspace.path(".live.blobs")).into_values()).collect();
        if left.is_empty() {
            return;
        }
        assert!(polling.has_time(), "the peer has not deleted {left:#?}");
        polling.pause().await;
    }
}

/// Returns the response of `GET /chunks` for a manifest that was built from the whole content.
fn chunk_list(content: &[u8]) -> Vec<u8> {
    let mut scanner = Scanner::default();
    scanner.push(content).unwrap();
    let built = scanner.finish(ContentHash([0; 32])).unwrap();
    let manifest = Manifest::from_bytes(built.name, &built.bytes).unwrap();
    chunks(&manifest).map(|chunk| chunk.hash.0).collect::<BTreeSet<_>>().into_iter().flatten().collect()
}

/// Does to the live release what a service or an operator might.
fn damage_release(workspace: &Workspace, kind: u64, rng: &mut Rng) {
    let path = workspace.path("live").join(PLACED);
    let file = File::options().write(true).open(&path).unwrap();
    let offset = rng.below(PLACED_BYTES - 100);
    match kind {
        0 => fs::remove_file(path).unwrap(),
        1 => file.set_len(offset).unwrap(),
        2 => fs::remove_dir_all(workspace.path("live").canonicalize().unwrap()).unwrap(),
        3 => fs::remove_dir_all(workspace.path(".live.blobs")).unwrap(),
        _ => file.write_all_at(b"edited by the service", offset).unwrap(),
    }
}

fn edit(workspace: &Workspace, kind: u64, rng: &mut Rng) {
    let files = files_in(&workspace.path("site")).into_values().map(|(path, _)| path);
    // The large files must keep their names.
    let may_edit = |path: &PathBuf| kind > 1 || !path.starts_with(workspace.path("site/large"));
    let files: BTreeSet<PathBuf> = files.filter(|path| !path.is_symlink() && may_edit(path)).collect();
    let file = rng.pick(files).unwrap();
    let large = workspace.path("site").join(rng.pick(["large/a", "large/b", PLACED]).unwrap());
    let new = workspace.path(&format!(
        "site/d{}/{}{}",
        rng.below(10),
        "long".repeat(30 * usize::from(rng.chance(1, 2))),
        rng.any()
    ));
    let len = usize::try_from(rng.below(40_000)).unwrap();
    let bytes = random_bytes(rng.any(), len);
    match kind {
        0 => fs::remove_file(file).unwrap(),
        1 => fs::rename(file, new).unwrap(),
        2 => fs::write(new, bytes).unwrap(),
        3 => symlink("target", new).unwrap(),
        4 => fs::set_permissions(file, Permissions::from_mode(0o700)).unwrap(),
        5 => fs::write(&file, [fs::read(&file).unwrap(), bytes].concat()).unwrap(),
        6 => edit_in_place(&large, &vec![0; 600_000], rng.below(2 << 20)),
        7 => edit_in_place(&large, &random_bytes(rng.any(), 900_000), rng.below(2 << 20)),
        _ => edit_in_place(&file, &rng.any().to_be_bytes(), 0),
    }
}
