//! A receiver of notifications on a loopback port.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use axum::http::{HeaderMap, StatusCode};
use axum::routing::post;
use axum::{Json, Router};
use grapevine_control::wire::notification::{Notification, NotifyEvent};
use grapevine_testbed::wait::eventually;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// The secret part of the URL.
pub(crate) const PATH: &str = "/hooks/T0123-s3cr3t";

pub(crate) struct Receiver {
    pub(crate) url: String,
    log: Arc<Mutex<Log>>,
    _server: JoinSet<()>,
}

#[derive(Default)]
struct Log {
    accepted: Vec<Notification>,
    attempts: Vec<Instant>,
    /// The status of the next responses, each with `Retry-After: 3`.
    refusals: VecDeque<StatusCode>,
}

impl Receiver {
    pub(crate) async fn start() -> Self {
        let log = Arc::new(Mutex::new(Log::default()));
        let shared = Arc::clone(&log);
        let handle = async move |headers: HeaderMap, Json(message): Json<Notification>| {
            assert!(headers["user-agent"].as_bytes().starts_with(b"Grapevine/"));
            let mut log = shared.lock().unwrap();
            log.attempts.push(Instant::now());
            let refusal = log.refusals.pop_front();
            log.accepted.extend(refusal.is_none().then_some(message));
            (refusal.unwrap_or(StatusCode::OK), [("retry-after", "3")], format!("no channel\nat {PATH}"))
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}{PATH}", listener.local_addr().unwrap());
        let mut server = JoinSet::new();
        server.spawn(async { axum::serve(listener, Router::new().route(PATH, post(handle))).await.unwrap() });
        Self { url, log, _server: server }
    }

    pub(crate) fn refuse(&self, status: StatusCode) {
        self.log.lock().unwrap().refusals.push_back(status);
    }

    pub(crate) fn recover(&self) {
        self.log.lock().unwrap().refusals.clear();
    }

    pub(crate) fn attempts(&self) -> Vec<Instant> {
        self.log.lock().unwrap().attempts.clone()
    }

    pub(crate) fn messages(&self) -> Vec<Notification> {
        self.log.lock().unwrap().accepted.clone()
    }

    /// Waits for as many messages as `events` has, asserts that there are no others, and returns the last.
    pub(crate) async fn expect(&self, events: &[NotifyEvent]) -> Notification {
        eventually(&format!("the receiver has {events:?}"), async || self.messages().len() >= events.len()).await;
        let mut messages = self.messages();
        assert_eq!(messages.iter().map(|it| it.event).collect::<Vec<_>>(), events, "{messages:#?}");
        messages.pop().unwrap()
    }
}
