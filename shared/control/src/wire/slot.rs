//! Slots: the permission to take a service out of use. [`crate::rollout::gate`] has the rules.

use serde::{Deserialize, Serialize};
use shared::ids::{PeerId, Version};
use shared::wire::status::{MAX_FRAME_BYTES, NameKey};
use shared::wire::zone::Zone;

use crate::wire::mark::HoldMark;
use crate::wire::trial::RolloutId;
use crate::wire::vitals::Vitals;

/// All services of a machine at one instant. Replaces its previous report.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "SlotFrame", into = "SlotFrame")]
pub struct SlotReport {
    /// Grows with each report and across restarts, so that a host with an older report frees no slot.
    pub serial: u64,
    pub services: Vec<ServiceReport>,
    /// The names whose state the peer has not read. They may have a slot.
    pub unread: Vec<NameKey>,
}

/// A [`SlotReport`] on the wire. The vitals follow the services instead of being inside them.
#[derive(Serialize, Deserialize)]
struct SlotFrame {
    serial: u64,
    services: Vec<ServiceReport>,
    unread: Vec<NameKey>,
    /// One for each name of each service.
    vitals: Vec<Option<Vitals>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceReport {
    /// The names of its `[[peer.service]]` tables. It has several if they share a `reload` or `drain`.
    pub declared: Vec<String>,
    /// One for each deployment.
    pub names: Vec<NameReport>,
    /// The number of the slot that it holds.
    pub slot: Option<u64>,
    /// The number of its request for the changes that `names` want.
    pub request: Option<u64>,
    /// Whether an earlier request for them has ended with a failed `check` or `drain`.
    pub is_retry: bool,
    pub outage: Option<Outage>,
    /// The latest beginning or end of an operator's drain that it knows.
    pub drain: HoldMark,
    pub maintenance: Maintenance,
    /// Why `drain` fails during maintenance.
    pub drain_failure: Option<String>,
}

/// A service's way through a drain that an operator has ordered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Maintenance {
    #[default]
    None,
    /// The drain has ended, and the service is not back yet.
    Ending,
    /// It changes nothing, and runs no check.
    Drained,
    /// The same, but `drain` has yet to succeed.
    Draining,
}

/// Why a further change cannot take a service out of use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outage {
    /// It has failed in its slot, and is not back.
    Failed,
    /// It has no slot, and is known to serve nobody.
    Down,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameReport {
    pub name: NameKey,
    pub live: Option<Version>,
    pub wants: Option<Change>,
    /// The positions of the service's other names without whose change this one cannot be made.
    pub after: Vec<usize>,
    /// Whether the service holds its slot for this name.
    pub is_changing: bool,
    /// Its latest change, unless that came through a rollout or had no policy.
    pub made: Option<Made>,
    /// The version that has failed here outside a rollout.
    pub rejected: Option<Version>,
    /// The service's restart counter at the name's latest reload. `None` if it has no release or no `reload`, or knows no counter.
    pub restarted: Option<u64>,
    /// The version whose ties it needs to know.
    pub inquires: Option<Version>,
    /// `None` if the report would not fit in a frame with them.
    #[serde(skip)]
    pub vitals: Option<Vitals>,
}

/// A change of one name outside a rollout. Equal changes on different machines vouch for each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Change {
    /// The version that runs afterwards.
    pub version: Version,
    pub cause: Cause,
    /// A fingerprint of the path, owner, group and mode, if any of them changes.
    pub settings: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The latest version has other content than the live release.
    Version,
    Settings,
    /// The live release has drifted, and was pushed again.
    Repair,
    /// The machine leaves the candidate of this rollout.
    Undo(RolloutId),
    /// The service must read a release that the machine already has.
    Restart,
    Removal,
    /// An operator has raised the restart counter to this value.
    Order(u64),
    /// An operator has drained the machine.
    Drain,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Made {
    pub change: Change,
    pub proof: Proof,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Proof {
    /// The service has failed with the change. A later candidate that works does not undo that.
    Failed,
    None,
    /// The change has passed its soak on this machine.
    Soaked,
    /// A server has found that it has reached every online machine.
    Settled,
}

/// Answers one request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub request: u64,
    /// That of the report with the request. A machine whose clock was set back continues above it.
    pub serial: u64,
    /// The names that may change. The others are halted, or not covered by `--now`.
    pub names: Vec<NameKey>,
    /// Set if the machine goes first.
    pub soak_ms: Option<u64>,
}

/// A slot as the server stores it. No deadline ends it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slot {
    pub machine: PeerId,
    pub zone: Option<Zone>,
    pub purpose: Purpose,
    /// Only a report with at least this serial can end it.
    pub serial: u64,
    /// In Unix milliseconds on the database's clock.
    pub since_ms: u64,
    /// See [`ServiceReport::declared`].
    pub declared: Vec<String>,
    /// All names of the service on that machine.
    pub group: Vec<NameKey>,
    /// Those that change.
    pub names: Vec<NameKey>,
    /// Those in whose state files the machine keeps the slot, each with [`SlotReport::count_live`] at the grant.
    #[serde(default)]
    pub live: Vec<(NameKey, usize)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    /// Lasts while the machine reports a request or a slot with this number.
    Turn { number: u64, soak_ms: Option<u64> },
    /// Lasts while the machine may begin this attempt. From then on, it reports a slot with a number of its own.
    Trial { rollout: RolloutId, attempt: u32 },
    /// The machine may have a slot that the restored backup lacks. Lasts until it reports.
    Unknown,
}

impl From<SlotReport> for SlotFrame {
    fn from(SlotReport { serial, services, unread }: SlotReport) -> Self {
        let vitals = services.iter().flat_map(|service| &service.names).map(|name| name.vitals.clone()).collect();
        Self { serial, services, unread, vitals }
    }
}

impl From<SlotFrame> for SlotReport {
    fn from(SlotFrame { serial, mut services, unread, vitals }: SlotFrame) -> Self {
        for (name, vitals) in services.iter_mut().flat_map(|service| &mut service.names).zip(vitals) {
            name.vitals = vitals;
        }
        Self { serial, services, unread }
    }
}

impl SlotReport {
    /// Leaves out the vitals if they do not fit in a frame, as when hundreds of services fail at once. The slots must arrive.
    #[must_use]
    pub fn fitted(mut self) -> Self {
        // The kind of the message takes one byte.
        if !postcard::to_vec(&self).is_ok_and(|frame| frame.len() < MAX_FRAME_BYTES) {
            self.services.iter_mut().flat_map(|service| &mut service.names).for_each(|name| name.vitals = None);
        }
        self
    }

    /// Returns the services that a server cannot tell apart, such as two tables with one name.
    fn alike(&self, declared: &[String], name: NameKey) -> impl Iterator<Item = &ServiceReport> {
        self.services.iter().filter(move |it| it.declared == declared && it.has(name))
    }

    /// Returns how many of the services with these `declared` names have a live release of `name`.
    pub(crate) fn count_live(&self, declared: &[String], name: NameKey) -> usize {
        self.alike(declared, name).filter(|it| it.has_live(name)).count()
    }
}

impl Slot {
    /// Returns whether the machine cannot tell if it still holds the slot.
    pub(crate) fn is_unread_in(&self, report: &SlotReport) -> bool {
        report.unread.iter().any(|name| self.names.contains(name) || self.group.contains(name))
            || self.is_lost_in(report)
    }

    /// Returns whether the machine has lost the state file with the slot. Only a removal takes away a live release.
    ///
    /// Suppose that web-1 is drained, and restarts with a corrupt file. It reports no slot, but is still out of service. So
    /// this slot lasts until the machine has another, or has deployed the name again.
    pub(crate) fn is_lost_in(&self, report: &SlotReport) -> bool {
        let is_lost = |&(name, count): &(NameKey, usize)| {
            let lacks_it = |it: &ServiceReport| it.slot.is_none() && !it.has_live(name);
            report.alike(&self.declared, name).any(lacks_it) && report.count_live(&self.declared, name) < count
        };
        report.serial > self.serial && self.live.iter().any(is_lost)
    }
}

impl Maintenance {
    pub fn is_active(self) -> bool {
        self >= Self::Drained
    }
}

impl NameReport {
    pub fn new(name: NameKey) -> Self {
        Self {
            name,
            live: None,
            wants: None,
            after: Vec::new(),
            is_changing: false,
            made: None,
            rejected: None,
            restarted: None,
            inquires: None,
            vitals: None,
        }
    }

    /// Returns its latest change, until that has reached every online machine.
    pub fn unsettled(&self) -> Option<Change> {
        self.made.filter(|made| made.proof != Proof::Settled).map(|made| made.change)
    }
}

impl ServiceReport {
    pub fn has(&self, name: NameKey) -> bool {
        self.names.iter().any(|it| it.name == name)
    }

    /// Returns the name under which it asks for a slot in order to drain, if it does.
    pub fn drain_request(&self) -> Option<NameKey> {
        self.names.iter().find(|it| it.wants.is_some_and(|change| change.cause == Cause::Drain)).map(|it| it.name)
    }

    pub fn group(&self) -> Vec<NameKey> {
        self.names.iter().map(|it| it.name).collect()
    }

    fn has_live(&self, name: NameKey) -> bool {
        self.names.iter().any(|it| it.name == name && it.live.is_some())
    }

    /// Returns the names that it holds its slot for. If those have left the service, the others inherit the slot.
    pub fn changing(&self) -> Vec<NameKey> {
        let changing: Vec<_> = self.names.iter().filter(|it| it.is_changing).map(|it| it.name).collect();
        if changing.is_empty() && self.slot.is_some() { self.group() } else { changing }
    }
}
