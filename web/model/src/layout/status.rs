//! The status that a peer's mark shows in the topology graph and its legend.

use shared::wire::event::PeerState;
use shared::wire::fleet::MachineState;
use shared::wire::peer_view::PeerView;

/// A peer's status in the graph. Variants are in legend order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Status {
    /// Running in the process that serves the dashboard.
    Local,
    /// Running in another process.
    Online,
    /// Has the traced version's complete content.
    Holding,
    Downloading,
    /// Has the traced version's announcement but none of its content.
    Announced,
    /// Has not received the traced version.
    Pending,
    Origin,
    /// Has not finished the latest version of some file.
    Behind,
    /// Failed the traced version or, on the map, any file.
    Failed,
    Offline,
    Stopped,
    Frozen,
    Standby,
    Legacy,
    /// Not in a roster, and linked only to other remote peers according to the census.
    Indirect,
    Unknown,
}

impl Status {
    /// Returns a peer's status on the map.
    pub(crate) fn of(peer: &PeerView) -> Self {
        match (Self::from(peer.state), &peer.machine) {
            (Self::Unknown, None) if !peer.neighbours.is_empty() => Self::Indirect,
            (_, Some(machine)) if machine.legacy => Self::Legacy,
            (Self::Unknown, Some(machine)) if machine.state == MachineState::Stopped => Self::Stopped,
            (Self::Unknown, Some(_)) => Self::Offline,
            (Self::Local | Self::Online, Some(machine)) if machine.files_failed > 0 => Self::Failed,
            (Self::Local | Self::Online, Some(machine)) if machine.files_behind > Some(0) => Self::Behind,
            (status, _) => status,
        }
    }

    /// Converts a status on the map to the status for one file version. `held_percent` is `None` until the peer has
    /// the announcement.
    #[must_use]
    pub(crate) fn traced(self, held_percent: Option<u64>, has_failed: bool) -> Self {
        match held_percent {
            _ if !matches!(self, Self::Local | Self::Online | Self::Behind | Self::Failed) => self,
            _ if has_failed => Self::Failed,
            None => Self::Pending,
            Some(0) => Self::Announced,
            Some(1..100) => Self::Downloading,
            Some(_) => Self::Holding,
        }
    }

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Local => "local peer",
            Self::Online => "online",
            Self::Holding => "has the file",
            Self::Downloading => "downloading",
            Self::Announced => "announced",
            Self::Pending => "pending",
            Self::Origin => "server",
            Self::Behind => "behind",
            Self::Failed => "failed",
            Self::Offline => "offline",
            Self::Stopped => "stopped",
            Self::Frozen => "frozen",
            Self::Standby => "standby",
            Self::Legacy => "legacy",
            Self::Indirect => "not a neighbour",
            Self::Unknown => "unknown",
        }
    }

    /// Returns the colour name: `ink`, `news`, `wait`, `bad` or `idle`.
    pub(crate) fn tone(self) -> &'static str {
        match self {
            Self::Local | Self::Online | Self::Origin | Self::Indirect => "ink",
            Self::Holding | Self::Downloading | Self::Announced => "news",
            Self::Behind | Self::Stopped | Self::Frozen | Self::Standby => "wait",
            Self::Failed | Self::Offline | Self::Legacy => "bad",
            Self::Pending | Self::Unknown => "idle",
        }
    }

    /// Returns whether the mark is drawn on top and labelled even in a crowded graph. `Behind` is not a problem, because
    /// every upload briefly puts every machine behind.
    pub fn is_problem(self) -> bool {
        matches!(self, Self::Failed | Self::Offline | Self::Legacy | Self::Stopped | Self::Frozen | Self::Standby)
    }
}

impl From<PeerState> for Status {
    fn from(state: PeerState) -> Self {
        match state {
            PeerState::Up => Self::Local,
            PeerState::Remote => Self::Online,
            PeerState::Origin => Self::Origin,
            PeerState::Left => Self::Stopped,
            PeerState::Killed => Self::Offline,
            PeerState::StandsBy => Self::Standby,
            PeerState::Frozen => Self::Frozen,
            PeerState::Unknown => Self::Unknown,
        }
    }
}
