//! PostgreSQL and S3 as a backend of the conformance suite.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use grapevine_backends::s3::S3;
use grapevine_base::events::Hub;
use grapevine_storage::installation::Installation;
use grapevine_storage::store::multi_host::{CACHE_DIR, SharedConfig};
use grapevine_storage::store::{Store, StoreConfig};
use grapevine_testbed::postgres::{Database, Postgres};
use grapevine_testbed::seaweed::{Bucket, Seaweed};
use shared::ids::ContentHash;
use tempfile::TempDir;

use crate::backend::{Backend, KEPT_VERSIONS};

pub(crate) struct SharedBackend {
    name: OsString,
    dir: PathBuf,
    database: Database,
    bucket: Bucket,
    /// Deletes the directory on drop, in the process that created it.
    _own: Option<TempDir>,
}

impl SharedBackend {
    fn key(&self, content: ContentHash) -> Option<String> {
        self.database.query(&format!("SELECT key FROM objects WHERE content = '{content}'")).pop()
    }

    /// Replaces or deletes a blob's object, and deletes its cached copy, which would hide the change.
    fn change(&self, content: ContentHash, change: impl FnOnce(Vec<u8>) -> Option<Vec<u8>>) {
        let key = self.key(content).unwrap();
        match change(self.bucket.read(&key).unwrap()) {
            Some(bytes) => self.bucket.write(&key, &bytes),
            None => self.bucket.delete(&key),
        }
        fs::remove_file(self.dir.join(CACHE_DIR).join(content.to_string())).unwrap();
    }
}

impl Backend for SharedBackend {
    fn new() -> Self {
        let (database, bucket) = (Postgres::shared().create_database(), Seaweed::shared().create_bucket());
        let own = tempfile::tempdir().unwrap();
        let location = (own.path(), database.port, database.name, bucket.s3_port, bucket.filer_port, bucket.name);
        let backend = Self::named(serde_json::to_string(&location).unwrap().into());
        Self { _own: Some(own), ..backend }
    }

    fn named(name: OsString) -> Self {
        let (dir, port, database, s3_port, filer_port, bucket) =
            serde_json::from_slice(name.as_encoded_bytes()).unwrap();
        let (database, bucket) = (Database { port, name: database }, Bucket { s3_port, filer_port, name: bucket });
        Self { name, dir, database, bucket, _own: None }
    }

    fn name(&self) -> &OsStr {
        &self.name
    }

    async fn open(&self) -> Store {
        let pool = grapevine_backends::postgres::Postgres::new(&self.database.url()).unwrap();
        let bucket = S3::new(&self.bucket.url(), self.bucket.variables()).unwrap();
        let installation = Installation::new(Arc::new(pool), Arc::new(bucket));
        let shared = SharedConfig { installation, cache_bytes: u64::MAX, retention: Duration::ZERO };
        let config = StoreConfig { keep_versions: KEPT_VERSIONS as u64, ..StoreConfig::default() };
        Store::open_shared(&self.dir, config, shared, self.database.url(), Hub::new(10, true)).await.unwrap()
    }

    fn has_blob(&self, content: ContentHash) -> bool {
        self.key(content).is_some_and(|key| self.bucket.read(&key).is_some())
    }

    fn incomplete_uploads(&self) -> usize {
        fs::read_dir(self.dir.join(CACHE_DIR).join("tmp")).unwrap().count()
    }

    /// Counts the objects that garbage collection would never find.
    fn quarantined_blobs(&self) -> usize {
        let known = self.database.query("SELECT key FROM objects");
        self.bucket.blobs().iter().filter(|key| !known.contains(key)).count()
    }

    fn put(&self, bytes: &[u8]) {
        self.bucket.write("blobs/orphan", bytes);
    }

    fn remove_blob(&self, content: ContentHash) {
        self.change(content, |_bytes| None);
    }

    fn truncate_blob(&self, content: ContentHash) {
        self.change(content, |bytes| Some(bytes[..bytes.len() / 2].to_vec()));
    }

    fn corrupt_blob(&self, content: ContentHash) {
        self.change(content, |bytes| Some([&[bytes[0] ^ 1], &bytes[1..]].concat()));
    }
}
