//! Storage backends for the store conformance suite. Implement [`Place`] to run the suite against a new backend.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use server::hub::Hub;
use server::store::{Store, StoreConfig};
use shared::ids::ContentHash;
use tempfile::TempDir;

/// Environment variable that passes the store's location to the writer process.
const PLACE: &str = "GRAPEVINE_TEST_STORE";
/// Prefix that separates the writer's acknowledgements from test harness output.
const SAYS: &str = "done: ";

/// Number of versions retained per file.
pub(crate) const KEPT_VERSIONS: usize = 3;

/// The storage behind one store, with hooks to inspect and damage it.
pub(crate) trait Place {
    /// Creates empty storage.
    fn new() -> Self;

    /// Attaches to storage that another process created.
    fn named(name: OsString) -> Self;

    /// The name that another process can pass to [`Self::named`].
    fn name(&self) -> &OsStr;

    /// Opens the store, which must not be open elsewhere.
    async fn open(&self) -> Store;

    /// Whether the blob is stored and not quarantined.
    fn holds(&self, content: ContentHash) -> bool;

    /// Number of incomplete uploads.
    fn on_their_way(&self) -> usize;

    /// Writes an unreferenced blob, as a crash before the commit would leave it.
    fn put(&self, bytes: &[u8]);

    /// Deletes a blob.
    fn lose(&self, content: ContentHash);

    /// Truncates a blob to half its length.
    fn cut(&self, content: ContentHash);

    /// Flips a bit in a blob.
    fn damage(&self, content: ContentHash);
}

/// A local directory with an `SQLite` catalogue and blob files.
pub(crate) struct Folder {
    dir: PathBuf,
    /// Deletes the directory on drop, in the process that created it.
    _own: Option<TempDir>,
}

impl Folder {
    fn path(&self, content: ContentHash) -> PathBuf {
        self.dir.join("contents").join(content.to_string())
    }

    fn change(&self, content: ContentHash, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = fs::read(self.path(content)).unwrap();
        change(&mut bytes);
        fs::write(self.path(content), bytes).unwrap();
    }
}

impl Place for Folder {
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

    fn holds(&self, content: ContentHash) -> bool {
        self.path(content).exists()
    }

    fn on_their_way(&self) -> usize {
        fs::read_dir(self.dir.join("contents/tmp")).unwrap().count()
    }

    fn put(&self, bytes: &[u8]) {
        fs::write(self.path(ContentHash(*blake3::hash(bytes).as_bytes())), bytes).unwrap();
    }

    fn lose(&self, content: ContentHash) {
        fs::remove_file(self.path(content)).unwrap();
    }

    fn cut(&self, content: ContentHash) {
        self.change(content, |bytes| bytes.truncate(bytes.len() / 2));
    }

    fn damage(&self, content: ContentHash) {
        self.change(content, |bytes| bytes[0] ^= 1);
    }
}

/// Returns the storage to write to if this is the writer process.
pub(crate) fn to_write_to<P: Place>() -> Option<P> {
    std::env::var_os(PLACE).map(P::named)
}

/// Reports an acknowledged change from the writer process to its parent.
pub(crate) fn say(done: &str) {
    // One write per line, so that SIGKILL cannot truncate it.
    println!("\n{SAYS}{done}");
}

/// Reruns the current test as a writer process and kills it after `count` acknowledgements. Returns all that it
/// reported.
pub(crate) fn write_and_be_killed(place: &impl Place, count: usize) -> Vec<String> {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", &super::rerun::current_test(), "--nocapture"])
        .env(PLACE, place.name())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
    let mut done = Vec::new();
    for line in lines {
        done.extend(line.strip_prefix(SAYS).map(str::to_owned));
        if done.len() == count {
            child.kill().unwrap();
        }
    }
    child.wait().unwrap();
    assert!(done.len() >= count, "the writer exited before it was killed: {done:?}");
    done
}
