//! The event stream over a real WebSocket.

use std::io::Cursor;

use futures_util::{SinkExt as _, StreamExt as _};
use grapevine_base::shutdown::Tasks;
use grapevine_client::client::Client;
use grapevine_client::watch::{self, Style};
use grapevine_pipeline::outbox_depth;
use grapevine_testbed::wait::TIMEOUT;
use serde_json::Value;
use shared::ids::PeerId;
use shared::wire::condition::Condition;
use shared::wire::event::{Entry, Event};
use shared::wire::stream::{HEARTBEAT_TIMEOUT, OutboxView, StreamFrame};
use tokio::io::{AsyncBufReadExt as _, BufReader, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, accept_async, connect_async};

use crate::support::app::App;

type Socket = WebSocketStream<MaybeTlsStream<TcpStream>>;

async fn message(socket: &mut Socket) -> Message {
    loop {
        let message = timeout(TIMEOUT, socket.next()).await.unwrap().unwrap().unwrap();
        if !matches!(message, Message::Ping(_) | Message::Pong(_)) {
            return message;
        }
    }
}

async fn any_frame(socket: &mut Socket) -> StreamFrame {
    serde_json::from_str(message(socket).await.to_text().unwrap()).unwrap()
}

/// The next frame that isn't a heartbeat.
async fn frame(socket: &mut Socket) -> StreamFrame {
    loop {
        match any_frame(socket).await {
            StreamFrame::Heartbeat { .. } => {}
            frame => return frame,
        }
    }
}

#[tokio::test]
async fn client_gets_a_snapshot_then_events() {
    let app = App::start().await;
    let before = app.upload("alice", "before", "x").await;
    let (mut socket, _) = connect_async(format!("ws://{}/ws", app.address)).await.unwrap();
    let StreamFrame::Snapshot { overview, missed: 0, .. } = frame(&mut socket).await else { panic!("no snapshot") };
    assert!(overview.files.contains_key(&before.id.parse().unwrap()));
    let after = app.upload("alice", "after", "xy").await;
    let StreamFrame::Batch { entries } = frame(&mut socket).await else { panic!("no batch") };
    assert_eq!(entries[0].seq, overview.seq + 1);
    let Event::FileStored { file, size_bytes, .. } = &entries[0].event else { panic!("{entries:?}") };
    assert_eq!((file.as_str(), *size_bytes), (after.id.as_str(), 2));
}

#[tokio::test]
async fn stream_supports_resume_and_compression() {
    let app = App::start().await;
    let connect = async |query: String| connect_async(format!("ws://{}/ws{query}", app.address)).await.unwrap().0;
    let mut socket = connect(String::new()).await;
    let StreamFrame::Snapshot { began_ms, overview, .. } = frame(&mut socket).await else { panic!("no snapshot") };
    drop(socket);
    app.upload("alice", "meanwhile", "xy").await;
    let mut socket = connect(format!("?began_ms={began_ms}&after={}", overview.seq)).await;
    let StreamFrame::Batch { entries } = frame(&mut socket).await else { panic!("expected a batch on resume") };
    assert_eq!(entries[0].seq, overview.seq + 1);

    (0..100).for_each(|_| app.state.hub.emit(Event::LabFinished { run: "again and again".to_owned() }));
    let mut socket = connect("?compressed=true".to_owned()).await;
    let Message::Binary(bytes) = message(&mut socket).await else { panic!("expected a compressed frame") };
    let snapshot: StreamFrame = serde_json::from_reader(flate2::read::DeflateDecoder::new(&bytes[..])).unwrap();
    assert!(matches!(snapshot, StreamFrame::Snapshot { overview, .. } if overview.log.len() > 100));
    let refused = connect_async(format!("ws://{}/ws?after=never", app.address)).await.unwrap_err();
    assert!(matches!(refused, Error::Http(response) if response.status() == 422));
}

#[tokio::test]
async fn events_can_be_filtered_and_paginated() {
    let app = App::start().await;
    let (song, _) = (app.upload("alice", "song", "x").await, app.upload("alice", "other", "x").await);
    let (peer, other) = (PeerId([1; 32]), PeerId([2; 32]));
    for port in 1..=5 {
        app.state.hub.emit(Event::PeerLearned { peer, addr: ([127, 0, 0, 1], port).into() });
    }
    app.state.hub.emit(Event::LinkUp { peer: other, neighbour: peer, addr: ([127, 0, 0, 1], 9).into() });
    let found = async |path: &str| {
        let response = reqwest::get(app.url(path)).await.unwrap();
        let link = response.headers().get("link").map(|link| link.to_str().unwrap().to_owned());
        let next = link.and_then(|link| Some(link.strip_prefix('<')?.split_once('>')?.0.to_owned()));
        (response.json::<Vec<Entry>>().await.unwrap(), next)
    };
    let (of_song, next) = found(&format!("/events?file={}", song.id)).await;
    assert!(of_song.iter().all(|entry| entry.event.file().is_some_and(|file| file.as_str() == song.id)));
    assert!(!of_song.is_empty() && next.is_none());
    let (mut of_peer, mut next) = found(&format!("/events?peer={peer}&limit=4")).await;
    assert_eq!((of_peer.len(), of_peer[0].event.topic()), (4, "link"), "the newest first");
    while let Some(page) = next {
        let more = found(&page).await;
        of_peer.extend(more.0);
        next = more.1;
    }
    assert_eq!(of_peer.len(), 6);
    assert_eq!(found(&format!("/events?topic=peer&peer={peer}")).await.0.len(), 5);
    for wrong in ["topic=rumour", "peer=x", "limit=0", "limit=501", "colour=red", "before=x"] {
        assert_eq!(reqwest::get(app.url(&format!("/events?{wrong}"))).await.unwrap().status(), 422, "{wrong}");
    }
}

#[tokio::test]
async fn oversized_client_message_closes_the_stream() {
    let app = App::start().await;
    let (mut socket, _) = connect_async(format!("ws://{}/ws", app.address)).await.unwrap();
    frame(&mut socket).await;
    socket.send(Message::text("x".repeat(100_000))).await.unwrap();
    let dropped = async { while let Some(Ok(_)) = socket.next().await {} };
    timeout(TIMEOUT, dropped).await.unwrap();
}

#[tokio::test]
async fn shutdown_sends_a_close_frame() {
    let app = App::start().await;
    let (mut socket, _) = connect_async(format!("ws://{}/ws", app.address)).await.unwrap();
    frame(&mut socket).await;
    app.state.tasks.cancel();
    let close = loop {
        match message(&mut socket).await {
            Message::Close(close) => break close,
            _heartbeat => {}
        }
    };
    assert_eq!(close.map(|close| close.code), Some(CloseCode::Away));
}

#[tokio::test]
async fn heartbeats_report_outbox_depth() {
    let app = App::start().await;
    let (store, hub, token) = (app.state.store.clone(), app.state.hub.clone(), app.state.tasks.token().clone());
    app.state.tasks.spawn(outbox_depth::run(store, hub, token));
    let (mut socket, _) = connect_async(format!("ws://{}/ws", app.address)).await.unwrap();
    app.upload("alice", "a", "x").await;
    let mut reported = async |waiting: u64| {
        let wanted = Some(OutboxView { waiting, set_aside: 0 });
        while !matches!(any_frame(&mut socket).await, StreamFrame::Heartbeat { outbox, .. } if outbox == wanted) {}
    };
    reported(1).await;
    let rows = app.state.store.outbox_pending(0, 10).await.unwrap();
    app.state.store.outbox_sent(rows.into_iter().map(|row| row.message_id).collect()).await.unwrap();
    reported(0).await;
}

/// Proxies one connection to the server and drops it when `done` completes.
async fn relay(listener: &TcpListener, server: &str, done: impl Future) {
    let (mut reader, _) = timeout(TIMEOUT, listener.accept()).await.unwrap().unwrap();
    let mut server = TcpStream::connect(server).await.unwrap();
    tokio::select! {
        _ = copy_bidirectional(&mut reader, &mut server) => panic!("the connection closed early"),
        _ = done => {}
    }
}

#[tokio::test]
async fn watch_resumes_after_a_lost_connection() {
    let (app, listener) = (App::start().await, TcpListener::bind("127.0.0.1:0").await.unwrap());
    let (server, site) = (app.address.to_string(), listener.local_addr().unwrap().to_string().parse().unwrap());
    let (out, reported) = std::os::unix::net::UnixStream::pair().unwrap();
    reported.set_nonblocking(true).unwrap();
    let mut reported = BufReader::new(UnixStream::from_std(reported).unwrap()).lines();
    let token = app.state.tasks.token().clone();
    app.state.tasks.spawn(async move {
        drop(watch::follow(&Client::new(&site, None, None).unwrap(), Style::Json, &mut &out, &token).await);
    });
    let mut frames = Vec::new();
    let mut wait_for_line = async |text: &str| {
        loop {
            let line = timeout(TIMEOUT, reported.next_line()).await.unwrap().unwrap().unwrap();
            frames.push(serde_json::from_str::<Value>(&line).unwrap());
            if line.contains(text) {
                return;
            }
        }
    };
    let first = async {
        wait_for_line("snapshot").await;
        wait_for_line(&app.upload("alice", "first", "x").await.id).await;
    };
    relay(&listener, &server, first).await;
    let second = app.upload("alice", "second", "x").await;
    relay(&listener, &server, wait_for_line(&second.id)).await;
    let snapshots = frames.iter().filter(|frame| frame["type"] == "snapshot").count();
    let numbers: Vec<_> = frames.iter().filter(|frame| frame["type"].is_null()).map(|frame| &frame["seq"]).collect();
    assert_eq!(snapshots, 1, "{frames:?}");
    let follow = |one: &&Value, next: &&Value| one.as_u64().unwrap() + 1 == next.as_u64().unwrap();
    assert!(numbers.len() >= 2 && numbers.is_sorted_by(follow), "{numbers:?}");
}

#[tokio::test]
async fn fleet_events_and_conditions_require_format_9() {
    let app = App::start().await;
    let emit = || {
        app.state.hub.emit(Event::ExternalBridges { count: Some(1) });
        app.state.hub.emit(Event::ConditionRaised { condition: Condition::MachinesOffline, detail: String::new() });
        app.state.hub.emit(Event::MachineForgotten { peer: PeerId([1; 32]), name: "web".to_owned() });
        app.state.hub.emit(Event::LabFinished { run: "run".to_owned() });
    };
    emit();
    for (query, expected) in [("", 8), ("?format=9", 9), ("?format=8", 8)] {
        let check = |json: String| {
            assert!(json.contains("lab_finished"), "{json}");
            for name in ["external_bridges", "machines_offline", "machine_forgotten"] {
                assert_eq!(json.contains(name), expected == 9, "{name} in format {expected}: {json}");
            }
        };
        let (mut socket, _) = connect_async(format!("ws://{}/ws{query}", app.address)).await.unwrap();
        let StreamFrame::Snapshot { format, overview, .. } = frame(&mut socket).await else { panic!("no snapshot") };
        assert_eq!(format, expected);
        check(serde_json::to_string(&overview).unwrap());
        emit();
        let mut received: Vec<Entry> = Vec::new();
        while !received.iter().any(|entry| entry.event.topic() == "lab") {
            let StreamFrame::Batch { entries } = frame(&mut socket).await else { panic!("no batch") };
            received.extend(entries);
        }
        assert!(received.iter().zip(overview.seq + 1..).all(|(entry, seq)| entry.seq == seq), "{received:?}");
        check(serde_json::to_string(&received).unwrap());
        check(app.get("alice", &format!("/events{query}")).await.text().await.unwrap());
        let recording: Value = app.get("alice", &format!("/recording{query}")).await.json().await.unwrap();
        assert_eq!(recording[0]["format"], expected);
        check(recording.to_string());
    }
    let page = app.get("alice", "/events?format=9&limit=1").await;
    assert!(page.headers()["link"].to_str().unwrap().contains("format=9"));
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn watch_reconnects_to_a_silent_server() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (site, tasks) = (listener.local_addr().unwrap().to_string().parse().unwrap(), Tasks::default());
        let token = tasks.token().clone();
        let watching = token.clone();
        let watching = Tasks::default().spawn(async move {
            watch::follow(
                &Client::new(&site, None, None).unwrap(),
                Style::Text,
                &mut Cursor::new(Vec::new()),
                &watching,
            )
            .await
        });
        let connection = async || accept_async(listener.accept().await.unwrap().0).await.unwrap();
        let first = timeout(TIMEOUT, connection()).await.unwrap();
        // The first connection stays open but silent, so `watch` must time out and reconnect.
        let _second = timeout(HEARTBEAT_TIMEOUT + TIMEOUT, connection()).await.unwrap();
        drop(first);
        token.cancel();
        timeout(TIMEOUT, watching).await.unwrap().unwrap().unwrap();
    }
}
