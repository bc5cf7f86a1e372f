//! Blobs in the bucket and in each host's cache.

use std::fs;

use grapevine_control::wire::readiness::ReadyOut;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::process::applied;
use grapevine_testbed::proxy::Interruption;
use grapevine_testbed::wait::{eventually, wait_for};
use reqwest::Method;
use shared::wire::condition::Condition;
use shared::wire::fleet::RolloutState;
use shared::wire::rest::FileOut;

use crate::multi_host::{Storage, begin_upload, download, random_bytes};
use crate::swarm::partial_bytes;

/// More than one multipart part.
const LARGE: usize = 9 << 20;

fn cached(host: &Fleet, file: &FileOut) -> std::path::PathBuf {
    host.server.dir().join("cache").join(&file.content_hash)
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn cold_host_seeds_peers_and_clients_with_one_download() {
        let storage = Storage::new();
        let [mut a, b] = storage.two_hosts(&[]);
        let dirs = [a.peer_dir(), a.peer_dir(), a.peer_dir()];
        // Zeros at a part boundary and at the end are holes in the temporary file.
        let content = [random_bytes(1, 7 << 20), vec![0; 2 << 20], random_bytes(2, 1000), vec![0; 1 << 20]].concat();
        let file = a.upload("large", &content).await;
        eventually("the change has left the outbox", async || storage.count("outbox") == 0).await;
        a.server.kill();
        assert!(!cached(&b, &file).exists());

        let before = storage.bucket_proxy.response_bytes();
        let peers = dirs.map(|dir| Node::peer(dir, "web", &["--peer", &b.server.addr]));
        let range =
            b.request(Method::GET, &format!("/files/{}", file.id)).header("Range", "bytes=9437180-9437189").send();
        let (range, whole) = tokio::join!(range, download(&b, &file));
        assert!(whole == content && range.unwrap().bytes().await.unwrap() == content[9_437_180..=9_437_189]);
        b.wait_for_rollout(&file, |rollout| rollout.done as usize == peers.len()).await;
        let read = storage.bucket_proxy.response_bytes() - before;
        assert!(
            (content.len()..content.len() * 12 / 10).contains(&usize::try_from(read).unwrap()),
            "read {read} bytes"
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn cold_host_serves_chunks_as_they_arrive_and_survives_a_broken_download() {
        let storage = Storage::new();
        let host = storage.first_host(&[]);
        let content = random_bytes(1, LARGE);
        let file = host.upload("large", &content).await;
        fs::remove_file(cached(&host, &file)).unwrap();
        host.server.process().wait_for_log(applied(&file.id));
        let interruption = storage.bucket_proxy.interrupt("GET", Interruption::Response(LARGE / 4 * 3));
        let peer = host.peer("web", &[]);
        interruption.meanwhile(|| {
            wait_for("the peer has half of the blob", || partial_bytes(&peer) >= LARGE as u64 / 2);
            assert!(!cached(&host, &file).exists());
        });
        peer.wait_for_file(&file, &content);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn evicted_and_damaged_copies_are_downloaded_again() {
        let storage = Storage::with_short_timers();
        let host = storage.first_host(&["--cache-bytes", "1MB"]);
        let [old, new] = [1, 2].map(|seed| random_bytes(seed, 600_000));
        let (evicted, kept) = (host.upload("old", &old).await, host.upload("new", &new).await);
        eventually("the older blob is evicted", async || !cached(&host, &evicted).exists()).await;
        fs::write(cached(&host, &kept), vec![1; new.len()]).unwrap();
        assert!(download(&host, &kept).await == new);

        fs::write(cached(&host, &kept), vec![1; new.len()]).unwrap();
        let _peer = host.peer("web", &[]);
        for file in [&evicted, &kept] {
            host.wait_for_states(file, &[("web", RolloutState::Done)]).await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn damaged_object_is_never_served_and_is_repaired_from_a_peer() {
        let storage = Storage::new();
        let host = storage.first_host(&[]);
        let (mut peer, content) = (host.peer("web", &[]), random_bytes(1, 600_000));
        let file = host.upload("a", &content).await;
        host.wait_for_states(&file, &[("web", RolloutState::Done)]).await;
        peer.stop();
        storage.bucket.write(&storage.bucket.blobs()[0], &vec![1; content.len()]);
        fs::remove_file(cached(&host, &file)).unwrap();
        assert_eq!(host.request(Method::GET, &format!("/files/{}", file.id)).send().await.unwrap().status(), 500);
        let is_bad =
            |ready: &ReadyOut| ready.conditions.iter().any(|condition| condition.name == Condition::BadContents);
        host.wait_for("/ready", is_bad).await;

        peer.restart();
        host.wait_for("/ready", |ready| !is_bad(ready)).await;
        // The bucket also looks tidy before the repaired copy is uploaded.
        let is_intact = |key: &String| storage.bucket.read(key).as_ref() == Some(&content);
        eventually("the bucket has the repaired copy", async || storage.bucket.blobs().iter().any(is_intact)).await;
        storage.wait_until_tidy(1).await;
        assert_eq!(storage.bucket.read(&storage.bucket.blobs()[0]), Some(content));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn uploads_of_a_lost_client_and_a_killed_host_are_aborted() {
        let storage = Storage::with_short_timers();
        let [mut a, b] = storage.two_hosts(&[]);
        let (_on_killed_host, abandoned) = (begin_upload(&a, "a", LARGE).await, begin_upload(&b, "b", LARGE).await);
        let has_begun =
            async || storage.count("objects WHERE upload_id IS NOT NULL") == 2 && storage.bucket.open_uploads() == 2;
        eventually("both multipart uploads have begun", has_begun).await;
        a.server.kill();
        drop(abandoned);
        storage.wait_until_tidy(1).await;
        assert_eq!(storage.bucket.blobs(), Vec::<String>::new());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn object_of_a_deleted_file_is_retained_for_over_a_week() {
        let storage = Storage::new();
        let mut variables = storage.variables();
        variables.retain(|(name, _)| name != "GRAPEVINE_BLOB_RETENTION");
        let host = Fleet::start_with(tempfile::tempdir().unwrap(), false, 0, &[], variables);
        for _ in 0..3 {
            host.request(Method::PUT, "/names/a").body("one").send().await.unwrap().error_for_status().unwrap();
        }
        // The duplicates are not retained.
        storage.wait_until_tidy(1).await;
        let delete = host.request(Method::DELETE, "/names/a").header("If-Match", "*");
        delete.send().await.unwrap().error_for_status().unwrap();
        eventually("garbage collection has run", async || storage.count("forgotten") == 0).await;
        assert_eq!(
            (storage.count("objects WHERE delete_after > now() + interval '7 days'"), storage.bucket.blobs().len()),
            (1, 1)
        );
        storage.database.query("UPDATE objects SET delete_after = now()");
        storage.wait_until_tidy(1).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn host_on_a_copy_of_the_database_does_not_delete_newer_objects() {
        let storage = Storage::new();
        let host = Fleet::start_with(tempfile::tempdir().unwrap(), false, 0, &[], storage.variables());
        host.upload("before", b"before").await;
        let copy = Storage { bucket: storage.bucket.clone(), ..Storage::with_short_timers() };
        storage.database.copy_to(&copy.database);
        // This upload uses a key that the copy still lists as leased.
        host.upload("after", b"after").await;
        let _drill = Fleet::start_with(tempfile::tempdir().unwrap(), false, 0, &[], copy.variables());
        eventually("the copied leases have ended", async || copy.count("objects WHERE content IS NULL") == 0).await;
        storage.wait_until_tidy(1).await;
    }
}
