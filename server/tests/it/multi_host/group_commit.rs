//! Concurrent uploads that share a transaction.

use futures_util::future::join_all;
use grapevine_testbed::wait::eventually;
use serde_json::Value;
use shared::wire::fleet::RolloutState;
use shared::wire::rest::FileOut;

use crate::multi_host::{Storage, download};

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn concurrent_uploads_commit_together_and_pass_blocked_ones() {
        let storage = Storage::new();
        let [a, b] = storage.two_hosts(&[]);
        let _peer = a.peer("web", &[]);
        let mut lock = storage.database.hold_lock(&format!("content {}", blake3::hash(b"blocked")));
        let wait_for_locks = async |granted: bool, count: usize| {
            let locks = format!(
                "pg_locks l JOIN pg_database d ON d.oid = l.database
             WHERE locktype = 'advisory' AND datname = current_database() AND granted = {granted}"
            );
            eventually("the lock is requested", async || {
                tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                storage.count(&locks) == count
            })
            .await;
        };
        wait_for_locks(true, 1).await;
        // Two blocked uploads take both of the host's turns, so that the later ones gather.
        let second = async {
            wait_for_locks(false, 1).await;
            a.upload("second", b"blocked").await
        };
        let burst = async {
            wait_for_locks(false, 2).await;
            let upload = async |number: u8| a.upload(&number.to_string(), &[number % 4]).await;
            let files = join_all((0..16).map(upload)).await;
            assert!(lock.wait().unwrap().success());
            files
        };
        let (first, second, files) = tokio::join!(a.upload("first", b"blocked"), second, burst);

        assert!(storage.count("(SELECT DISTINCT xid FROM changes WHERE event IS NOT NULL) commits") < 18);
        assert_eq!(b.get::<Vec<FileOut>>("/files").await.len(), 18);
        for (number, file) in (0_u8..).zip(&files) {
            assert_eq!((&file.filename, download(&b, file).await), (&number.to_string(), vec![number % 4]));
        }
        for file in files.iter().chain([&first, &second]) {
            a.wait_for_states(file, &[("web", RolloutState::Done)]).await;
        }
        for host in [&a, &b] {
            let has_all = |events: &Value| events.to_string().matches("\"file_stored\"").count() == 18;
            host.wait_for("/events?limit=500", has_all).await;
        }
        storage.wait_until_tidy(2).await;
        assert_eq!(storage.bucket.blobs().len(), 5);
    }
}
