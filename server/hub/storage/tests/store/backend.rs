//! Storage backends for the store conformance suite. Implement [`Backend`] to run the suite against a new backend.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use grapevine_base::events::Hub;
use grapevine_storage::store::{Store, StoreConfig};
use shared::ids::ContentHash;
use tempfile::TempDir;

/// Environment variable that passes the store's location to the writer process.
const STORE_VAR: &str = "GRAPEVINE_TEST_STORE";
/// Prefix that separates the writer's acknowledgements from test harness output.
const ACK_PREFIX: &str = "done: ";

/// Number of versions retained per file.
pub(crate) const KEPT_VERSIONS: usize = 3;

/// The storage behind one store, with hooks to inspect and damage it.
pub(crate) trait Backend {
    fn new() -> Self;

    /// Attaches to storage that another process created.
    fn named(name: OsString) -> Self;

    /// The name that another process can pass to [`Self::named`].
    fn name(&self) -> &OsStr;

    /// Opens the store, which must not be open elsewhere.
    async fn open(&self) -> Store;

    /// Whether the blob is stored and not quarantined.
    fn has_blob(&self, content: ContentHash) -> bool;

    fn incomplete_uploads(&self) -> usize;

    fn quarantined_blobs(&self) -> usize;

    /// Writes an unreferenced blob, as a power failure before the commit would leave it.
    fn put(&self, bytes: &[u8]);

    fn remove_blob(&self, content: ContentHash);

    /// Truncates a blob to half its length.
    fn truncate_blob(&self, content: ContentHash);

    /// Flips a bit in a blob.
    fn corrupt_blob(&self, content: ContentHash);
}

/// A local directory with an `SQLite` catalogue and blob files.
pub(crate) struct DirectoryBackend {
    dir: PathBuf,
    /// Deletes the directory on drop, in the process that created it.
    _own: Option<TempDir>,
}

impl DirectoryBackend {
    fn path(&self, content: ContentHash) -> PathBuf {
        self.dir.join("contents").join(content.to_string())
    }

    fn change(&self, content: ContentHash, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = fs::read(self.path(content)).unwrap();
        change(&mut bytes);
        fs::write(self.path(content), bytes).unwrap();
    }
}

impl Backend for DirectoryBackend {
    fn new() -> Self {
        let own = tempfile::tempdir().unwrap();
        Self { dir: own.path().to_owned(), _own: Some(own) }
    }

    fn named(name: OsString) -> Self {
        Self { dir: name.into(), _own: None }
    }

    fn name(&self) -> &OsStr {
        self.dir.as_os_str()
    }

    async fn open(&self) -> Store {
        let config = StoreConfig { keep_versions: KEPT_VERSIONS as u64, ..StoreConfig::default() };
        Store::open(&self.dir, config, Hub::new(10, true)).await.unwrap()
    }

    fn has_blob(&self, content: ContentHash) -> bool {
        self.path(content).exists()
    }

    fn incomplete_uploads(&self) -> usize {
        fs::read_dir(self.dir.join("contents/tmp")).unwrap().count()
    }

    fn quarantined_blobs(&self) -> usize {
        fs::read_dir(self.dir.join("contents/lost")).map_or(0, Iterator::count)
    }

    fn put(&self, bytes: &[u8]) {
        fs::write(self.path(ContentHash(*blake3::hash(bytes).as_bytes())), bytes).unwrap();
    }

    fn remove_blob(&self, content: ContentHash) {
        fs::remove_file(self.path(content)).unwrap();
    }

    fn truncate_blob(&self, content: ContentHash) {
        self.change(content, |bytes| bytes.truncate(bytes.len() / 2));
    }

    fn corrupt_blob(&self, content: ContentHash) {
        self.change(content, |bytes| bytes[0] ^= 1);
    }
}

/// Returns the storage to write to if this is the writer process.
pub(crate) fn writer_backend<P: Backend>() -> Option<P> {
    std::env::var_os(STORE_VAR).map(P::named)
}

/// Reports an acknowledged change from the writer process to its parent.
pub(crate) fn report_ack(done: &str) {
    // One write per line, so that SIGKILL cannot truncate it.
    println!("\n{ACK_PREFIX}{done}");
}

/// Reruns the current test as a writer process and kills it after `count` acknowledgements. Returns all that it
/// reported.
pub(crate) fn run_and_kill_writer(backend: &impl Backend, count: usize) -> Vec<String> {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", std::thread::current().name().unwrap(), "--nocapture"])
        .env(STORE_VAR, backend.name())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
    let mut done = Vec::new();
    for line in lines {
        done.extend(line.strip_prefix(ACK_PREFIX).map(str::to_owned));
        if done.len() == count {
            child.kill().unwrap();
        }
    }
    child.wait().unwrap();
    assert!(done.len() >= count, "the writer exited before it was killed: {done:?}");
    done
}
