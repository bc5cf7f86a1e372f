//! Filters events by file, peer or user.

use crate::ids::{FileId, PeerId, UserId};
use crate::wire::event::{Audience, Event};
use crate::wire::queue::ChangeKind;

impl Event {
    pub fn file(&self) -> Option<&FileId> {
        match self {
            Self::FileStored { file, .. }
            | Self::FilePublished { file, .. }
            | Self::FileForwarded { file, .. }
            | Self::UpdateReceived { file, .. }
            | Self::UpdateApplied { file, .. }
            | Self::ContentCame { file, .. }
            | Self::ContentHeld { file, .. }
            | Self::ContentWaits { file, .. }
            | Self::RolloutChanged { file, .. }
            | Self::MachineFinished { file, .. } => Some(file),
            Self::Hidden { .. }
            | Self::MachineChanged { .. }
            | Self::MachineForgotten { .. }
            | Self::ExternalBridges { .. }
            | Self::DeadLettered { .. }
            | Self::OriginStarted { .. }
            | Self::PeerStarted { .. }
            | Self::PeerStopped { .. }
            | Self::PeerForgotten { .. }
            | Self::PeerTold { .. }
            | Self::SameIdentity { .. }
            | Self::PeerBack { .. }
            | Self::PeerLearned { .. }
            | Self::LinkUp { .. }
            | Self::LinkDown { .. }
            | Self::Broker { .. }
            | Self::Bridge { .. }
            | Self::ConditionRaised { .. }
            | Self::ConditionCleared { .. }
            | Self::FaultMade { .. }
            | Self::FaultHealed { .. }
            | Self::Lab { .. }
            | Self::LabRace { .. }
            | Self::LabFinished { .. } => None,
        }
    }

    /// Returns whether this event changes a file that `user` had access to. The change may have deleted or unshared the
    /// file.
    pub fn is_for(&self, user: &UserId) -> bool {
        let Self::FileStored { audience: Audience { owner, shared_with }, .. } = self else { return false };
        owner.as_ref() == Some(user) || shared_with.contains(user)
    }

    /// Returns the deleted file, if this event deletes one that `user` had access to.
    pub fn deletion_for(&self, user: &UserId) -> Option<&FileId> {
        let is_deletion = matches!(self, Self::FileStored { change: ChangeKind::Deleted, .. });
        self.file().filter(|_| is_deletion && self.is_for(user))
    }

    /// Returns whether this event is a sharing change in which `user` gains, keeps or loses access.
    pub fn is_share_with(&self, user: &UserId) -> bool {
        matches!(self, Self::FileStored { change: ChangeKind::Shared, audience, .. } if audience.shared_with.contains(user))
    }

    /// Returns whether the event only refreshes counts, and is too frequent for logs.
    pub fn is_routine(&self) -> bool {
        matches!(self, Self::MachineChanged { state_changed: false, .. } | Self::RolloutChanged { .. })
    }

    pub fn is_hidden(&self) -> bool {
        matches!(self, Self::Hidden { .. })
    }

    /// Redacts the event for a subscriber with access only to files for which `sees` returns true. Condition details
    /// and dead letters are always redacted because they can name any file.
    #[must_use]
    pub fn seen(&self, sees: impl Fn(&FileId) -> bool) -> Self {
        if let Self::ConditionRaised { condition, .. } = self {
            return Self::ConditionRaised { condition: *condition, detail: String::new() };
        }
        let is_hidden = matches!(self, Self::DeadLettered { .. }) || self.file().is_some_and(|file| !sees(file));
        if !is_hidden {
            return self.clone();
        }
        let count = if let Self::UpdateApplied { peer, files, .. } = self { Some((*peer, *files)) } else { None };
        let (peer, files) = count.unzip();
        Self::Hidden { peer, files }
    }

    /// Returns whether the event involves the given peer in any role.
    pub fn is_about(&self, wanted: &PeerId) -> bool {
        match self {
            Self::UpdateReceived { peer, from: other, .. }
            | Self::LinkUp { peer, neighbour: other, .. }
            | Self::LinkDown { peer, neighbour: other, .. } => peer == wanted || other == wanted,
            Self::ContentCame { peer, from, .. } => peer == wanted || from.contains(wanted),
            Self::UpdateApplied { peer, .. }
            | Self::ContentHeld { peer, .. }
            | Self::ContentWaits { peer, .. }
            | Self::OriginStarted { peer, .. }
            | Self::PeerStarted { peer, .. }
            | Self::PeerStopped { peer, .. }
            | Self::PeerForgotten { peer }
            | Self::PeerTold { peer, .. }
            | Self::SameIdentity { peer, .. }
            | Self::PeerBack { peer }
            | Self::MachineChanged { peer, .. }
            | Self::MachineForgotten { peer, .. }
            | Self::MachineFinished { peer, .. }
            | Self::PeerLearned { peer, .. } => peer == wanted,
            Self::FaultMade { fault, .. } => {
                fault.peers.contains(wanted) || fault.others.as_ref().is_some_and(|others| others.contains(wanted))
            }
            Self::FileStored { .. }
            | Self::FilePublished { .. }
            | Self::FileForwarded { .. }
            | Self::Hidden { .. }
            | Self::DeadLettered { .. }
            | Self::Broker { .. }
            | Self::Bridge { .. }
            | Self::ConditionRaised { .. }
            | Self::ConditionCleared { .. }
            | Self::FaultHealed { .. }
            | Self::Lab { .. }
            | Self::LabRace { .. }
            | Self::RolloutChanged { .. }
            | Self::ExternalBridges { .. }
            | Self::LabFinished { .. } => false,
        }
    }
}
