//! Versions share their objects in the bucket.

use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::proxy::Proxy;
use grapevine_testbed::wait::eventually;
use shared::wire::fleet::MachineState;

use crate::multi_host::{Storage, run};
use crate::small_changes::repair::Versions;
use crate::small_changes::{archive, deploying_peer, model, stored_bytes, write_site};

const MIB: u64 = 1 << 20;

fn bucket_bytes(storage: &Storage) -> u64 {
    storage.bucket.blobs().iter().filter_map(|key| storage.bucket.read(key)).map(|object| object.len() as u64).sum()
}

fn largest_object(storage: &Storage) -> String {
    storage.bucket.blobs().into_iter().max_by_key(|key| storage.bucket.read(key).map(|it| it.len())).unwrap()
}

async fn assert_serves(host: &Fleet, workspace: &Workspace) {
    assert!(host.get_response("/names/site").await.bytes().await.unwrap() == archive(&workspace.path("site")));
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn random_edits_pushes_and_kills_keep_every_version_and_leak_no_object() {
        let storage = Storage::new();
        let [mut a, b] = storage.two_hosts(&["--keep-versions", model::KEPT]);
        model::run(&mut a, Some(&b), async |limit| {
            eventually("the bucket has freed the space", async || {
                if limit == 0 { storage.bucket.blobs().is_empty() } else { bucket_bytes(&storage) <= limit }
            })
            .await;
        })
        .await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn small_change_moves_little() {
        let storage = Storage::new();
        let [a, b] = storage.two_hosts(&["--keep-versions", "1"]);
        let workspace = Workspace::new(&a);
        let push = async |change: &str| {
            workspace.write(change, "new");
            let before = storage.bucket_proxy.request_bytes();
            workspace.run("push site");
            let uploaded = storage.bucket_proxy.request_bytes() - before;
            assert_serves(&b, &workspace).await;
            uploaded
        };
        write_site(&workspace, 4 << 20);
        push("site/first").await;
        assert!(push("site/d2/new").await < MIB);
        assert!(push("site/d3/new").await < MIB);
        assert!(push("site/d3/new").await < MIB);
        eventually("only the packs in use are left", async || bucket_bytes(&storage) < 13 * MIB).await;

        let largest = largest_object(&storage);
        assert_serves(&storage.another_host(&a, &[]), &workspace).await;
        storage.bucket.delete(&largest);
        assert!(push("site/d4/new").await > 10 * MIB, "a missing pack is not inherited");
    }

    #[test]
    fn push_checks_the_packs_that_it_shares_without_a_download() {
        let storage = Storage::new();
        let storage = Storage { bucket_proxy: Proxy::recording(storage.bucket.s3_port), ..storage };
        let host = storage.first_host(&[]);
        let workspace = Workspace::new(&host);
        write_site(&workspace, 4 << 20);
        workspace.run("push site");
        workspace.write("site/new", "new");
        workspace.run("push site");
        let path = storage.bucket.url().replace("s3:/", "");
        let requests = ["GET", "HEAD"].map(|method| storage.bucket_proxy.count(&format!("{method} {path}/blobs/")));
        assert_eq!(requests, [0, 1]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn migration_keeps_the_sharing() {
        let storage = Storage::new();
        let mut host = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&host);
        write_site(&workspace, 4 << 20);
        for number in 0..4 {
            workspace.write(&format!("site/d{number}/new"), "new");
            workspace.run("push site");
        }
        host.server.stop();
        let done = run(&["migrate", "--data-dir", host.server.dir().to_str().unwrap()], &storage.variables());
        assert_eq!(done.status, Some(0), "{done:?}");
        assert!(bucket_bytes(&storage) < stored_bytes(host.server.dir()) + MIB);
        host.server.variables = storage.variables();
        host.server.restart();
        assert_serves(&host, &workspace).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn damage_in_a_shared_object_is_repaired_in_every_version() {
        let storage = Storage::new();
        let mut first = storage.first_host(&[]);
        let workspace = Workspace::new(&first);
        let _peer = deploying_peer(&first, &workspace, &[]).await;
        let versions = Versions::push(&workspace, " --wait 1m");
        let key = largest_object(&storage);
        let mut object = storage.bucket.read(&key).unwrap();
        object[6 << 20] ^= 1;
        storage.bucket.write(&key, &object);
        // This host has nothing in its cache.
        let second = storage.another_host(&first, &[]);
        second.wait_for_machine("web", MachineState::Online).await;
        first.server.stop();
        versions.expect_repair(&second).await;
    }
}
