//! A PostgreSQL primary with a streaming standby, and PgBouncer.

use std::net::TcpListener;

use futures_util::future::join_all;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::pgbouncer::PgBouncer;
use grapevine_testbed::postgres::{Database, Postgres};
use grapevine_testbed::wait::eventually;
use reqwest::Method;
use shared::wire::rest::FileOut;

use crate::multi_host::refusals::{assert_new_host_refused, with};
use crate::multi_host::{Storage, try_upload};
use crate::pipeline::catalogue_behind;

const WAITING_COMMITS: &str = "pg_stat_activity WHERE wait_event = 'SyncRep'";

/// Starts a host with the default retention, whose URL lists the database at each of `ports`.
fn host(storage: &Storage, ports: &[u16]) -> Fleet {
    host_with(storage, ports, &[])
}

fn host_with(storage: &Storage, ports: &[u16], flags: &[&str]) -> Fleet {
    let addresses: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let url = storage.database.url().replace(&format!("127.0.0.1:{}", storage.database.port), &addresses.join(","));
    let mut variables = with(storage, "GRAPEVINE_DATABASE_URL", &url);
    variables.retain(|(name, _)| name != "GRAPEVINE_BLOB_RETENTION");
    Fleet::start_with(tempfile::tempdir().unwrap(), false, 0, flags, variables)
}

fn on(server: &Postgres, storage: &Storage) -> Database {
    Database { port: server.port, ..storage.database.clone() }
}

async fn wait_for_writes(host: &Fleet) {
    eventually("an upload succeeds", async || try_upload(host, "probe", b"probe").await.status() == 201).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn host_leaves_a_primary_that_hangs() {
        let primary = Postgres::start(None);
        let storage = Storage::on(&primary);
        let standby = primary.start_standby();
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let host = host(&storage, &[silent.local_addr().unwrap().port(), standby.port, primary.port]);
        let file = host.upload("before", b"before").await;
        eventually("the standby has the file", async || {
            on(&standby, &storage).query("SELECT count(*) FROM pg_tables WHERE tablename = 'files'") == ["1"]
                && on(&standby, &storage).query("SELECT count(*) FROM files") == ["1"]
        })
        .await;

        let _frozen = primary.freeze();
        standby.promote();
        wait_for_writes(&host).await;
        assert_eq!(host.get::<FileOut>(&format!("/files/{}/meta", file.id)).await.content_hash, file.content_hash);
        host.server.process().wait_for_log(format!("primary is 127.0.0.1:{}", standby.port));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn connections_to_a_demoted_server_are_discarded() {
        let server = Postgres::start(None);
        let storage = Storage::on(&server);
        let host = host(&storage, &[server.port]);
        host.upload("before", b"before").await;
        let sessions = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'grapevine' AND backend_start < now() - interval '1 second'";
        server.set("default_transaction_read_only", "on");
        eventually("no connection stays", async || storage.database.query(sessions) == ["0"]).await;
        assert_eq!(try_upload(&host, "refused", b"refused").await.status(), 503);
        server.set("default_transaction_read_only", "off");
        wait_for_writes(&host).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn failover_to_a_lagging_standby_loses_only_the_lag() {
        let mut primary = Postgres::start(None);
        let storage = Storage::on(&primary);
        let [standby_port] = grapevine_testbed::ports::free_ports();
        let first = host(&storage, &[primary.port, standby_port]);
        let deleted = first.upload("deleted", b"deleted").await;
        let copied = first.upload("copied", b"copied").await;
        let mut standby = primary.copy_as_standby(standby_port);
        first.delete(&deleted.id, 1).await;
        first.upload("copy", b"copied").await;
        // Enough to lease another batch of keys.
        for number in 0..32 {
            first.upload("lost", format!("{number}").as_bytes()).await;
        }
        assert_eq!(
            storage
                .count("objects WHERE run IS NULL AND content IS NULL AND delete_after > now() + interval '5 minutes'"),
            1
        );

        primary.crash();
        standby.restart();
        standby.promote();
        let renewed = "SELECT count(*) FROM hosts WHERE seen_in = database_incarnation()";
        eventually("the host has renewed its lease", async || on(&standby, &storage).query(renewed) == ["1"]).await;
        for number in 0..8 {
            first.upload("new", format!("new {number}").as_bytes()).await;
        }
        let second = host(&storage, &[standby_port]);
        assert_eq!(
            [second.download(&deleted.id).await, second.download(&copied.id).await],
            [&b"deleted"[..], b"copied"]
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn recovery_on_one_host_clears_the_condition_on_both() {
        let mut primary = Postgres::start(None);
        let storage = Storage::on(&primary);
        let [standby_port] = grapevine_testbed::ports::free_ports();
        let ports = [primary.port, standby_port];
        let mut first = host(&storage, &ports);
        let contact = format!("127.0.0.1:{}", first.server.port);
        let mut second = host_with(&storage, &ports, &["--peer", &contact]);
        let peers = first.peers(1).await;
        let mut standby = primary.copy_as_standby(standby_port);
        let lost = first.upload("lost", b"lost").await;
        peers[0].wait_for_blob(&lost, b"lost");

        first.server.stop();
        second.server.stop();
        primary.crash();
        standby.restart();
        standby.promote();
        first.server.restart();
        second.server.restart();
        for host in [&first, &second] {
            eventually("the loss is noticed", async || catalogue_behind(host).await.is_some()).await;
        }
        first.request(Method::POST, "/recover").send().await.unwrap().error_for_status().unwrap();
        for host in [&first, &second] {
            eventually("the condition is cleared", async || catalogue_behind(host).await.is_none()).await;
        }
        assert_eq!(second.get::<FileOut>(&format!("/files/{}/meta", lost.id)).await.version, 1);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn without_its_synchronous_standby_a_host_acknowledges_nothing_and_keeps_its_connection_limit() {
        let primary = Postgres::start(None);
        let storage = Storage::on(&primary);
        let host = host(&storage, &[primary.port]);
        host.upload("before", b"before").await;
        primary.set("synchronous_standby_names", "absent");
        eventually("the heartbeat waits", async || storage.count(WAITING_COMMITS) > 0).await;
        let terminate = async {
            let uploading = format!(
                "{WAITING_COMMITS} AND pid IN (SELECT pid FROM pg_locks WHERE relation = 'versions'::regclass AND mode = 'RowExclusiveLock')"
            );
            eventually("the upload waits", async || storage.count(&uploading) > 0).await;
            storage.database.query(&format!("SELECT pg_terminate_backend(pid) FROM {uploading}"));
        };
        let (response, ()) = tokio::join!(try_upload(&host, "unreplicated", b"unreplicated"), terminate);
        assert_eq!((response.status().as_u16(), storage.count("versions WHERE name = 'unreplicated'")), (503, 1));

        // The first round times out, and the second would open more connections.
        for round in ["first", "second"] {
            let names: Vec<_> = (0..16).map(|number| format!("{round} {number}")).collect();
            let responses = join_all(names.iter().map(|name| try_upload(&host, name, name.as_bytes()))).await;
            assert!(responses.iter().all(|response| response.status() == 503));
            let connections = storage.count("pg_stat_activity WHERE application_name = 'grapevine'");
            assert!(connections <= 16, "{connections}");
        }
        primary.set("synchronous_standby_names", "");
        wait_for_writes(&host).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn pooler_must_keep_sessions_and_may_be_small() {
        let storage = Storage::new();
        let transactions = PgBouncer::start(storage.database.port, "pool_mode = transaction");
        let url = Database { port: transactions.port, ..storage.database.clone() }.url();
        assert_new_host_refused(&with(&storage, "GRAPEVINE_DATABASE_URL", &url), "must run in session mode");

        let small = PgBouncer::start(storage.database.port, "pool_mode = session\ndefault_pool_size = 4");
        let host = host(&storage, &[small.port]);
        let names: Vec<_> = (0..24).map(|number| format!("/names/{number}")).collect();
        let put = async |path: &String| {
            host.request(reqwest::Method::PUT, path).body(path.clone()).send().await.unwrap().status()
        };
        assert_eq!(join_all(names.iter().map(put)).await, [201; 24]);
    }
}
