//! Describes events in words.

use std::fmt;

use crate::format;
use crate::ids::{FileId, PeerId};
use crate::wire::event::{DisplayNames, Event, PeerState};
use crate::wire::queue::ChangeKind;

impl Event {
    /// Describes the event for the dashboard log and `grapevine watch`.
    #[expect(clippy::too_many_lines, reason = "one short arm per event kind")]
    pub(crate) fn sentence(&self, names: &DisplayNames<'_>) -> String {
        let (peer_name, file_name) = (names.peer, names.file);
        match self {
            Self::FileStored { file, version, change, size_bytes, audience: _ } => {
                format!("{} {} v{version} ({})", file_name(file), verb(*change), format::bytes(*size_bytes))
            }
            Self::FilePublished { file, version, .. } => format!("broker confirmed {} v{version}", file_name(file)),
            Self::FileForwarded { file, version, entry, owner: _ } => {
                format!("bridge delivered {} v{version} to {entry}", file_name(file))
            }
            Self::Hidden { .. } => "event hidden (no access)".to_owned(),
            Self::DeadLettered { message_id, reason } => format!("message {message_id} dead-lettered: {reason}"),
            Self::UpdateReceived { peer, from, file, version, hops, fresh, owner: _ } => {
                let (peer, from, file) = (peer_name(peer), peer_name(from), file_name(file));
                let route = hops.map_or_else(|| "anti-entropy".to_owned(), |hops| format::counted(hops.into(), "hop"));
                let duplicate = if *fresh { "" } else { ", duplicate" };
                format!("{peer} received {file} v{version} from {from} ({route}{duplicate})")
            }
            Self::UpdateApplied { peer, file, version, deleted, files: _, owner: _ } => {
                let suffix = if *deleted { " (deletion)" } else { "" };
                format!("{} v{version}{suffix} was announced to {}", file_name(file), peer_name(peer))
            }
            Self::ContentCame { peer, file, version, held_bytes, bytes_per_second, from, owner: _ } => {
                let (held, rate) = (format::bytes(*held_bytes), format::bytes(*bytes_per_second));
                let from = from.iter().map(peer_name).collect::<Vec<_>>().join(", ");
                let (peer, file) = (peer_name(peer), file_name(file));
                format!("{peer} downloaded {held} of {file} v{version} at {rate}/s from {from}")
            }
            Self::ContentHeld { peer, file, version, took_ms: Some(ms), owner: _ } => {
                format!("{} downloaded {} v{version} in {ms} ms", peer_name(peer), file_name(file))
            }
            // A peer that starts reports what it has on disk.
            Self::ContentHeld { peer, file, version, took_ms: None, owner: _ } => {
                format!("{} has the content of {} v{version}", peer_name(peer), file_name(file))
            }
            Self::ContentWaits { peer, file, version, reason, owner: _ } => {
                format!("{} cannot download {} v{version}: {reason}", peer_name(peer), file_name(file))
            }
            Self::OriginStarted { peer, addr } => {
                format!("origin peer {} started at {addr}", peer_name(peer))
            }
            Self::PeerStarted { peer, addr, files } => {
                format!("peer {} started at {addr} with {}", peer_name(peer), format::counted((*files).into(), "file"))
            }
            Self::PeerStopped { peer, state: PeerState::Left } => format!("peer {} left", peer_name(peer)),
            Self::PeerStopped { peer, state: _ } => format!("peer {} was killed", peer_name(peer)),
            Self::PeerForgotten { peer } => format!("peer {} was removed", peer_name(peer)),
            Self::PeerTold { peer, addr, files, neighbours: _ } => {
                format!("peer {} at {addr} has {}", peer_name(peer), format::counted((*files).into(), "file"))
            }
            Self::SameIdentity { peer, addr, stands_by } => {
                let standby = if *stands_by { "; the local peer is on standby" } else { "" };
                format!("duplicate identity: peer {} is also running at {addr}{standby}", peer_name(peer))
            }
            Self::PeerBack { peer } => format!("peer {} returned from standby", peer_name(peer)),
            Self::PeerLearned { peer, addr } => format!("{} discovered {addr}", peer_name(peer)),
            Self::LinkUp { peer, neighbour, addr: _ } => {
                format!("{} connected to {}", peer_name(peer), peer_name(neighbour))
            }
            Self::LinkDown { peer, neighbour, reason } => {
                format!("{} disconnected from {}: {reason}", peer_name(peer), peer_name(neighbour))
            }
            Self::Broker { state } => format!("the broker is {state}"),
            Self::Bridge { state } => format!("the bridge is {state}"),
            Self::ConditionRaised { condition, detail } if detail.is_empty() => condition.to_string(),
            Self::ConditionRaised { condition, detail } => format!("{condition}: {detail}"),
            Self::ConditionCleared { condition } => format!("resolved: {condition}"),
            Self::FaultMade { number: _, fault } => format!("fault injected: {}", fault.words(peer_name)),
            Self::FaultHealed { number } => format!("injected fault {number} removed"),
            Self::Lab { thread, step, run: _ } => format!("lab: {thread} {step}"),
            Self::LabRace { result, run: _ } => {
                format!("lab: race with {}: {} of {} increments lost", result.method, result.lost, result.expected)
            }
            Self::LabFinished { run: _ } => "lab: run ended".to_owned(),
            Self::MachineChanged { machine, .. } => format!("machine {} is {}", machine.name, machine.state),
            Self::MachineForgotten { name, peer: _ } => format!("machine {name} was removed from the roster"),
            Self::RolloutChanged { file, version, counts } => match counts {
                Some(counts) => format!("{} v{version}: {counts}", file_name(file)),
                None => format!("stopped following the rollout of {} v{version}", file_name(file)),
            },
            Self::MachineFinished { peer, file, version, error } => match error {
                Some(error) => format!("{} v{version} failed on {}: {error}", file_name(file), peer_name(peer)),
                None => format!("{} finished {} v{version}", peer_name(peer), file_name(file)),
            },
            Self::ExternalBridges { count } => match count {
                Some(count) => format!("{} connected", format::counted((*count).into(), "external bridge")),
                None => "the number of external bridges is unknown".to_owned(),
            },
        }
    }
}

fn verb(change: ChangeKind) -> &'static str {
    match change {
        ChangeKind::Uploaded => "uploaded as",
        ChangeKind::Updated => "updated to",
        ChangeKind::Shared => "sharing changed at",
        ChangeKind::Deleted => "deleted at",
    }
}

impl fmt::Display for Event {
    /// Describes the event, using IDs as display names.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.sentence(&DisplayNames { peer: &PeerId::short, file: &FileId::to_string }))
    }
}
