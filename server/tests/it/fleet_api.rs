//! The HTTP contract of machines and rollouts: paging, waiting, access rules and agreement between routes.

use std::pin::pin;
use std::time::Duration;

use grapevine_api::limits::Limits;
use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::machine::MachineOut;
use grapevine_control::wire::readiness::ReadyOut;
use grapevine_storage::accounts::tokens::revoke_token;
use grapevine_testbed::fleet::{FailingHook, Fleet};
use grapevine_testbed::process::Process;
use grapevine_testbed::rabbit::{Access, SharedRabbit};
use grapevine_testbed::wait::eventually;
use reqwest::{Method, RequestBuilder, Response};
use serde_json::{Value, json};
use shared::wire::accounts::UserRole;
use shared::wire::condition::Condition;
use shared::wire::event::{Entry, Event};
use shared::wire::fleet::{MachineCounts, MachineState};
use shared::wire::rest::{FileOut, HoldersOut, TopologyOut};
use tokio::time::timeout;

use crate::access::add_user_with_token;
use crate::support::app::{App, UPLOAD_MAX, assert_problem};

/// Follows `Link` headers from `path` and returns `field` of every item.
async fn paged(request: impl Fn(&str) -> RequestBuilder, path: &str, field: &str) -> Vec<String> {
    let (mut next, mut values) = (Some(path.to_owned()), Vec::new());
    while let Some(path) = next {
        let response = request(&path).send().await.unwrap().error_for_status().unwrap();
        let link = response.headers().get("link");
        next = link.map(|link| link.to_str().unwrap().split(['<', '>']).nth(1).unwrap().to_owned());
        let page: Vec<Value> = response.json().await.unwrap();
        values.extend(page.iter().map(|item| item[field].as_str().unwrap().to_owned()));
    }
    values
}

/// The path of a wait that outlasts the test client's timeout.
fn long_wait(file: &FileOut) -> String {
    format!("/files/{}/rollout?wait=5m&version={}", file.id, file.version)
}

/// Checks that `request` stays open, and returns its response after `action`.
async fn response_after<T>(request: RequestBuilder, action: impl Future<Output = T>) -> Response {
    let mut response = pin!(request.send());
    assert!(timeout(Duration::from_secs(1), &mut response).await.is_err(), "the wait ended early");
    action.await;
    response.await.unwrap()
}

#[tokio::test]
async fn invalid_parameters_are_rejected() {
    let app = App::start().await;
    let rollout = format!("/files/{}/rollout", app.upload("alice", "a", "a").await.id);
    for (path, queries) in [
        (
            rollout.as_str(),
            &["wait=soon", "wait=-1", "wait=301s", "wait=NaN", "version=x", "accept_legacy=2", "x=1"][..],
        ),
        ("/machines", &["limit=0", "state=up", "x=1"]),
        ("/rollouts", &["limit=501", "after=x", "complete=maybe"]),
        ("/events", &["format=10"]),
        ("/recording", &["format=7"]),
    ] {
        for query in queries {
            assert_problem(app.get("alice", &format!("{path}?{query}")).await, 422, "invalid").await;
        }
    }
    assert_problem(app.get("alice", &format!("{rollout}?version=2")).await, 404, "not-found").await;
}

#[tokio::test]
async fn admins_and_viewers_see_every_status_but_no_content() {
    let app = App::start().await;
    let private = app.upload("alice", "private", "x").await.id;
    app.share("alice", &app.upload("alice", "shared", "x").await.id, "user").await;
    app.upload("user", "shared.own", "x").await;
    let (list, all) = ("/rollouts?limit=1", ["shared.own", "shared", "private"]);
    assert_eq!(paged(|path| app.request(Method::GET, path), list, "filename").await, all);
    assert_eq!(paged(|path| app.request_as("user", Method::GET, path), list, "filename").await, all[..2]);

    for (role, visible, status) in [(UserRole::Admin, 3, 200), (UserRole::Viewer, 3, 200), (UserRole::User, 2, 404)] {
        let token = add_user_with_token(&app.dir, &role.to_string(), role);
        let get = |path: &str| app.request(Method::GET, path).bearer_auth(&token);
        let me: Value = get("/me").send().await.unwrap().json().await.unwrap();
        assert_eq!(
            me,
            json!({ "user": role, "role": role, "reads_only": false, "authenticated": true, "no_experiments": false })
        );
        assert_eq!(paged(get, list, "filename").await, all[..visible]);
        assert_eq!(paged(get, "/rollouts?name=shared", "filename").await, ["shared"]);
        for (route, status) in
            [("/rollout", status), ("/holders", status), ("/trace", status), ("/meta", 404), ("", 404)]
        {
            let response = get(&format!("/files/{private}{route}")).send().await.unwrap();
            assert_eq!(response.status(), status, "{route} as {role}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn base_path_may_be_named_like_a_fleet_route() {
    let fleet = Fleet::open(0, &["--base-path", "/machines"]);
    for path in ["/files", "/machines/files", "/machines/machines"] {
        assert_eq!(fleet.get::<Value>(path).await, json!([]), "{path}");
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn machines_are_paged_filtered_and_forgotten() {
        let fleet = Fleet::open(0, &[]);
        let _web = fleet.peers(2).await;
        let mut db = fleet.peer("Db&é", &[]);
        let id = fleet.wait_for_machine("Db&é", MachineState::Online).await.id;
        let path = format!("/machines/{id}");
        let forget = async || fleet.request(Method::DELETE, &path).send().await.unwrap();
        assert_problem(forget().await, 409, "conflict").await;
        db.kill();
        fleet.wait_for(&path, |machine: &MachineOut| machine.state == MachineState::Offline).await;

        for (query, expected) in [
            ("", &["Db&é", "web-01", "web-02"][..]),
            ("q=WEB", &["web-01", "web-02"]),
            ("state=offline", &["Db&é"]),
            ("state=offline&q=web", &[]),
            (&format!("q={id}"), &["Db&é"]),
        ] {
            let path = format!("/machines?limit=1&{query}");
            assert_eq!(paged(|path| fleet.request(Method::GET, path), &path, "name").await, expected, "{query}");
        }
        assert_eq!(forget().await.status(), 204);
        assert_problem(forget().await, 404, "not-found").await;
        assert_problem(fleet.request(Method::GET, &path).send().await.unwrap(), 404, "not-found").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn routes_agree_about_an_offline_machine_and_a_wait_ends_when_it_returns() {
        let fleet = Fleet::open(0, &[]);
        let mut peers = fleet.peers(2).await;
        let old = fleet.upload("old", b"old").await;
        assert!(fleet.get::<DeliveryOut>(&long_wait(&old)).await.complete);
        peers[1].kill();
        let file = fleet.upload("new", b"new").await;
        let counts =
            fleet.wait_for_rollout(&file, |rollout| rollout.done == 1 && rollout.counts.offline == 1).await.counts;

        let meta: FileOut = fleet.get(&format!("/files/{}/meta", file.id)).await;
        assert_eq!((meta.peers_reached, meta.peers_holding, meta.rollout), (Some(1), Some(1), Some(counts)));
        assert_eq!(fleet.get::<Vec<FileOut>>("/files").await[0], meta);
        for (path, name) in [("/rollouts?complete=false", "new"), ("/rollouts?complete=true", "old")] {
            assert_eq!(paged(|path| fleet.request(Method::GET, path), path, "filename").await, [name]);
        }
        let holders: HoldersOut = fleet.get(&format!("/files/{}/holders", file.id)).await;
        let mut held: Vec<_> =
            holders.holders.iter().map(|holder| (holder.name.as_deref(), holder.held_bytes)).collect();
        held.sort_unstable();
        assert_eq!((held, holders.asked, holders.silent), (vec![(None, 3), (Some("web-01"), 3)], 3, 1));
        let trace = fleet.request(Method::GET, &format!("/files/{}/way", file.id)).send().await.unwrap();
        let trace = trace.text().await.unwrap();
        assert!(trace.contains(&counts.to_string()), "{trace}");
        let shows_offline = |topology: &TopologyOut| {
            let mut machines = topology.peers.iter().map(|peer| (peer.name.as_deref(), peer.machine_state));
            machines.any(|machine| machine == (Some("web-02"), Some(MachineState::Offline)))
        };
        fleet.wait_for("/topology", shows_offline).await;
        let is_raised =
            |ready: &ReadyOut| ready.conditions.iter().any(|raised| raised.name == Condition::MachinesOffline);
        let ready = fleet.wait_for("/ready", is_raised).await;
        assert_eq!((ready.ready, ready.machines), (true, MachineCounts { online: 1, stopped: 0, offline: 1 }));

        let response =
            response_after(fleet.request(Method::GET, &long_wait(&file)), async { peers[1].restart() }).await;
        let rollout: DeliveryOut = response.json().await.unwrap();
        assert_eq!((rollout.complete, rollout.done), (true, 2));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn wait_ends_on_supersession_deletion_and_shutdown() {
        let mut fleet = Fleet::open(0, &[]);
        let file = fleet.upload("a", b"one").await;
        let response =
            response_after(fleet.request(Method::GET, &long_wait(&file)), fleet.replace(&file, b"two")).await;
        let rollout: DeliveryOut = response.json().await.unwrap();
        assert_eq!((rollout.version, rollout.superseded, rollout.complete), (1, true, false));

        let file = fleet.upload("b", b"one").await;
        let delete = fleet.request(Method::DELETE, &format!("/files/{}", file.id)).header("if-match", "*");
        let response = response_after(fleet.request(Method::GET, &long_wait(&file)), delete.send()).await;
        assert_problem(response, 404, "not-found").await;

        let file = fleet.upload("c", b"one").await;
        let response =
            response_after(fleet.request(Method::GET, &long_wait(&file)), async { fleet.server.stop() }).await;
        assert!(!response.json::<DeliveryOut>().await.unwrap().complete);
    }

    #[tokio::test]
    async fn wait_outlasts_listener_timeouts_but_not_its_token() {
        let short = Duration::from_secs(1);
        let limits =
            Limits { head_time: short, idle_time: short, body_time: short, stall_time: short, ..Limits::default() };
        let app = App::start_limited(UPLOAD_MAX, limits).await;
        let file = app.upload("alice", "a", "a").await;
        let response = app.get("alice", &format!("/files/{}/rollout?wait=2s", file.id)).await;
        let rollout: DeliveryOut = response.json().await.unwrap();
        assert_eq!((rollout.expected, rollout.complete), (0, false));

        let token = add_user_with_token(&app.dir, "alice", UserRole::User);
        let revoke = async { revoke_token(&app.dir, token.split('_').nth(1).unwrap()).unwrap() };
        let response = response_after(app.request(Method::GET, &long_wait(&file)).bearer_auth(&token), revoke).await;
        assert_problem(response, 401, "wrong-token").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn failures_are_hidden_from_other_users_and_forgetting_is_audited() {
        let (fleet, hook) = (Fleet::cluster(0, &[]), FailingHook::new("confidential output"));
        let mut peer = fleet.peer("web", &hook.flags());
        fleet.upload("confidential.txt", b"x").await;
        let is_raised =
            |ready: &ReadyOut| ready.conditions.iter().any(|raised| raised.name == Condition::RolloutFailed);
        fleet.wait_for("/ready", is_raised).await;
        let machine = format!("/machines/{}", fleet.machines().await[0].id);
        let [admin, user] = [UserRole::Admin, UserRole::User]
            .map(|role| add_user_with_token(fleet.server.dir(), &role.to_string(), role));
        let client = reqwest::Client::new();
        let send = async |method, path: &str, token: &str| {
            client.request(method, format!("{}{path}", fleet.url)).bearer_auth(token).send().await.unwrap()
        };
        let events = "/events?format=9";
        eventually("the admin sees the failure", async || {
            send(Method::GET, events, &admin).await.text().await.unwrap().contains("the hook failed")
        })
        .await;
        for path in ["/ready", "/machines", &machine, "/rollouts", events] {
            let text = send(Method::GET, path, &user).await.error_for_status().unwrap().text().await.unwrap();
            assert!(!text.contains("confidential") && !text.contains("the hook failed"), "{path}: {text}");
        }

        peer.kill();
        eventually("the machine is forgotten", async || send(Method::DELETE, &machine, &admin).await.status() == 204)
            .await;
        let log = std::fs::read_to_string(fleet.server.dir().join("audit.log")).unwrap();
        let last: Value = serde_json::from_str(log.lines().last().unwrap()).unwrap();
        assert_eq!([&last["user"], &last["method"], &last["path"]], ["admin", "DELETE", &machine]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn responses_that_depend_on_the_user_are_private() {
        let fleet = Fleet::open(0, &[]);
        let _peers = fleet.peers(1).await;
        let file = fleet.upload("a", b"a").await;
        let peer = fleet.get::<DeliveryOut>(&long_wait(&file)).await.machines[0].id;
        for path in ["/events", "/machines", "/me", "/rollouts", &format!("/peers/{peer}/files/{}", file.id)] {
            let response = fleet.request(Method::GET, path).send().await.unwrap();
            assert_eq!(response.headers()["cache-control"], "private, no-cache", "{path}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn external_bridges_are_counted() {
        let rabbit = SharedRabbit::lease(Access::Exclusive).await;
        let broker = ["--amqp-url", &rabbit.url(), "--queue", "counted"];
        let fleet = Fleet::open(0, &[&["--no-bridge"], &broker[..]].concat());
        let wait_for_count = async |count| {
            let is_latest = |entries: &Vec<Entry>| {
                let latest = entries.iter().find(|entry| matches!(entry.event, Event::ExternalBridges { .. }));
                latest.is_some_and(|entry| entry.event == Event::ExternalBridges { count: Some(count) })
            };
            fleet.wait_for("/events?topic=broker&format=9", is_latest).await;
        };
        wait_for_count(0).await;
        let peer = fleet.peer("entry", &[]);
        let bridge = Process::start(&[&["bridge", "--peer", &peer.addr], &broker[..]].concat());
        wait_for_count(1).await;
        bridge.kill();
        wait_for_count(0).await;
    }
}
