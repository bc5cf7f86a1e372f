//! Checks that the PostgreSQL database and S3 objects of release 0.2.0 open whole.

use std::fs;
use std::path::Path;

use grapevine_testbed::postgres::Postgres;
use grapevine_testbed::seaweed::{Bucket, Seaweed};
use reqwest::Method;
use serde_json::Value;

use super::installation::Installation;
use super::{Release, V0_2};

fn upload_tree(bucket: &Bucket, root: &Path, dir: &Path) {
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            upload_tree(bucket, root, &path);
        } else {
            bucket.write(path.strip_prefix(root).unwrap().to_str().unwrap(), &fs::read(&path).unwrap());
        }
    }
}

/// Loads the dump and objects of `release` into a new database and bucket, and points its host to them.
pub(super) fn load(release: Release) -> Installation {
    let mut installation = Installation::unpack(release, "postgres/data.tar.gz", "postgres/expected.json");
    let database = Postgres::shared().create_database();
    // A dump can exceed the size limit of an argument.
    let script = installation.path("load.sql");
    fs::write(&script, format!("\\set ON_ERROR_STOP on\n{}", release.read("postgres/dump.sql"))).unwrap();
    database.query(&format!("\\include '{}'", script.display()));

    let bucket = Seaweed::shared().create_bucket();
    upload_tree(&bucket, &installation.path("bucket"), &installation.path("bucket"));
    installation.variables = bucket.variables();
    installation.set("GRAPEVINE_DATABASE_URL", &database.url());
    installation.set("GRAPEVINE_BLOB_URL", &bucket.url());
    installation
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn host_keeps_its_catalogue_and_continues_it() {
        let installation = load(V0_2);
        // `database.json` names the address at which the fixture was written, so this also needs the variable.
        assert!(installation.run("user list --data-dir server").contains("alice"));

        let server = installation.serve();
        installation.assert_served_whole(&server).await;
        let push = server.request("alice", Method::PUT, "/names/app.conf").body("version 3\n");
        let pushed: Value = push.send().await.unwrap().json().await.unwrap();
        assert_eq!(pushed["id"], installation.expected["files"]["app"], "{pushed}");
        assert_eq!(pushed["version"], 3);
        assert_eq!(server.get("alice", "/names/app.conf").await.text().await.unwrap(), "version 3\n");
    }
}
