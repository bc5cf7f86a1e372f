//! The events of staged rollouts and of health: who receives them, and how `watch` prints them.

use futures_util::StreamExt as _;
use grapevine_client::client::Client;
use grapevine_client::watch::{self, Style};
use grapevine_control::wire::rollout::StagesState;
use grapevine_testbed::wait::TIMEOUT;
use reqwest::Method;
use shared::ids::{PeerId, Version};
use shared::wire::accounts::UserRole;
use shared::wire::event::Event;
use shared::wire::release_event::ReleaseEvent;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;
use tokio_tungstenite::connect_async;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use crate::access::add_user_with_token;
use crate::support::app::App;

/// Emits an abort, a cue and a failed health check, and then an event that every client receives.
pub(crate) fn emit(app: &App, file: &str, marker: &str) {
    let abort = ReleaseEvent::Rollout { state: StagesState::Aborted, stage: 1, stages: 2, reason: Some("why".into()) };
    let health = ReleaseEvent::Health { peer: PeerId([1; 32]), error: Some("refused\noutput".into()) };
    for event in [ReleaseEvent::Progress, abort, health] {
        app.state.hub.emit_release(file.parse().unwrap(), Version(2), event);
    }
    app.state.hub.emit(Event::LabFinished { run: marker.to_owned() });
}

#[tokio::test(flavor = "multi_thread")]
async fn only_clients_that_ask_and_may_see_the_file_receive_them() {
    let app = App::start().await;
    let file = app.upload("alice", "site", "x").await;
    let [alice, bob] = ["alice", "bob"].map(|name| add_user_with_token(&app.dir, name, UserRole::User));
    emit(&app, &file.id, "earlier");
    let cases = [(&alice, "releases=true", true), (&alice, "format=9", false), (&bob, "releases=true", false)];
    for (number, (token, query, is_expected)) in cases.into_iter().enumerate() {
        let mut request = format!("ws://{}/ws?{query}", app.address).into_client_request().unwrap();
        request.headers_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
        let (mut socket, _) = connect_async(request).await.unwrap();
        let mut read_until = async |marker: &str| {
            let mut received = String::new();
            while !received.contains(marker) {
                received += &timeout(TIMEOUT, socket.next()).await.unwrap().unwrap().unwrap().to_string();
            }
            received
        };
        let snapshot = read_until("snapshot").await;
        let marker = format!("marker {number}");
        emit(&app, &file.id, &marker);
        let batches = read_until(&marker).await;
        let listed = app.request(Method::GET, &format!("/events?{query}")).bearer_auth(token).send().await.unwrap();
        let listed = listed.text().await.unwrap();
        assert!(!listed.contains("hidden"), "{listed}");
        for received in [snapshot, batches, listed] {
            assert_eq!([received.contains("aborted"), received.contains("refused")], [is_expected; 2], "{received}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_prints_them_in_order() {
    let app = App::start().await;
    let file = app.upload("alice", "site", "x").await;
    let (out, printed) = std::os::unix::net::UnixStream::pair().unwrap();
    printed.set_nonblocking(true).unwrap();
    let mut printed = BufReader::new(UnixStream::from_std(printed).unwrap()).lines();
    let site = app.address.to_string().parse().unwrap();
    let token = app.state.tasks.token().clone();
    app.state.tasks.spawn(async move {
        drop(watch::follow(&Client::new(&site, None, None).unwrap(), Style::Text, &mut &out, &token).await);
    });
    let mut next_line = async || timeout(TIMEOUT, printed.next_line()).await.unwrap().unwrap().unwrap();
    next_line().await;
    emit(&app, &file.id, "run");
    let health = format!("alice/site v2 is unhealthy on {}: refused", PeerId([1; 32]).short());
    for expected in ["the rollout of alice/site v2 was aborted in stage 1 of 2: why", &health, "lab: run ended"] {
        let line = next_line().await;
        assert!(line.ends_with(expected), "{line}");
    }
}
