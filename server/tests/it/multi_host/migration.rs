//! `grapevine migrate`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use grapevine_testbed::fleet::{Fleet, form};
use grapevine_testbed::node::Node;
use reqwest::Method;
use serde_json::{Value, json};
use shared::wire::accounts::UserRole;
use shared::wire::rest::FileOut;

use crate::access::add_user_with_token;
use crate::multi_host::refusals::assert_refused;
use crate::multi_host::{Storage, random_bytes, run};
use crate::support::app::assert_problem;

fn snapshot(dir: &Path) -> BTreeMap<PathBuf, blake3::Hash> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let hashes = |path: PathBuf| {
        if path.is_dir() { snapshot(&path) } else { [(path.clone(), blake3::hash(&fs::read(path).unwrap()))].into() }
    };
    paths.flat_map(hashes).collect()
}

/// Fills a server with each kind of row. Returns a file with two versions and a large file.
async fn fill(host: &Fleet, large: &[u8]) -> [FileOut; 2] {
    let file = host.replace(&host.upload("Größe.txt", b"one").await, b"two").await;
    let share = host.request(Method::POST, &format!("/shares/{}", file.id)).json(&json!({ "target_user_id": "bob" }));
    let keyed = host.request(Method::POST, "/files").header("Idempotency-Key", "k").multipart(form("keyed", b""));
    let delete = host.request(Method::DELETE, &format!("/files/{}", host.upload("gone", b"gone").await.id));
    for request in [share, keyed, delete.header("If-Match", "*")] {
        request.send().await.unwrap().error_for_status().unwrap();
    }
    [file, host.upload("large", large).await]
}

#[tokio::test(flavor = "multi_thread")]
async fn migrated_server_serves_its_versions_from_shared_storage() {
    let storage = Storage::new();
    let mut host = Fleet::cluster(0, &[]);
    let file = host.replace(&host.upload("notes", b"one").await, b"two").await;
    host.server.stop();

    let done = run(&["migrate", "--data-dir", host.server.dir().to_str().unwrap()], &storage.variables());
    assert_eq!(done.status, Some(0), "{done:?}");
    assert_eq!([storage.count("versions"), storage.bucket.blobs().len()], [2, 2]);

    fs::remove_dir_all(host.server.dir().join("contents")).unwrap();
    host.server.variables = storage.variables();
    host.server.restart();
    assert_eq!(host.download(&file.id).await, b"two");
    assert_eq!(host.download(&format!("{}?version=1", file.id)).await, b"one");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn migration_resumes_copies_everything_and_leaves_the_source_unchanged() {
        let (storage, mut host, content) = (Storage::new(), Fleet::cluster(0, &[]), random_bytes(1, 9 << 20));
        let [file, large] = fill(&host, &content).await;
        let (dir, variables) = (host.server.dir().to_owned(), storage.variables());
        let (peer_dir, token) = (host.peer_dir(), add_user_with_token(&dir, "alice", UserRole::Admin));
        let [migrate, serve] = ["migrate", "serve"].map(|command| [command, "--data-dir", dir.to_str().unwrap()]);
        assert_refused(&migrate, &variables, "in use by another process");
        host.server.stop();
        assert_refused(&serve, &variables, "grapevine migrate");

        let blob = dir.join("contents").join(&large.content_hash);
        fs::write(&blob, vec![1; content.len()]).unwrap();
        let failed = run(&migrate, &variables);
        assert!(failed.status == Some(1) && failed.stderr.contains(&large.id), "{failed:?}");
        assert_refused(&serve, &variables, "migration into the database is incomplete");
        fs::write(&blob, &content).unwrap();
        let (before, copied) = (snapshot(&dir), storage.count("objects WHERE content IS NOT NULL"));
        for uploaded in [4 - copied, 0] {
            let done = run(&migrate, &variables);
            let summary = format!("Migrated 3 files, 4 blobs ({uploaded} uploaded by this run) and 2 users.");
            assert!(done.status == Some(0) && done.stdout.contains(&summary), "{done:?}");
        }
        assert_eq!(snapshot(&dir), before);

        // A later change to the accounts would be lost.
        let accounts = fs::read(dir.join("users.json")).unwrap();
        add_user_with_token(&dir, "late", UserRole::User);
        assert_refused(&serve, &variables, "changes that the database lacks");
        assert_refused(&migrate, &variables, "already in use");
        fs::write(dir.join("users.json"), accounts).unwrap();

        host.server.variables = variables;
        host.server.restart();
        let get = async |path: String| {
            host.request(Method::GET, &path).bearer_auth(&token).send().await.unwrap().error_for_status().unwrap()
        };
        assert_problem(host.request(Method::GET, "/files").send().await.unwrap(), 401, "no-token").await;
        assert_eq!(get(format!("/files/{}?version=1", file.id)).await.text().await.unwrap(), "one");
        assert_eq!(
            get("/files?name=GRÖ".to_owned()).await.json::<Vec<FileOut>>().await.unwrap()[0].updated_at,
            file.updated_at
        );
        assert_eq!(get(format!("/shares/{}", file.id)).await.json::<Vec<Value>>().await.unwrap().len(), 1);
        let keyed = host.request(Method::POST, "/files").bearer_auth(&token).header("Idempotency-Key", "k");
        assert_eq!(keyed.multipart(form("keyed", b"")).send().await.unwrap().headers()["idempotency-replayed"], "true");
        let _peer = Node::peer(peer_dir, "web", &[]);
        let rollout: Value = get(format!("/files/{}/rollout?wait=50s", large.id)).await.json().await.unwrap();
        assert_eq!(rollout["complete"], true);
        storage.wait_until_tidy(1).await;

        let mut other = Fleet::open(0, &[]);
        other.upload("other", b"other").await;
        other.server.stop();
        assert_refused(
            &["migrate", "--data-dir", other.server.dir().to_str().unwrap()],
            &storage.variables(),
            "already in use",
        );
    }
}
