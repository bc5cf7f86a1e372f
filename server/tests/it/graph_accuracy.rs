//! Checks that everything in the dashboard's topology graph is backed by an event that the server recorded.

use std::net::SocketAddr;
use std::time::Duration;

use dashboard::layout::scene::PeerProgress;
use dashboard::model::Model;
use dashboard::playback::Playback as _;
use dashboard::replay::Replay;
use dashboard::route::Ripple;
use dashboard::topology;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::wait::eventually;
use shared::ids::{FileId, PeerId};
use shared::rng::Rng;
use shared::wire::event::{Entry, Event, PeerState};
use shared::wire::rest::PeerOut;
use shared::wire::stream::StreamFrame;

/// A visible element of the topology graph.
#[derive(Debug, Clone, Copy)]
enum Mark {
    /// A peer, whose shape shows its state.
    Peer(PeerId, PeerState),
    Link(PeerId, PeerId),
    /// A peer's download progress ring.
    Progress(PeerId, PeerProgress),
    /// A hop of an update, from sender to receiver.
    Hop(PeerId, PeerId),
    /// The entry peer that received the update from the bridge.
    Entry(PeerId),
}

/// Returns the most recently changed file and all graph elements, including that file's propagation trace.
fn marks(model: &Model) -> (Option<FileId>, Vec<Mark>) {
    let file = model.latest_file().cloned();
    let ripple = file.clone().map(|file| Ripple { file, is_by_hops: false });
    let shown = topology::topology(model, ripple.as_ref());
    let mut marks: Vec<Mark> = shown.peers.iter().map(|(peer, _, state, _)| Mark::Peer(*peer, *state)).collect();
    marks.extend(shown.links.iter().map(|(a, b)| Mark::Link(*a, *b)));
    if let Some(wave) = shown.wave {
        marks.extend(wave.told.entries().iter().map(|(peer, value)| Mark::Progress(*peer, *value)));
        marks.extend(wave.links.iter().map(|(from, to)| Mark::Hop(*from, *to)));
        marks.extend(wave.entry.map(Mark::Entry));
    }
    (file, marks)
}

/// Whether `events` justify `mark`. Deliberately independent of the dashboard's model.
fn is_backed_by_events(mark: Mark, file: Option<&FileId>, events: &[Entry]) -> bool {
    let last = |is_it: &dyn Fn(&Event) -> bool| events.iter().rev().find(|entry| is_it(&entry.event));
    match mark {
        Mark::Peer(id, state) => {
            let lifecycle = last(&|event| {
                matches!(event, Event::PeerStarted { peer, .. } | Event::PeerStopped { peer, .. } | Event::OriginStarted { peer, .. } if *peer == id)
            });
            match lifecycle.map(|entry| &entry.event) {
                Some(Event::PeerStarted { .. }) => state == PeerState::Up,
                Some(Event::OriginStarted { .. }) => state == PeerState::Origin,
                Some(Event::PeerStopped { state: value, .. }) => state == *value,
                _ => false,
            }
        }
        Mark::Link(a, b) => [(a, b), (b, a)].into_iter().any(|(one, other)| {
            let known = last(&|event| {
                matches!(event, Event::LinkUp { peer, neighbour, .. } | Event::LinkDown { peer, neighbour, .. } if (*peer, *neighbour) == (one, other))
            });
            known.is_some_and(|entry| matches!(entry.event, Event::LinkUp { .. }))
        }),
        Mark::Progress(id, value) => {
            let of_file = |event: &Event| event.file() == file;
            let stored = last(&|event| of_file(event) && matches!(event, Event::FileStored { .. }));
            let is_origin = events.iter().any(|entry| matches!(entry.event, Event::OriginStarted { peer, .. } if peer == id));
            let learned = last(&|event| of_file(event) && matches!(event, Event::UpdateApplied { peer, .. } if *peer == id));
            let after_ms = learned.zip(stored).map(|(learned, stored)| learned.at_ms.saturating_sub(stored.at_ms));
            let holds = last(&|event| of_file(event) && matches!(event, Event::ContentHeld { peer, .. } if *peer == id));
            is_origin || value.after == after_ms && (value.held_percent == 100) == holds.is_some()
        }
        Mark::Entry(id) => {
            let listens = |at: SocketAddr| {
                last(&|event| {
                    matches!(event, Event::PeerStarted { peer, addr, .. } | Event::OriginStarted { peer, addr } if (*peer, *addr) == (id, at))
                })
            };
            let is_it = |event: &Event| matches!(event, Event::FileForwarded { entry, .. } if listens(*entry).is_some());
            events.iter().any(|entry| entry.event.file() == file && is_it(&entry.event))
        }
        Mark::Hop(sender, receiver) => events.iter().any(|entry| {
            entry.event.file() == file
                && matches!(entry.event, Event::UpdateReceived { peer, from, fresh: true, .. } if (peer, from) == (receiver, sender))
        }),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_graph_element_is_backed_by_an_event() {
    let fleet = Fleet::open(9, &[]);
    let peers: Vec<PeerOut> = fleet.get("/peers").await;
    for (number, peer) in peers.iter().take(4).enumerate() {
        fleet.upload("song.ogg", &vec![b'x'; 100_000 * (number + 1)]).await;
        fleet.act(&peer.id, "kill").await;
    }
    eventually("all running peers hold the last file", async || {
        let files: Vec<serde_json::Value> = fleet.get("/files").await;
        files.len() == 4 && files[0]["peers_holding"] == 5
    })
    .await;

    let text = fleet.get_response("/recording").await.text().await.unwrap();
    let frames: Vec<StreamFrame> = serde_json::from_str(&text).unwrap();
    let entries = frames.into_iter().flat_map(|frame| match frame {
        StreamFrame::Batch { entries } => entries,
        _ => Vec::new(),
    });
    let entries: Vec<Entry> = entries.collect();
    let mut replay = Replay::read(&text).unwrap();
    let seed = getrandom::u64().unwrap();
    println!("seed {seed}");
    let (mut rng, mut checked) = (Rng::from_seed(seed), 0);
    while checked < 2000 {
        replay.rewind();
        let mut model = Model::default();
        replay.advance(rng.duration(Duration::ZERO, replay.end()), &|| true);
        replay.tell(&mut model, true);
        let past = entries.iter().take_while(|entry| entry.seq <= model.overview().unwrap().seq).count();
        let (file, marks) = marks(&model);
        for mark in rng.sample(marks, 100) {
            assert!(
                is_backed_by_events(mark, file.as_ref(), &entries[..past]),
                "{mark:?} of {file:?} after entry {past}, seed {seed}"
            );
            checked += 1;
        }
    }
}
