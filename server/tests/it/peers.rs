//! The API for local peers, fault injection and the concurrency lab.

use std::collections::BTreeSet;

use grapevine_base::log_lines::Line;
use grapevine_testbed::process::Process;
use grapevine_testbed::wait::eventually;
use reqwest::{Method, Response};
use serde_json::{Value, json};
use shared::wire::event::PeerState;
use shared::wire::lab::{LabRunOut, LabState};
use shared::wire::rest::{PeerDetailOut, PeerOut, TopologyOut};

use crate::support::app::{App, assert_problem};

async fn post(app: &App, path: &str, body: &Value) -> Response {
    app.request(Method::POST, path).json(body).send().await.unwrap()
}

#[tokio::test]
async fn peers_can_be_started_killed_rejoined_and_stopped() {
    let app = App::start().await;
    let started = app.request(Method::POST, "/peers").send().await.unwrap();
    assert_eq!(started.status(), 201);
    let location = started.headers()["location"].to_str().unwrap().to_owned();
    let peer: PeerOut = started.json().await.unwrap();
    assert_eq!((location, peer.state), (format!("/peers/{}", peer.id), PeerState::Up));
    let actions = format!("/peers/{}/actions", peer.id);
    let killed: PeerOut = post(&app, &actions, &json!({ "action": "kill" })).await.json().await.unwrap();
    assert_eq!(killed.state, PeerState::Killed);
    assert_problem(post(&app, &actions, &json!({ "action": "kill" })).await, 409, "conflict").await;
    let back: PeerOut = post(&app, &actions, &json!({ "action": "rejoin" })).await.json().await.unwrap();
    assert_eq!((back.state, back.id.as_str()), (PeerState::Up, peer.id.as_str()));
    let leave = app.request(Method::DELETE, &format!("/peers/{}", peer.id)).send().await.unwrap();
    assert_eq!(leave.status(), 204);
    assert_eq!(list_peers(&app).await.iter().map(|peer| peer.state).collect::<Vec<_>>(), [PeerState::Left]);
}

async fn list_peers(app: &App) -> Vec<PeerOut> {
    app.request(Method::GET, "/peers").send().await.unwrap().json().await.unwrap()
}

async fn start_peer(app: &App) -> PeerOut {
    let started = app.request(Method::POST, "/peers").send().await.unwrap();
    assert_eq!(started.status(), 201);
    started.json().await.unwrap()
}

async fn stop_peer(app: &App, peer: &PeerOut) -> u16 {
    app.request(Method::DELETE, &format!("/peers/{}", peer.id)).send().await.unwrap().status().as_u16()
}

async fn forget_peer(app: &App, peer: &PeerOut) -> Response {
    app.request(Method::DELETE, &format!("/peers/{}?forget=true", peer.id)).send().await.unwrap()
}

#[tokio::test]
async fn peer_with_corrupt_state_rejoins_with_a_new_id() {
    let app = App::start().await;
    let peer = start_peer(&app).await;
    let actions = format!("/peers/{}/actions", peer.id);
    assert_eq!(post(&app, &actions, &json!({ "action": "kill" })).await.status(), 200);
    for entry in std::fs::read_dir(app.dir.join("peers/1")).unwrap() {
        std::fs::write(entry.unwrap().path(), "nonsense".repeat(1000)).unwrap();
    }
    let response = post(&app, &actions, &json!({ "action": "rejoin" })).await;
    assert_eq!(response.status(), 200);
    let back: PeerOut = response.json().await.unwrap();
    assert_ne!(back.id, peer.id);
    assert_eq!((back.addr, back.state), (peer.addr, PeerState::Up));
}

#[tokio::test]
async fn forget_removes_a_stopped_peer_and_its_data() {
    let app = App::start().await;
    let (first, second) = (start_peer(&app).await, start_peer(&app).await);
    let dirs = || std::fs::read_dir(app.dir.join("peers")).unwrap().count();
    assert_eq!((stop_peer(&app, &first).await, dirs()), (204, 2));
    assert_eq!(list_peers(&app).await.len(), 2, "a stopped peer stays listed");
    assert_eq!((stop_peer(&app, &first).await, dirs()), (409, 2), "a repeated DELETE must not remove data");
    assert_problem(forget_peer(&app, &second).await, 409, "conflict").await;
    assert_eq!((forget_peer(&app, &first).await.status().as_u16(), dirs()), (204, 1));
    let left: Vec<String> = list_peers(&app).await.into_iter().map(|peer| peer.id).collect();
    assert_eq!(left, [second.id], "the forgotten peer is still listed");
    assert_eq!(stop_peer(&app, &first).await, 404);
    let back = post(&app, &format!("/peers/{}/actions", first.id), &json!({ "action": "rejoin" })).await;
    assert_problem(back, 404, "not-found").await;
    assert_ne!(start_peer(&app).await.id, first.id, "a new peer must get a new ID");
}

#[tokio::test]
async fn stopped_peers_do_not_count_towards_the_limit() {
    let app = App::start().await;
    let mut peers = Vec::new();
    for _ in 0..5 {
        let peer = start_peer(&app).await;
        assert_eq!(stop_peer(&app, &peer).await, 204);
        peers.push(peer);
    }
    assert_eq!(list_peers(&app).await.len(), 5, "stopped peers stay listed");
    start_peer(&app).await;
    start_peer(&app).await;
    assert_problem(app.request(Method::POST, "/peers").send().await.unwrap(), 409, "conflict").await;
    let back = post(&app, &format!("/peers/{}/actions", peers[0].id), &json!({ "action": "rejoin" })).await;
    assert_problem(back, 409, "conflict").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_identity_flag_replaces_peer_ids() {
    let dir = tempfile::tempdir().unwrap();
    let args = ["serve", "--port", "0", "--peer-port", "0", "--peers", "2", "--data-dir", dir.path().to_str().unwrap()];
    let ids = |more: &[&str]| {
        let server = Process::start(&[&args[..], more].concat());
        server.wait_for_log(Line::Ready(None));
        let (_, output) = server.stop();
        let ids: BTreeSet<String> =
            output.iter().filter_map(|line| Some(line.split_once("peer.id=")?.1.trim().to_owned())).collect();
        assert_eq!(ids.len(), 3, "expected two local peers and the origin peer: {output:?}");
        ids
    };
    let first = ids(&[]);
    assert_eq!(ids(&[]), first);
    let second = ids(&["--new-identity"]);
    assert!(second.is_disjoint(&first));
    assert_eq!(ids(&[]), second, "the new IDs must persist");
}

#[tokio::test]
async fn local_peers_link_up_and_respect_the_limit() {
    let app = App::start().await;
    for _ in 0..2 {
        assert_eq!(app.request(Method::POST, "/peers").send().await.unwrap().status(), 201);
    }
    assert_problem(app.request(Method::POST, "/peers").send().await.unwrap(), 409, "conflict").await;
    eventually("the peers are linked", async || {
        let topology = app.request(Method::GET, "/topology").send().await.unwrap().json::<TopologyOut>().await.unwrap();
        topology.peers.len() == 2 && topology.links.len() == 1
    })
    .await;
}

#[tokio::test]
async fn unknown_peers_and_actions_are_rejected() {
    let app = App::start().await;
    let unknown = format!("/peers/{}", "ab".repeat(32));
    for path in [unknown.as_str(), "/peers/nonsense"] {
        assert_problem(app.request(Method::DELETE, path).send().await.unwrap(), 404, "not-found").await;
        let kill = post(&app, &format!("{path}/actions"), &json!({ "action": "kill" })).await;
        assert_problem(kill, 404, "not-found").await;
    }
    let explode = post(&app, &format!("{unknown}/actions"), &json!({ "action": "explode" })).await;
    assert_problem(explode, 422, "invalid").await;
}

#[tokio::test]
async fn faults_can_be_injected_and_healed() {
    let app = App::start().await;
    let peer = start_peer(&app).await;
    let made = post(&app, "/faults", &json!({ "kind": "slow", "peers": [peer.id], "latency_ms": 50 })).await;
    assert_eq!(made.status(), 201);
    let path = made.headers()["location"].to_str().unwrap().to_owned();
    let fault = json!({
        "number": 1, "kind": "slow", "peers": [peer.id], "others": null, "latency_ms": 50, "lost_percent": 0,
    });
    assert_eq!(made.json::<Value>().await.unwrap(), fault);
    assert_eq!(post(&app, "/faults", &json!({ "kind": "freeze", "peers": [peer.id] })).await.status(), 201);
    assert_eq!(list_peers(&app).await[0].state, PeerState::Frozen);
    let faults = async || app.request(Method::GET, "/faults").send().await.unwrap().json::<Vec<Value>>().await.unwrap();
    assert_eq!((faults().await.len(), &faults().await[0]), (2, &fault));
    let heal = async |path: &str| app.request(Method::DELETE, path).send().await.unwrap();
    let actions = format!("/peers/{}/actions", peer.id);
    assert_eq!(stop_peer(&app, &peer).await, 409, "a frozen peer cannot leave gracefully");
    assert_eq!(post(&app, &actions, &json!({ "action": "kill" })).await.status(), 200);
    let again = app.request(Method::DELETE, &format!("/peers/{}", peer.id)).send().await.unwrap();
    assert!(again.text().await.unwrap().contains("already stopped"));
    assert_eq!(post(&app, &actions, &json!({ "action": "rejoin" })).await.status(), 200);
    assert_eq!(list_peers(&app).await[0].state, PeerState::Frozen, "the fault must survive a rejoin");
    assert_eq!(heal(&path).await.status(), 204);
    assert_problem(heal(&path).await, 404, "not-found").await;
    assert_eq!(heal("/faults").await.status(), 204);
    assert_eq!((faults().await.len(), list_peers(&app).await[0].state), (0, PeerState::Up));

    let stranger = json!({ "kind": "cut", "peers": ["00".repeat(32)] });
    for wrong in [json!({ "kind": "cut", "peers": [] }), json!({ "kind": "flood", "peers": [peer.id] }), stranger] {
        assert_problem(post(&app, "/faults", &wrong).await, 422, "invalid").await;
    }
}

#[tokio::test]
async fn lab_allows_one_run_at_a_time() {
    let app = App::start().await;
    let config = json!({ "packets": 2, "work_ms": 20, "race_ms": 20 });
    let started = post(&app, "/lab/runs", &config).await;
    assert_eq!(started.status(), 202);
    let path = started.headers()["location"].to_str().unwrap().to_owned();
    assert_problem(post(&app, "/lab/runs", &config).await, 409, "conflict").await;
    let run = async || app.request(Method::GET, &path).send().await.unwrap().json::<LabRunOut>().await.unwrap();
    eventually("the run finishes", async || run().await.state == LabState::Finished).await;
    assert_eq!((run().await.race.len(), run().await.turns.len(), run().await.deadlocks.len()), (5, 2, 2));
    assert_problem(post(&app, "/lab/runs", &json!({ "producers": 99 })).await, 422, "invalid").await;
    assert_problem(post(&app, "/lab/runs", &json!({ "producer": 1 })).await, 422, "invalid").await;
    assert_problem(app.request(Method::GET, "/lab/runs/nonsense").send().await.unwrap(), 404, "not-found").await;
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn peer_details_are_available_only_while_running() {
        let app = App::start().await;
        let [one, other] = [start_peer(&app).await, start_peer(&app).await];
        let detail_of = async |peer: &PeerOut| -> PeerDetailOut {
            app.request(Method::GET, &format!("/peers/{}", peer.id)).send().await.unwrap().json().await.unwrap()
        };
        let detail = async || detail_of(&one).await;
        // Only one end of a link sends pings and measures the round-trip time.
        let is_measured = async |peer: &PeerOut| {
            let links = detail_of(peer).await.says.unwrap().links;
            links.first().is_some_and(|link| link.round_trip_us.is_some())
        };
        eventually("the round-trip time is measured", async || is_measured(&one).await || is_measured(&other).await)
            .await;
        eventually("the first peer reports the link", async || detail().await.says.unwrap().links.len() == 1).await;
        let report = detail().await.says.unwrap();
        assert!(report.known_addresses > 0 && report.links.len() == 1, "{report:?}");
        let fault: Value =
            post(&app, "/faults", &json!({ "kind": "freeze", "peers": [one.id] })).await.json().await.unwrap();
        assert_eq!((detail().await.says, detail().await.peer.state), (None, PeerState::Frozen));
        app.request(Method::DELETE, &format!("/faults/{}", fault["number"])).send().await.unwrap();
        assert_eq!(stop_peer(&app, &one).await, 204);
        assert_eq!((detail().await.says, detail().await.peer.state), (None, PeerState::Left));
        let nobody = app.request(Method::GET, &format!("/peers/{}", "0".repeat(64))).send().await.unwrap();
        assert_problem(nobody, 404, "not-found").await;
    }
}
