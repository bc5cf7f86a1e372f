//! What each machine runs, as the map shows it in place of the state of its peer.

use shared::ids::PeerId;

use crate::layout::status::Status;
use crate::layout::zones::Zones;
use crate::small_map::SmallMap;

/// How a state is drawn, and named in the legend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Symbol {
    /// The status that has this shape.
    pub shape: Status,
    /// A colour name, as in [`Status::tone`], or `good`.
    pub tone: &'static str,
    pub label: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mark {
    pub symbol: Symbol,
    /// Follows the machine's name.
    pub caption: String,
    /// Whether the machine is named even in a crowded graph.
    pub is_exception: bool,
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct Overlay {
    /// Empty if the map shows the peers.
    pub marks: SmallMap<PeerId, Mark>,
    pub zones: Zones,
    pub legend: Vec<Symbol>,
}

impl From<Status> for Symbol {
    fn from(status: Status) -> Self {
        Self { shape: status, tone: status.tone(), label: status.label() }
    }
}

impl Overlay {
    /// Returns whether a peer in `status` is drawn as its mark or, without one, as a bystander.
    pub fn covers(&self, status: Status) -> bool {
        !self.legend.is_empty() && matches!(status, Status::Local | Status::Online | Status::Behind | Status::Failed)
    }
}
