//! The rules of the commit, on shared storage.

use grapevine_testbed::wait::eventually;

use crate::multi_host::{Storage, begin_upload};
use crate::names::commits;
use crate::support::app::assert_problem;

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn rename_or_deletion_cannot_bypass_a_policy() {
        let storage = Storage::new();
        commits::no_other_file_takes_over_a_staged_name(&storage.first_host(&[])).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn retry_neither_restarts_nor_replaces_a_rollout() {
        let storage = Storage::new();
        commits::retry_leaves_later_changes_alone(&storage.first_host(&[])).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn push_waits_for_a_commit_after_a_proxy_gives_up() {
        let storage = Storage::new();
        let block = async || {
            let psql = storage.database.hold_lock("name alice app");
            let locks = "pg_locks l JOIN pg_database d ON d.oid = l.database
                     WHERE locktype = 'advisory' AND datname = current_database()";
            eventually("the name is locked", async || storage.count(locks) == 1).await;
            psql
        };
        commits::slow_commit_outlasts_a_proxy(&storage.first_host(&[]), block).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn every_host_knows_that_a_request_is_in_progress() {
        let storage = Storage::new();
        let [a, b] = storage.two_hosts(&[]);
        let stalled = begin_upload(&a, "k", 10).await;
        eventually("the key is claimed", async || storage.count("claims") == 1).await;
        assert_problem(b.get_response("/commits/k").await, 409, "key-at-work").await;
        drop(stalled);
        eventually("the key is released", async || b.get_response("/commits/k").await.status() == 404).await;
    }

    #[test]
    fn push_learns_of_a_refusal_before_it_uploads() {
        let storage = Storage::new();
        commits::refused_push_uploads_nothing(&storage.first_host(&[]));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn database_without_outcomes_keeps_its_keys() {
        let storage = Storage::new();
        let execute = |sql: &str| drop(storage.database.query(sql));
        commits::keys_of_release_0_3_0_survive_the_upgrade(&mut storage.first_host(&[]), execute).await;
        // The statement with which a host of any release evicts keys.
        storage.database.query("DELETE FROM idempotency");
        assert_eq!(storage.count("idempotency_outcomes"), 0);
    }
}
