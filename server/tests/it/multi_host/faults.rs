//! Outages of the database, the bucket and a host.

use std::sync::atomic::{AtomicBool, Ordering};

use grapevine_control::wire::readiness::ReadyOut;
use grapevine_testbed::fleet::{Fleet, form};
use grapevine_testbed::nginx::Nginx;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::postgres::Postgres;
use grapevine_testbed::proxy::Cut;
use grapevine_testbed::rabbit::{Access, SharedRabbit};
use grapevine_testbed::wait::eventually;
use reqwest::Method;
use shared::wire::condition::Condition;
use shared::wire::fleet::{MachineState, RolloutState};
use shared::wire::rest::FileOut;

use crate::multi_host::{Storage, download, run, try_upload};
use crate::support::app::assert_problem;

async fn assert_outage_is_reported(host: &Fleet) {
    let refused = try_upload(host, "refused", b"refused").await;
    assert_eq!(refused.headers()["retry-after"], "1");
    assert_problem(refused, 503, "storage-unavailable").await;
    eventually("the condition is raised", async || {
        let ready: ReadyOut = host.request(Method::GET, "/ready").send().await.unwrap().json().await.unwrap();
        !ready.ready && ready.conditions.iter().any(|condition| condition.name == Condition::StorageUnavailable)
    })
    .await;
}

async fn assert_recovered(host: &Fleet) {
    assert_eq!(try_upload(host, "accepted", b"accepted").await.status(), 201);
    eventually("the host is ready", async || host.request(Method::GET, "/ready").send().await.unwrap().status() == 200)
        .await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn uploads_are_refused_during_an_outage_and_succeed_right_after_it() {
        let mut server = Postgres::start(None);
        let storage = Storage::on(&server);
        let host = storage.first_host(&[]);
        let file = host.upload("before", b"before").await;
        server.crash();
        assert_outage_is_reported(&host).await;
        let metrics = host.get_response("/metrics").await.text().await.unwrap();
        assert!(metrics.contains("\ngrapevine_ready 0") && !metrics.contains("grapevine_deployed_names"), "{metrics}");
        server.restart();
        assert_recovered(&host).await;

        storage.bucket_proxy.set_down(true);
        assert_outage_is_reported(&host).await;
        assert_eq!(download(&host, &file).await, b"before", "the cache needs no bucket");
        storage.bucket_proxy.set_down(false);
        assert_recovered(&host).await;
        assert_eq!(host.get::<Vec<FileOut>>("/files").await.len(), 3);
        storage.wait_until_tidy(1).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn response_matches_the_outcome_of_a_commit_whose_connection_is_cut() {
        let storage = Storage::new();
        let host = storage.first_host(&[]);
        let _peer = host.peer("web", &[]);
        for (cut, is_committed) in
            [(Cut::Before, false), (Cut::Delayed, false), (Cut::During, true), (Cut::After, true)]
        {
            let name = format!("cut {cut:?} commit");
            let pending = storage.database_proxy.cut(cut, &name);
            let response = try_upload(&host, &name, name.as_bytes()).await;
            pending.finish();
            assert_eq!(storage.count(&format!("versions WHERE name = '{name}'")), usize::from(is_committed), "{cut:?}");
            if is_committed {
                let file: FileOut = response.error_for_status().unwrap().json().await.unwrap();
                host.wait_for_states(&file, &[("web", RolloutState::Done)]).await;
            } else {
                assert_problem(response, 503, "storage-unavailable").await;
            }
        }
        storage.wait_until_tidy(1).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn host_recovers_after_its_lease_was_ended() {
        let storage = Storage::new();
        let host = storage.first_host(&[]);
        host.upload("before", b"before").await;
        storage.database.query("DELETE FROM hosts");
        eventually("the host has a new lease", async || storage.count("hosts") == 1).await;
        let file = host.upload("after", b"after").await;
        storage.wait_until_tidy(1).await;
        assert_eq!(download(&host, &file).await, b"after");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn survivor_delivers_the_changes_that_a_killed_host_kept_to_itself() {
        let storage = Storage::new();
        let survivor = Fleet::start_with(tempfile::tempdir().unwrap(), false, 0, &[], storage.variables());
        let _peer = survivor.peer("web", &[]);
        // One host cannot reach its broker. The other delivers to an origin peer that has no neighbour.
        let [mut no_broker, mut no_neighbour] = [&["--amqp-url", "amqp://127.0.0.1:9"][..], &[]]
            .map(|flags| Fleet::start_with(tempfile::tempdir().unwrap(), false, 0, flags, storage.variables()));
        let forwarded = no_neighbour.upload("forwarded", b"forwarded").await;
        eventually("the change has left the outbox", async || storage.count("outbox") == 0).await;
        let queued = no_broker.upload("queued", b"queued").await;
        no_broker.server.kill();
        no_neighbour.server.kill();
        for file in [&queued, &forwarded] {
            survivor.wait_for_states(file, &[("web", RolloutState::Done)]).await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn killing_one_host_behind_nginx_loses_nothing() {
        let (storage, rabbit) = (Storage::new(), SharedRabbit::lease(Access::OwnQueues).await);
        let [mut a, b] = storage.two_hosts(&["--amqp-url", &rabbit.url(), "--queue", "multi-host"]);
        let _peers = a.peers(2).await;
        b.wait_for_machines(|machines| {
            machines.iter().filter(|machine| machine.state == MachineState::Online).count() == 2
        })
        .await;
        let ([port], [first, second]) = (free_ports(), [&a, &b].map(|host| host.url.trim_start_matches("http://")));
        let config = format!(
            "upstream hosts {{ server {first}; server {second}; }}
         server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass http://hosts; proxy_set_header Host $http_host;
                   proxy_http_version 1.1; proxy_request_buffering off; }} }}"
        );
        let (_nginx, url) = (Nginx::start(&config, port).await, format!("http://127.0.0.1:{port}"));
        let (client, is_done) = (reqwest::Client::new(), AtomicBool::new(false));
        let load = async {
            let mut acknowledged: Vec<FileOut> = Vec::new();
            for n in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                let request = client.post(format!("{url}/files")).header("X-User-Id", "alice");
                if let Ok(response) = request.multipart(form("load", format!("{n}").as_bytes())).send().await {
                    acknowledged.extend(response.json::<FileOut>().await);
                }
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            }
            acknowledged
        };
        let failover = async {
            eventually("both hosts have stored files", async || storage.count("versions") > 20).await;
            assert_eq!(
                a.server.process().count("consumer(s) besides") + b.server.process().count("consumer(s) besides"),
                0
            );
            let (source, url) = (b.server.dir().join("release"), url.clone());
            std::fs::write(&source, "release").unwrap();
            let push =
                move || run(&["push", source.to_str().unwrap(), "--user", "alice", "--url", &url, "--wait", "1m"], &[]);
            let pushing = tokio::task::spawn_blocking(push);
            a.server.kill();
            let pushed = pushing.await.unwrap();
            is_done.store(true, Ordering::Relaxed);
            assert_eq!(pushed.status, Some(0), "{pushed:?}");
        };
        let (acknowledged, ()) = tokio::join!(load, failover);
        for file in &acknowledged {
            assert_eq!(b.wait_for_rollout(file, |rollout| rollout.complete).await.done, 2);
        }
        assert!(
            b.get::<ReadyOut>("/ready")
                .await
                .conditions
                .iter()
                .all(|condition| condition.name != Condition::QueueShared)
        );
    }
}
