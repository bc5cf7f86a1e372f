//! Checks that a server delivers the notifications that release 0.5.0 has stored, and remembers what it has announced.

use std::io;

use axum::routing::post;
use axum::{Json, Router};
use grapevine_testbed::wait::TIMEOUT;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::data_dirs::with_restored_server;
use super::installation::Installation;
use super::{V0_5, assert_contains, elements, postgres};

/// Keeps the bodies as JSON, because the current type would hide a field that it has lost.
struct Receiver {
    bodies: mpsc::Receiver<Value>,
    _server: JoinSet<io::Result<()>>,
}

impl Receiver {
    async fn start(installation: &mut Installation) -> Self {
        let (sender, bodies) = mpsc::channel(64);
        let receive = async move |Json(body): Json<Value>| drop(sender.send(body).await);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        installation.set("GRAPEVINE_NOTIFY", &format!("http://{}/", listener.local_addr().unwrap()));

        let mut server = JoinSet::new();
        server.spawn(axum::serve(listener, Router::new().route("/", post(receive))).into_future());
        Self { bodies, _server: server }
    }

    async fn next(&mut self) -> Value {
        tokio::time::timeout(TIMEOUT, self.bodies.recv()).await.unwrap().unwrap()
    }

    async fn expect_backlog(&mut self, installation: &Installation) {
        for stored in installation.expected["notifications"].as_array().unwrap() {
            assert_contains(&self.next().await, stored, "a stored notification");
        }
    }
}

async fn deliver_and_continue(mut installation: Installation) {
    let mut receiver = Receiver::start(&mut installation).await;
    let server = installation.serve();
    receiver.expect_backlog(&installation).await;

    // The return of `mail` is news only to a server that knows of its absence. The failure of `wiki` is no news.
    let _failed = installation.start_machine(&server, "web-2").await;
    let _returned = installation.start_machine(&server, "web-3").await;
    loop {
        let body = receiver.next().await;
        assert!(body["event"] != "failed" || body["name"] != "alice/wiki/app", "repeated: {body}");
        if body["event"] == "online" && elements(&body["names"]).any(|name| name == "alice/mail/app") {
            break;
        }
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn data_directory_keeps_its_backlog_and_announcements() {
        deliver_and_continue(Installation::of(V0_5)).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn database_dump_keeps_its_backlog_and_announcements() {
        deliver_and_continue(postgres::load(V0_5)).await;
    }

    /// A restored server forgets the machines' reports, and with them the absence of `mail`.
    #[tokio::test(flavor = "multi_thread")]
    async fn backup_keeps_its_backlog() {
        let mut installation = with_restored_server(V0_5);
        let mut receiver = Receiver::start(&mut installation).await;
        let _server = installation.serve();
        receiver.expect_backlog(&installation).await;
    }
}
