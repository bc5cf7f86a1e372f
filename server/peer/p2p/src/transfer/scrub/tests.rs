//! Scrubs real files in virtual time.

use std::fs;
use std::os::unix::fs::FileExt as _;

use grapevine_blob::manifests;
use shared::rng::Rng;
use tempfile::TempDir;

use super::*;

const MIB: usize = 1 << 20;

/// One blob, hard-linked into the directories `a` and `b`.
struct Disk {
    root: TempDir,
    content: ContentHash,
}

impl Disk {
    fn new(len: usize) -> Self {
        let mut rng = Rng::from_seed(1);
        let bytes: Vec<u8> = std::iter::repeat_with(|| rng.any().to_le_bytes()).flatten().take(len).collect();
        let disk = Self { root: tempfile::tempdir().unwrap(), content: ContentHash(*blake3::hash(&bytes).as_bytes()) };
        fs::write(disk.root.path().join("blob"), bytes).unwrap();
        for dir in disk.dirs() {
            fs::create_dir(&dir).unwrap();
            fs::hard_link(disk.root.path().join("blob"), dir.join(disk.content.to_string())).unwrap();
            manifests::create(&dir, disk.content).unwrap();
        }
        disk
    }

    fn dirs(&self) -> [PathBuf; 2] {
        ["a", "b"].map(|name| self.root.path().join(name))
    }

    fn corrupt_end_of(&self, path: &str) {
        let file = fs::File::options().write(true).open(self.root.path().join(path)).unwrap();
        file.write_all_at(b"rot", file.metadata().unwrap().len() - 3).unwrap();
    }

    /// Scrubs at 1 MiB/s as a new process would, and returns the number of directories that get a report.
    async fn scrub_for(&self, seconds: u64) -> usize {
        let (blobs, token) = (SharedBlobs::default(), CancellationToken::new());
        for dir in self.dirs() {
            blobs.add(&dir);
        }
        let data_dir = self.root.path().to_owned();
        let config = ScrubConfig { data_dir, interval: Duration::from_hours(1), bytes_per_second: 1 << 20 };
        tokio::join!(run(config, blobs.clone(), None, token.clone()), async {
            sleep(START_DELAY + Duration::from_secs(seconds) + Duration::from_millis(500)).await;
            token.cancel();
        });
        self.dirs().iter().map(|dir| blobs.damage.take(dir).len()).sum()
    }
}

#[tokio::test(start_paused = true)]
async fn rate_limited_pass_resumes_within_a_blob_and_reads_hard_links_once() {
    let disk = Disk::new(7 * MIB);
    disk.corrupt_end_of("blob");
    assert_eq!(disk.scrub_for(2).await, 0);
    assert_eq!(disk.scrub_for(3).await, 2);
    assert_eq!(disk.scrub_for(0).await, 2, "unrepaired damage was forgotten");
}

#[tokio::test(start_paused = true)]
async fn next_pass_waits_for_the_interval_across_restarts() {
    let disk = Disk::new(100);
    assert_eq!(disk.scrub_for(1).await, 0);
    disk.corrupt_end_of("blob");
    assert_eq!(disk.scrub_for(60).await, 0);
    assert_eq!(disk.scrub_for(3600).await, 2);
}

#[tokio::test(start_paused = true)]
async fn malformed_or_future_checkpoint_starts_a_pass() {
    let disk = Disk::new(100);
    disk.corrupt_end_of("blob");
    for text in ["", "position x", "started 99999999999999"] {
        fs::write(disk.root.path().join(CHECKPOINT_FILE), text).unwrap();
        assert_eq!(disk.scrub_for(1).await, 2, "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn corrupt_manifest_is_rebuilt_without_a_report() {
    let disk = Disk::new(2 * MIB);
    let [corrupt, intact] = ["a", "b"].map(|dir| format!("{dir}/manifests/{}", disk.content));
    disk.corrupt_end_of(&corrupt);
    assert_eq!(disk.scrub_for(9).await, 0);
    let read = |path| fs::read(disk.root.path().join(path)).unwrap();
    assert_eq!(read(corrupt), read(intact));
}
