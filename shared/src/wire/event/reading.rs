//! How events and the states of parts are read: by what `kind` and `state` say.

use serde::{Deserialize, Deserializer};
use serde_json::Error;

use crate::wire::event::{Entry, Event, PartState};
use crate::wire::members::{Members, unknown};

/// Declares the events: a row for each, with its name on the wire and what it tells. What a row says behind a `=` reads that
/// member in another way than by its name.
macro_rules! events {
    (
        $($(#[$what:meta])* $name:ident = $kind:literal {
            $($(#[$tells:meta])* $member:ident: $type:ty $(= $read:expr)?),* $(,)?
        }),* $(,)?
    ) => {
        /// What can happen.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize)]
        #[serde(tag = "kind", rename_all = "snake_case")]
        pub enum Event {
            $($(#[$what])* $name { $($(#[$tells])* $member: $type),* }),*
        }

        impl<'de> serde::Deserialize<'de> for Event {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                crate::wire::members::Members::read(deserializer, Self::of)
            }
        }

        impl Event {
            fn of(members: &mut crate::wire::members::Members) -> Result<Self, serde_json::Error> {
                Ok(match members.tag("kind")?.as_str() {
                    $($kind => Self::$name {
                        $($member: crate::wire::event::reading::member!(members, $member $(, $read)?)),*
                    },)*
                    other => return crate::wire::members::unknown(other),
                })
            }
        }
    };
}

/// Takes a member by its name, or as it is said.
macro_rules! member {
    ($members:ident, $member:ident) => {
        $members.take(stringify!($member))?
    };
    ($members:ident, $member:ident, $read:expr) => {
        $read($members)?
    };
}

pub(super) use {events, member};

/// Returns what isn't sent as if nothing were known of it.
#[expect(clippy::unnecessary_wraps, reason = "as all that reads members")]
pub(super) fn unsent<T: Default>(_: &mut Members) -> Result<T, Error> {
    Ok(T::default())
}

impl Entry {
    pub(in crate::wire) fn of(members: &mut Members) -> Result<Self, Error> {
        let event = members.take_object("event", Event::of)?;
        Ok(Self { seq: members.take("seq")?, at_ms: members.take("at_ms")?, event })
    }
}

impl<'de> Deserialize<'de> for Entry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Members::read(deserializer, Self::of)
    }
}

impl<'de> Deserialize<'de> for PartState {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Members::read(deserializer, part)
    }
}

fn part(members: &mut Members) -> Result<PartState, Error> {
    Ok(match members.tag("state")?.as_str() {
        "up" => PartState::Up,
        "starting" => PartState::Starting,
        "down" => PartState::Down { reason: members.take("reason")? },
        other => return unknown(other),
    })
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use crate::ids::{FileId, PeerId, Version};
    use crate::wire::condition::Condition;
    use crate::wire::event::{Audience, Event, PeerState};
    use crate::wire::fault::{Fault, FaultKind};
    use crate::wire::lab::{LabStep, LabThread, RaceOut};
    use crate::wire::queue::ChangeKind;

    use super::*;

    const PEER: PeerId = PeerId([7; 32]);

    fn file() -> FileId {
        "f".parse().unwrap()
    }

    /// Returns a sample of the next event kind, or `None` after the last. The exhaustive match ensures that new kinds
    /// are covered.
    fn after(event: &Event) -> Option<Event> {
        let (peer, from, neighbour, file, version) = (PEER, PEER, PEER, file(), Version(3));
        let owner = None;
        let (text, addr) = ("a \"text\"".to_owned(), SocketAddr::from((Ipv4Addr::LOCALHOST, 9001)));
        Some(match event {
            Event::FileStored { .. } => Event::FilePublished { file, version, owner },
            Event::FilePublished { .. } => Event::FileForwarded { file, version, entry: addr, owner },
            Event::FileForwarded { .. } => Event::Hidden { peer: Some(peer), files: Some(2) },
            Event::Hidden { peer: Some(_), .. } => Event::Hidden { peer: None, files: None },
            Event::Hidden { .. } => Event::DeadLettered { message_id: text.clone(), reason: text },
            Event::DeadLettered { .. } => {
                Event::UpdateReceived { peer, from, file, version, hops: Some(3), fresh: true, owner }
            }
            Event::UpdateReceived { hops: Some(_), .. } => {
                Event::UpdateReceived { peer, from, file, version, hops: None, fresh: false, owner }
            }
            Event::UpdateReceived { hops: None, .. } => {
                Event::UpdateApplied { peer, file, version, deleted: true, files: 4, owner }
            }
            Event::UpdateApplied { .. } => {
                let (held_bytes, bytes_per_second, from) = (9, 8, [from].into());
                Event::ContentCame { peer, file, version, held_bytes, bytes_per_second, from, owner }
            }
            Event::ContentCame { .. } => Event::ContentHeld { peer, file, version, took_ms: Some(7), owner },
            Event::ContentHeld { took_ms: Some(_), .. } => {
                Event::ContentHeld { peer, file, version, took_ms: None, owner }
            }
            Event::ContentHeld { took_ms: None, .. } => {
                Event::ContentWaits { peer, file, version, reason: text, owner }
            }
            Event::ContentWaits { .. } => Event::OriginStarted { peer, addr },
            Event::OriginStarted { .. } => Event::PeerStarted { peer, addr, files: 5 },
            Event::PeerStarted { .. } => Event::PeerStopped { peer, state: PeerState::Killed },
            Event::PeerStopped { .. } => Event::PeerForgotten { peer },
            Event::PeerForgotten { .. } => Event::PeerTold { peer, addr, files: 6, neighbours: [from].into() },
            Event::PeerTold { .. } => Event::SameIdentity { peer, addr, stands_by: true },
            Event::SameIdentity { .. } => Event::PeerBack { peer },
            Event::PeerBack { .. } => Event::PeerLearned { peer, addr },
            Event::PeerLearned { .. } => Event::LinkUp { peer, neighbour, addr },
            Event::LinkUp { .. } => Event::LinkDown { peer, neighbour, reason: text },
            Event::LinkDown { .. } => Event::Broker { state: PartState::Down { reason: text } },
            Event::Broker { .. } => Event::Bridge { state: PartState::Up },
            Event::Bridge { state: PartState::Up } => Event::Bridge { state: PartState::Starting },
            Event::Bridge { .. } => Event::ConditionRaised { condition: Condition::DiskFull, detail: text },
            Event::ConditionRaised { .. } => Event::ConditionCleared { condition: Condition::DiskFull },
            Event::ConditionCleared { .. } => {
                let (peers, others) = ([peer].into(), Some([neighbour].into()));
                let fault = Fault { kind: FaultKind::Slow, peers, others, latency_ms: 5, lost_percent: 0 };
                Event::FaultMade { number: 1, fault }
            }
            Event::FaultMade { .. } => Event::FaultHealed { number: 1 },
            Event::FaultHealed { .. } => {
                Event::Lab { run: text, thread: LabThread::Consumer(2), step: LabStep::Took { depth: 1 } }
            }
            Event::Lab { .. } => Event::LabRace { run: text, result: race() },
            Event::LabRace { .. } => Event::LabFinished { run: text },
            Event::LabFinished { .. } => return None,
        })
    }

    fn race() -> RaceOut {
        let (expected, actual, lost) = (6, 4, 2);
        RaceOut {
            method: "load+store".to_owned(),
            threads: 2,
            expected,
            actual,
            lost,
            elapsed_us: 7,
            per_second: 8,
            at_once_percent: 190,
        }
    }

    #[test]
    fn every_event_kind_round_trips() {
        let (version, change, audience) = (Version(3), ChangeKind::Updated, Audience::default());
        let first = Event::FileStored { file: file(), version, change, size_bytes: 9, audience };
        for event in std::iter::successors(Some(first), after) {
            let text = serde_json::to_string(&event).unwrap();
            assert_eq!(serde_json::from_str::<Event>(&text).unwrap(), event, "{text}");
        }
    }

    #[test]
    fn access_control_fields_are_not_serialized() {
        let user = |name: &str| name.parse().unwrap();
        let audience = Audience { owner: Some(user("alice")), shared_with: vec![user("bob")] };
        let (version, change) = (Version(3), ChangeKind::Updated);
        let stored = Event::FileStored { file: file(), version, change, size_bytes: 9, audience };
        let published = Event::FilePublished { file: file(), version, owner: Some(user("alice")) };
        for event in [stored, published] {
            let text = serde_json::to_string(&event).unwrap();
            assert!(!text.contains("alice") && !text.contains("bob"), "{text}");
        }
    }

    #[test]
    fn invalid_events_are_rejected() {
        let refused = |text: &str| serde_json::from_str::<Event>(text).unwrap_err().to_string();
        assert!(refused(r#"{"kind":"rumour"}"#).contains("\"rumour\""));
        assert!(refused("{}").contains("kind"));
        assert!(refused(r#"{"kind":"file_published","file":"f"}"#).contains("version"));
        assert!(refused("[1]").contains("map"));
    }
}
