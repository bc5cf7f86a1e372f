//! Stream formats, and the conversion of frames for clients that predate machines and rollouts.

use serde::Deserialize;
use shared::wire::condition::Condition;
use shared::wire::event::{Entry, Event};
use shared::wire::overview::Overview;
use shared::wire::stream::{FLEET_VERSION, StreamFrame, VERSION};

/// The conditions that summarise machines' status reports.
pub const FLEET_CONDITIONS: [Condition; 3] =
    [Condition::RolloutFailed, Condition::MachinesOffline, Condition::MachinesUnhealthy];

/// The format in which a client receives events. Deserialises from its version number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Deserialize)]
#[serde(try_from = "u32")]
pub enum StreamFormat {
    /// Format 8, the default: without the events of the fleet and the later conditions.
    #[default]
    Basic,
    /// Everything, including machines and rollouts.
    Fleet,
}

impl StreamFormat {
    pub fn version(self) -> u32 {
        match self {
            Self::Basic => VERSION,
            Self::Fleet => FLEET_VERSION,
        }
    }

    /// Returns whether clients of this format can decode `event`.
    pub fn includes(self, event: &Event) -> bool {
        self == Self::Fleet || !is_fleet_event(event)
    }
}

impl TryFrom<u32> for StreamFormat {
    type Error = String;

    fn try_from(version: u32) -> Result<Self, String> {
        match version {
            VERSION => Ok(Self::Basic),
            FLEET_VERSION => Ok(Self::Fleet),
            _ => Err(format!("unsupported stream format {version}; expected {VERSION} or {FLEET_VERSION}")),
        }
    }
}

/// Returns whether format 8 has `condition`. Later conditions are appended to the enum.
fn is_basic(condition: Condition) -> bool {
    condition <= Condition::AuthorityUnheard
}

fn is_fleet_event(event: &Event) -> bool {
    match event {
        Event::MachineChanged { .. }
        | Event::MachineForgotten { .. }
        | Event::MachineFinished { .. }
        | Event::RolloutChanged { .. }
        | Event::ExternalBridges { .. } => true,
        Event::ConditionRaised { condition, .. } | Event::ConditionCleared { condition } => !is_basic(*condition),
        _ => false,
    }
}

/// Converts a frame to [`StreamFormat::Basic`]. Returns `None` if the frame is the same in both formats.
pub(super) fn to_basic(frame: &StreamFrame) -> Option<StreamFrame> {
    match frame {
        StreamFrame::Snapshot { began_ms, missed, overview, format: _ } => {
            let mut overview = overview.clone();
            remove_fleet(&mut overview);
            Some(StreamFrame::Snapshot { format: VERSION, began_ms: *began_ms, missed: *missed, overview })
        }
        StreamFrame::Batch { entries } => {
            let differs = entries.iter().any(|entry| is_fleet_event(&entry.event));
            differs.then(|| StreamFrame::Batch { entries: entries.iter().map(hide_fleet_event).collect() })
        }
        StreamFrame::Kept(_) | StreamFrame::Heartbeat { .. } => None,
    }
}

/// Substitutes a placeholder, so that sequence numbers have no gaps.
fn hide_fleet_event(entry: &Entry) -> Entry {
    if is_fleet_event(&entry.event) {
        Entry { event: Event::Hidden { peer: None, files: None }, ..*entry }
    } else {
        entry.clone()
    }
}

/// Removes the state that only hidden events update, which would otherwise go stale in the client.
fn remove_fleet(overview: &mut Overview) {
    overview.external_bridges = None;
    overview.conditions.retain(|condition, _| is_basic(*condition));
    overview.log.retain(|entry| !is_fleet_event(&entry.event));
    overview.peers.retain(|_, view| view.has_addr());
    for view in overview.peers.values_mut() {
        view.machine = None;
    }
    for view in overview.files.values_mut() {
        view.rollout = None;
        view.failures.clear();
    }
}
