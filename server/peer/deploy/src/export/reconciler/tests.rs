//! Drives the reconciler against real directories, with a chosen order of updates and jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use grapevine_base::transfer_policy::{Follow, TransferPolicy};
use shared::gossip::close_reason::Refusal;
use shared::gossip::signatures::Verifier;
use shared::gossip::trust::Trust;
use shared::hybrid_clock::Stamp;
use shared::ids::{ContentHash, ManifestHash, PeerId, Version};
use shared::rng::Rng;
use shared::wire::signed::SignedUpdate;
use tempfile::TempDir;

use super::*;
use crate::hook::Hook;

const CONTENTS: [&str; 4] = ["one", "two", "three", "four"];

fn hash(content: &str) -> ContentHash {
    ContentHash(*blake3::hash(content.as_bytes()).as_bytes())
}

/// Returns a version with one of [`CONTENTS`], or a tombstone.
fn update(file: &str, version: u64, name: &str, content: Option<&str>) -> Arc<FileUpdate> {
    let bare = FileUpdate::injected(file.parse().unwrap(), Version(version), Stamp(version), PeerId([1; 32]));
    let (content, name) = (content.map(hash), name.to_owned());
    let manifest = content.map(|content| ManifestHash(content.0));
    Arc::new(FileUpdate { name, content, manifest, deleted: content.is_none(), ..bare })
}

/// An exporter whose directory `out` and database `state` are inside its blob directory.
struct Machine {
    reconciler: Reconciler,
    queued: BTreeSet<FileId>,
    hook_runs: usize,
    rng: Rng,
    dir: TempDir,
}

impl Machine {
    async fn new() -> Self {
        // Syncing a real disk would dominate the run time.
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        for content in CONTENTS {
            fs::write(dir.path().join(hash(content).to_string()), content).unwrap();
        }
        Self::open(dir).await
    }

    async fn open(dir: TempDir) -> Self {
        let program = Some(Hook { path: "hook".into(), limit: Duration::MAX });
        let config = ExportConfig { state: dir.path().join("state"), folder: Some(dir.path().join("out")), program };
        let policy = TransferPolicy { follow: Follow::Matching("[!x]*".parse().unwrap()), ..TransferPolicy::default() };
        let reconciler = Reconciler::open(&config, Arc::new(Exporter::new(&policy))).await.unwrap();
        Self { reconciler, queued: BTreeSet::new(), hook_runs: 0, rng: Rng::from_seed(1), dir }
    }

    async fn stop(self) -> TempDir {
        self.reconciler.db.close(Duration::from_secs(10)).await;
        // A process that another test is spawning may briefly share the lock.
        let dir = &self.reconciler.dir.as_ref().unwrap().root.dir;
        rustix::fs::flock(dir, rustix::fs::FlockOperation::Unlock).unwrap();
        self.dir
    }

    fn receive(&self, update: &Arc<FileUpdate>, is_held: bool) {
        self.reconciler.exporter.desired.lock().merge(update, None, is_held.then(|| self.dir.path().into()).as_ref());
    }

    /// Runs up to `jobs` queued jobs in random order.
    async fn work(&mut self, jobs: u64) {
        for _ in 0..jobs {
            self.queued.extend(self.reconciler.exporter.desired.lock().take_dirty().into_keys());
            let Some(file) = self.rng.pick(&self.queued).cloned() else { return };
            self.queued.remove(&file);
            let Some(goal) = self.reconciler.exporter.desired.lock().goal(&file) else { continue };
            if let (Some(_), Target::Present(path)) = (self.reconciler.reconcile(&goal).await.unwrap(), goal.target) {
                self.hook_runs += 1;
                self.reconciler.write(&file, move |db, file| state::set_done(db, file, &path, true)).await.unwrap();
            }
        }
    }

    async fn settle(&mut self) {
        self.reconciler.scan().await.unwrap();
        self.work(1000).await;
        assert!(self.queued.is_empty());
    }

    async fn put(&mut self, file: &str, version: u64, name: &str, content: &str) {
        self.receive(&update(file, version, name, Some(content)), true);
        self.settle().await;
    }

    /// Leaves a copy of file `f` as an interrupted export does.
    async fn interrupt(&self, name: &str, content: &str) {
        let path = ExportPath { owner: "_".to_owned(), name: name.to_owned() };
        let copy = FileCopy { path, content: hash(content).to_string() };
        self.reconciler.begin(&"f".parse().unwrap(), copy, true).await.unwrap();
        fs::write(self.path(name), content).unwrap();
    }

    /// Exchanges the export directory with another one, as mounting or unmounting does.
    fn swap_disk(&self) {
        let [out, other, swap] = ["out", "other", "swap"].map(|name| self.dir.path().join(name));
        fs::create_dir_all(&other).unwrap();
        for (from, to) in [(&out, &swap), (&other, &out), (&swap, &other)] {
            fs::rename(from, to).unwrap();
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join("out/_").join(name)
    }

    /// Returns `NAME=CONTENT` for each file, sorted by name.
    fn files(&self) -> Vec<String> {
        let entries = fs::read_dir(self.path("")).into_iter().flatten();
        let names: BTreeSet<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.iter().map(|name| format!("{name}={}", fs::read_to_string(self.path(name)).unwrap())).collect()
    }
}

/// Returns uploads, renames and deletions whose names collide by case, by sanitising and with ID suffixes.
fn random_history(rng: &mut Rng) -> Vec<Arc<FileUpdate>> {
    let names = ["a", "a", "a", "A", "a (f2)", "a (f3)", "a (f3) (f3)", ".b", "_.b", "x-excluded"];
    let change = |version| {
        let (file, name) = (format!("f{}", rng.below(5)), rng.pick(names).unwrap());
        update(&file, version, name, rng.pick(CONTENTS).filter(|_| rng.chance(4, 5)))
    };
    (1..=30).map(change).collect()
}

#[tokio::test]
async fn any_history_gives_the_directory_of_a_newcomer() {
    let seeds = std::env::var("GRAPEVINE_EXPORT_SEEDS").map_or(24, |count| count.parse().unwrap());
    for seed in 0..seeds {
        let mut rng = Rng::from_seed(seed);
        let mut history = random_history(&mut rng);
        let catalogue: BTreeMap<_, _> = history.iter().map(|update| (update.file.clone(), update.clone())).collect();
        let max_delay = rng.pick([1, 8, 100]).unwrap();
        history.sort_by_cached_key(|update| update.version.0 + rng.below(max_delay));
        let mut veteran = Machine::new().await;
        for (step, update) in history.iter().enumerate() {
            veteran.receive(update, rng.chance(3, 4));
            veteran.work(rng.below(4)).await;
            if rng.chance(1, 15) {
                veteran.swap_disk();
            }
            if rng.chance(1, 15) {
                veteran = Machine::open(veteran.stop().await).await;
                history[..step].iter().for_each(|update| veteran.receive(update, rng.chance(3, 4)));
            }
        }
        let mut newcomer = Machine::new().await;
        for machine in [&mut veteran, &mut newcomer] {
            for update in catalogue.values() {
                machine.receive(update, true);
            }
            machine.settle().await;
        }
        assert_eq!(veteran.files(), newcomer.files(), "seed {seed}");
        let selected = catalogue.values().filter(|update| !update.deleted && !update.name.starts_with('x'));
        assert_eq!(newcomer.files().len(), selected.count(), "seed {seed}");
    }
}

#[test]
fn change_affects_few_files_even_if_all_share_a_name() {
    let mut desired = Desired::default();
    let uploads = (0..2000).rev().map(|id| update(&format!("f{id:04}"), 1, "a", Some("one")));
    for change in uploads.chain((0..2000).map(|id| update(&format!("f{id:04}"), 2, "a", None))) {
        desired.merge(&change, None, None);
        assert!(desired.take_dirty().len() <= 2);
    }
}

#[tokio::test]
async fn interrupted_export_is_not_mistaken_for_local_edit() {
    let mut machine = Machine::new().await;
    machine.put("f", 1, "a", "one").await;
    // Simulate a crash after version 2 was swapped in, before version 1 was cleaned up.
    fs::rename(machine.path("a"), machine.path(".grapevine-former a")).unwrap();
    machine.interrupt("a", "two").await;
    machine.interrupt("b", "two").await;
    fs::write(machine.path("a.mine"), "one").unwrap();
    machine.put("f", 3, "a", "three").await;
    assert_eq!(machine.files(), ["a=three", "a.mine=one"]);

    machine.interrupt("c", "four").await;
    fs::write(machine.path(".grapevine-new"), "partial").unwrap();
    let mut machine = Machine::open(machine.stop().await).await;
    machine.receive(&update("f", 5, "a", None), false);
    machine.settle().await;
    assert_eq!(machine.files(), ["a.mine=one"]);
}

#[tokio::test]
async fn local_edits_survive_interrupted_export() {
    let mut machine = Machine::new().await;
    machine.put("f", 1, "a", "one").await;
    fs::write(machine.path(".grapevine-former a"), "edit").unwrap();
    machine.put("f", 2, "a", "two").await;
    fs::write(machine.path("a"), "another").unwrap();
    machine.put("f", 3, "a", "three").await;
    assert_eq!(machine.files(), ["a=three", "a.mine=edit", "a.mine.1=another"]);
}

#[tokio::test]
async fn name_collision_keeps_both_files_and_local_edits() {
    let mut machine = Machine::new().await;
    machine.put("f3", 1, "A", "three").await;
    machine.put("f2", 1, "a", "two").await;
    fs::write(machine.path("a"), "edit").unwrap();
    machine.put("f1", 1, "a", "one").await;
    assert_eq!(machine.files(), ["A (f3)=three", "a=one", "a (f2)=two", "a.mine=edit"]);
}

#[tokio::test]
async fn missing_file_is_restored_without_its_hook() {
    let mut machine = Machine::new().await;
    machine.put("f", 1, "a", "one").await;
    for removed in ["out/_", "out"] {
        fs::remove_dir_all(machine.dir.path().join(removed)).unwrap();
        machine.settle().await;
        assert_eq!(machine.files(), ["a=one"]);
    }
    assert_eq!(machine.hook_runs, 1);
}

#[tokio::test]
async fn incomplete_catalogue_changes_nothing() {
    let mut machine = Machine::new().await;
    machine.put("f1", 2, "a", "two").await;
    machine.put("f2", 1, "a", "three").await;
    let mut machine = Machine::open(machine.stop().await).await;
    machine.put("f2", 1, "a", "three").await;
    machine.put("f1", 1, "a", "one").await;
    assert_eq!(machine.files(), ["a=two", "a (f2)=three"]);
    assert_eq!(machine.hook_runs, 0);
}

/// Trusts only the publisher with this one-byte certificate.
#[derive(Debug)]
struct Trusts(u8);

impl Verifier for Trusts {
    fn check_publisher(&self, certificate: &[u8]) -> Result<(), Refusal> {
        (certificate == [self.0]).then_some(()).ok_or(Refusal::Unsigned)
    }

    fn verify(&self, signed: &SignedUpdate) -> Result<(), Refusal> {
        self.check_publisher(&signed.signature.certificate)
    }
}

#[tokio::test]
async fn only_a_more_trusted_publisher_lowers_the_version() {
    // The trusted publisher; the update's publisher, version and content; the resulting export and hook runs.
    let steps = [
        ("unsigned", 1, None, 10, Some("two"), "a=four", 0),
        ("unsigned deletion", 1, None, 11, None, "a=four", 0),
        ("untrusted", 1, Some(7), 12, Some("two"), "a=four", 0),
        ("signed", 1, Some(1), 3, Some("three"), "a=three", 1),
        ("lagging peer, forged", 1, None, 9, Some("four"), "a=three", 0),
        ("lagging peer, signed", 1, Some(1), 2, Some("two"), "a=three", 0),
        ("rotated, forged", 2, None, 9, Some("four"), "a=three", 0),
        ("rotated, lagging peer", 2, Some(1), 2, Some("two"), "a=three", 0),
        ("re-signed", 2, Some(2), 3, Some("three"), "a=three", 0),
        ("re-signed, lagging peer", 2, Some(2), 2, Some("two"), "a=three", 0),
        ("revoked, same version", 3, Some(3), 3, Some("one"), "a=one", 1),
        ("deleted", 3, Some(3), 8, None, "", 0),
        ("deletion re-signed", 4, Some(4), 8, None, "", 0),
        ("deleted, lagging peer", 4, Some(4), 3, Some("one"), "", 0),
        ("deletion revoked", 5, Some(5), 3, Some("one"), "a=one", 1),
    ];
    for restarts in [false, true] {
        let mut machine = Machine::new().await;
        machine.put("f", 9, "a", "four").await;
        machine.hook_runs = 0;
        for (step, trusted, publisher, version, content, exported, hook_runs) in steps {
            if restarts {
                machine = Machine::open(machine.stop().await).await;
            }
            let update = update("f", version, "a", content);
            machine.reconciler.exporter.change(|desired| {
                desired.trust = Trust::new(Arc::new(Trusts(trusted)));
                desired.merge(&update, publisher.map(|byte: u8| [byte].into()), None);
            });
            machine.receive(&update, true);
            machine.settle().await;
            assert_eq!(machine.files().concat(), exported, "{step}, restarts: {restarts}");
            assert_eq!(std::mem::take(&mut machine.hook_runs), hook_runs, "{step}, restarts: {restarts}");
        }
    }
}

#[tokio::test]
async fn download_from_a_revoked_publisher_is_not_exported_until_signed_again() {
    let mut machine = Machine::new().await;
    let (exporter, update) = (Arc::clone(&machine.reconciler.exporter), update("f", 1, "a", Some("one")));
    exporter.desired.lock().trust = Trust::new(Arc::new(Trusts(1)));
    exporter.desired.lock().merge(&update, Some([1].into()), None);
    exporter.desired.lock().trust = Trust::new(Arc::new(Trusts(2)));
    machine.receive(&update, true);
    machine.settle().await;
    assert_eq!((machine.files().len(), machine.hook_runs), (0, 0));
    exporter.desired.lock().merge(&update, Some([2].into()), None);
    machine.settle().await;
    assert_eq!((machine.files().len(), machine.hook_runs), (1, 1));
}

#[tokio::test]
async fn state_of_release_0_1_0_causes_no_rewrite_or_hook() {
    let export = async |machine: &mut Machine| {
        machine.put("f2", 1, "a", "two").await;
        machine.put("f1", 1, "a", "one").await;
        ["a", "a (f2)"]
            .map(|name| fs::metadata(machine.path(name)).map(|file| (file.ino(), file.ctime_nsec())).unwrap())
    };
    let mut machine = Machine::new().await;
    let before = export(&mut machine).await;
    let dir = machine.stop().await;
    let downgrade = "ALTER TABLE exported DROP COLUMN fingerprint; UPDATE exported SET key = 'a';
                     ALTER TABLE exported DROP COLUMN publisher; DROP TABLE publishers;
                     DROP TABLE roots; DROP TABLE left_behind; DROP INDEX attempts_by_path";
    Connection::open(dir.path().join("state")).unwrap().execute_batch(downgrade).unwrap();
    let mut machine = Machine::open(dir).await;
    assert_eq!(export(&mut machine).await, before);
    assert_eq!(machine.hook_runs, 0);
}

#[tokio::test]
async fn only_a_new_file_needs_no_job_before_its_content_arrives() {
    let machine = Machine::new().await;
    for (version, is_held, jobs) in [(1, false, 0), (1, true, 1), (2, false, 1)] {
        machine.receive(&update("f", version, "a", Some("one")), is_held);
        assert_eq!(machine.reconciler.exporter.desired.lock().take_dirty().len(), jobs, "v{version}, held: {is_held}");
    }
}

#[tokio::test]
async fn corrupt_state_triggers_full_export() {
    let mut machine = Machine::new().await;
    machine.put("f", 1, "a", "one").await;
    let dir = machine.stop().await;
    fs::write(dir.path().join("state"), vec![7; 20_000]).unwrap();
    let mut machine = Machine::open(dir).await;
    machine.put("f", 1, "a", "one").await;
    assert_eq!(machine.files(), ["a=one"]);
    assert_eq!(machine.hook_runs, 1);
}

/// On a case-insensitive file system both spellings exist, and removing the old one would delete the file.
#[test]
fn case_only_rename_moves_the_file_and_removes_nothing() {
    let copy = |name: &str, content| FileCopy {
        path: ExportPath { owner: "_".to_owned(), name: name.to_owned() },
        content: hash(content).to_string(),
    };
    let old = copy("a", "one");
    let record = ExportRecord {
        version: Version(1),
        publisher: None,
        is_done: true,
        copy: Some(old.clone()),
        fingerprint: None,
    };
    let recorded = Recorded { record: Some(record), attempts: Vec::new(), hashes: vec![old.content.clone()] };
    let found = plan::Found { content: Some(old.content), fingerprint: String::new() };
    for content in ["one", "two"] {
        let new = copy("A", content);
        let observed = [&old.path, &new.path].map(|path| (path.clone(), found.clone())).into();
        let mut expected = vec![Action::Move { from: old.path.clone(), to: new.path.clone() }];
        expected.extend((content == "two").then(|| Action::Write { copy: new.clone(), like: None }));
        assert_eq!(plan::export(&update("f", 2, "A", Some(content)), &new, &recorded, &observed).actions, expected);
    }
}
