//! The messages of the status protocol, in one enum for each direction.
//!
//! ```text
//! machine                          server
//!    FIRST_BYTE              ──►
//!                            ◄──   Welcome
//!    Hello                   ──►
//!                            ◄──   Sync
//!    Abilities               ──►
//!    Files …, Synced         ──►
//!    Files, Info, Heartbeat  ──►
//!    Goodbye                 ──►
//! ```
//!
//! A variant's position is its kind on the wire, so a new message goes last and raises [`Message::KINDS`].

use serde::{Deserialize, Serialize};
use shared::ids::{FileId, PeerId, Version};
use shared::wire::status::{
    Digests, FileReport, Hello, MAX_DEPLOYMENTS, MAX_ITEMS, MAX_NAME_BYTES, MAX_TEXT_BYTES, MachineInfo, Message,
    NameKey, Revision, StatusError, limit,
};

use crate::wire::ability::Abilities;
use crate::wire::deploy_report::{DeploymentReport, Health, MAX_DEFINITION_BYTES};
use crate::wire::deploy_status::Details;
use crate::wire::prefetch::{MAX_UPLOADS, Upload};
use crate::wire::service::Membership;
use crate::wire::set::Tie;
use crate::wire::slot::{Change, Grant, SlotReport};
use crate::wire::trial::{Offer, Progress, RolloutEnd, TrialReport};
use crate::wire::turn::{HoldMark, PolicyRecord, TurnOrder};
use crate::wire::urgency::Urgent;

/// Far above the size of the longest policy with its proof.
pub const MAX_POLICY_BYTES: usize = 4096;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToServer {
    Hello(Hello),
    /// Replaces the machine's description.
    Info(MachineInfo),
    /// Replaces the status of the listed files.
    Files(Vec<FileReport>),
    /// Ends the response to [`ToMachine::Sync`]. Bit `n` is set if every file of bucket `n` was sent.
    Synced {
        buckets: u64,
    },
    Heartbeat,
    /// The machine is shutting down gracefully.
    Goodbye,
    /// Replaces the machine's details, and shows that it understands [`ToMachine::Retry`] and [`ToMachine::Uploads`].
    Details(Details),
    /// The machine takes part in staged rollouts, and goes first for the listed names. Repeated when its names change.
    Join {
        canary_for: Vec<NameKey>,
    },
    Trial(TrialReport),
    /// Precedes every result and trial report that depends on it.
    Deployment(DeploymentReport),
    /// Precedes the first file report of a connection.
    Abilities(Abilities),
    /// Follows the records of its names, and precedes [`Self::Join`] and every trial report that depends on it.
    Slots(SlotReport),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToMachine {
    /// Identifies the server, which a machine may know by several addresses.
    Welcome {
        server: PeerId,
    },
    /// Requests the files of every bucket whose digest differs from the server's.
    Sync(Digests),
    /// The server is closing the connection.
    Refused {
        reason: String,
    },
    /// The version was pushed again. The machine retries it or repairs its release, and then reports on the file.
    Retry {
        file: FileId,
        revision: Revision,
    },
    Offer(Box<Offer>),
    End(RolloutEnd),
    /// Replaces the list of uploads that the machine may prefetch.
    Uploads(Vec<Upload>),
    Turn(TurnOrder),
    Hold(HoldMark),
    Policy(NameKey, Box<PolicyRecord>),
    /// Whether a name in `after` has a rollout that is open, or aborted and not yet discarded.
    Unsettled(NameKey, bool),
    Grant(Grant),
    /// An offer without a slot. The machine tries the candidate only if its service is still out of use.
    Admission(Box<Offer>),
    /// The change has reached every online machine.
    Settled(NameKey, Change),
    /// The offer for one member of a set, which a peer that would try it alone cannot read.
    SetOffer {
        offer: Box<Offer>,
        has_slot: bool,
        set: Vec<NameKey>,
    },
    /// Answers an inquiry: the name's versions up to this one need no others than these.
    Ties(NameKey, Version, Vec<Tie>),
    /// A declared service's restart counter.
    Restart(String, u64),
    Drain(HoldMark),
    /// The change needs no patience: its drain is short, and it goes before an operator's drain that has yet to begin.
    Urgent(Urgent),
}

impl Message for ToServer {
    const KINDS: u8 = 12;

    fn check(&self) -> Result<(), StatusError> {
        match self {
            Self::Hello(Hello { info, .. }) | Self::Info(info) => info.check(),
            Self::Files(files) => files.iter().try_for_each(FileReport::check),
            Self::Details(Details { live, disks, .. }) => {
                limit("release list", live.len(), MAX_DEPLOYMENTS)?;
                limit("disk list", disks.len(), MAX_ITEMS)?;
                disks.iter().try_for_each(|disk| limit("disk name", disk.directory.len(), MAX_NAME_BYTES))
            }
            Self::Join { canary_for } => limit("canary list", canary_for.len(), MAX_DEPLOYMENTS),
            Self::Trial(TrialReport { progress: Progress::Failed(failure), .. }) => {
                limit("failure reason", failure.reason.len(), MAX_TEXT_BYTES)
            }
            Self::Deployment(record) => {
                let DeploymentReport { health, drift, policy, awaited, definitions, memberships, warnings, .. } =
                    record;
                limit("warning list", warnings.len(), MAX_ITEMS)?;
                warnings.iter().try_for_each(|text| limit("warning", text.len(), MAX_DEFINITION_BYTES))?;
                limit("service list", memberships.len(), MAX_ITEMS)?;
                memberships.iter().try_for_each(check_membership)?;
                limit("awaited name", awaited.as_ref().map_or(0, String::len), MAX_TEXT_BYTES)?;
                limit("definition list", definitions.len(), MAX_ITEMS)?;
                let mut texts = definitions.iter().flat_map(|it| [&it.name, &it.path, &it.defined_in]);
                texts.try_for_each(|text| limit("definition", text.len(), MAX_DEFINITION_BYTES))?;
                policy.as_deref().map_or(Ok(()), check_policy)?;
                if let Health::Unhealthy(reason) | Health::ReloadFailed(reason) = health {
                    limit("failure reason", reason.len(), MAX_TEXT_BYTES)?;
                }
                limit("drift description", drift.as_ref().map_or(0, String::len), MAX_TEXT_BYTES)
            }
            Self::Slots(SlotReport { services, .. }) => {
                // Deployments that are ending come on top of the defined ones.
                limit("name list", services.iter().map(|it| it.names.len().max(1)).sum(), 4 * MAX_DEPLOYMENTS)?;
                let mut failures = services.iter().flat_map(|service| &service.drain_failure);
                failures.try_for_each(|reason| limit("failure reason", reason.len(), MAX_TEXT_BYTES))?;
                let names = services.iter().flat_map(|service| &service.names);
                let mut errors = names.filter_map(|name| name.vitals.as_ref()?.error.as_ref());
                errors.try_for_each(|error| limit("failure reason", error.len(), MAX_TEXT_BYTES))?;
                let mut declared = services.iter().flat_map(|service| &service.declared);
                declared.try_for_each(|name| limit("service name", name.len(), MAX_NAME_BYTES))
            }
            Self::Synced { .. } | Self::Heartbeat | Self::Goodbye | Self::Trial(_) | Self::Abilities(_) => Ok(()),
        }
    }
}

impl ToMachine {
    pub fn offer(&self) -> Option<&Offer> {
        let (Self::Offer(offer) | Self::Admission(offer) | Self::SetOffer { offer, .. }) = self else { return None };
        Some(offer)
    }
}

impl Message for ToMachine {
    const KINDS: u8 = 19;

    fn check(&self) -> Result<(), StatusError> {
        match self {
            Self::Sync(digests) => digests.check(),
            Self::Refused { reason } => limit("reason", reason.len(), MAX_TEXT_BYTES),
            Self::Offer(offer) | Self::Admission(offer) | Self::SetOffer { offer, .. } => {
                limit("file name", offer.candidate.update.name.len(), MAX_TEXT_BYTES)
            }
            Self::Uploads(uploads) => {
                limit("upload list", uploads.len(), MAX_UPLOADS)?;
                uploads.iter().try_for_each(|upload| limit("file name", upload.update.name.len(), MAX_TEXT_BYTES))
            }
            Self::Policy(_, record) => check_policy(record),
            Self::Restart(service, _) | Self::Urgent(Urgent::Restart(service, _)) => {
                limit("service name", service.len(), MAX_NAME_BYTES)
            }
            Self::Ties(..)
            | Self::Urgent(_)
            | Self::Drain(_)
            | Self::Welcome { .. }
            | Self::Retry { .. }
            | Self::End(_)
            | Self::Turn(_)
            | Self::Hold(_)
            | Self::Unsettled(..)
            | Self::Grant(_)
            | Self::Settled(..) => Ok(()),
        }
    }
}

fn check_policy(record: &PolicyRecord) -> Result<(), StatusError> {
    limit("policy", record.policy.len() + record.proof.len(), MAX_POLICY_BYTES)
}

fn check_membership(Membership { service, policy, after, omitted, .. }: &Membership) -> Result<(), StatusError> {
    limit("service name", service.as_ref().map_or(0, String::len), MAX_NAME_BYTES)?;
    limit("policy", policy.as_ref().map_or(0, String::len), MAX_POLICY_BYTES)?;
    limit("name list", after.len().max(omitted.len()), MAX_ITEMS)?;
    omitted.iter().try_for_each(|name| limit("definition", name.len(), MAX_DEFINITION_BYTES))
}
