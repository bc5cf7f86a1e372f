//! Converts between the released types of `shared` and the current ones.

use shared::wire::fleet::{self, RolloutMachine, RolloutOut};
use shared::wire::labels::Labels;
use shared::wire::names;
use shared::wire::status::{Report, ServerMessage};

use crate::wire::delivery::{DeliveryMachine, DeliveryOut};
use crate::wire::machine::MachineOut;
use crate::wire::publication::PublishOut;
use crate::wire::status_message::{ToMachine, ToServer};

impl From<Report> for ToServer {
    fn from(report: Report) -> Self {
        match report {
            Report::Hello(hello) => Self::Hello(hello),
            Report::Info(info) => Self::Info(info),
            Report::Files(files) => Self::Files(files),
            Report::Synced { buckets } => Self::Synced { buckets },
            Report::Heartbeat => Self::Heartbeat,
            Report::Goodbye => Self::Goodbye,
        }
    }
}

impl From<ServerMessage> for ToMachine {
    fn from(message: ServerMessage) -> Self {
        match message {
            ServerMessage::Welcome { server } => Self::Welcome { server },
            ServerMessage::Sync(digests) => Self::Sync(digests),
            ServerMessage::Refused { reason } => Self::Refused { reason },
        }
    }
}

impl From<fleet::MachineOut> for MachineOut {
    fn from(
        fleet::MachineOut {
            id,
            name,
            state,
            last_seen,
            addr,
            version,
            local,
            legacy,
            ephemeral,
            stores_content,
            free_bytes,
            files_behind,
            files_failed,
            neighbours,
            conditions,
            rejected_updates,
            last_rejection,
        }: fleet::MachineOut,
    ) -> Self {
        Self {
            drain: None,
            id,
            name,
            state,
            last_seen,
            addr,
            version,
            local,
            legacy,
            ephemeral,
            stores_content,
            free_bytes,
            files_behind,
            files_failed,
            neighbours,
            conditions,
            rejected_updates,
            last_rejection,
            disks: Vec::new(),
            labels: Labels::default(),
            zone: None,
            hold: None,
            deployments: Vec::new(),
            services: Vec::new(),
            runs: Vec::new(),
        }
    }
}

impl From<MachineOut> for fleet::MachineOut {
    fn from(
        MachineOut {
            id,
            name,
            state,
            last_seen,
            addr,
            version,
            local,
            legacy,
            ephemeral,
            stores_content,
            free_bytes,
            files_behind,
            files_failed,
            neighbours,
            conditions,
            rejected_updates,
            last_rejection,
            ..
        }: MachineOut,
    ) -> Self {
        Self {
            id,
            name,
            state,
            last_seen,
            addr,
            version,
            local,
            legacy,
            ephemeral,
            stores_content,
            free_bytes,
            files_behind,
            files_failed,
            neighbours,
            conditions,
            rejected_updates,
            last_rejection,
        }
    }
}

impl From<RolloutOut> for DeliveryOut {
    fn from(
        RolloutOut {
            id,
            filename,
            owner_id,
            version,
            size_bytes,
            expected,
            done,
            complete,
            superseded,
            counts,
            machines,
        }: RolloutOut,
    ) -> Self {
        let machines = machines.into_iter().map(Into::into).collect();
        Self {
            id,
            filename,
            owner_id,
            version,
            size_bytes,
            expected,
            done,
            complete,
            superseded,
            counts,
            machines,
            only_stored: false,
            removed: false,
            halt: None,
            notes: Vec::new(),
            stages: None,
            drifted: None,
        }
    }
}

impl From<DeliveryOut> for RolloutOut {
    fn from(
        DeliveryOut {
            id,
            filename,
            owner_id,
            version,
            size_bytes,
            expected,
            done,
            complete,
            superseded,
            counts,
            machines,
            ..
        }: DeliveryOut,
    ) -> Self {
        let machines = machines.into_iter().map(Into::into).collect();
        Self { id, filename, owner_id, version, size_bytes, expected, done, complete, superseded, counts, machines }
    }
}

impl From<RolloutMachine> for DeliveryMachine {
    fn from(
        RolloutMachine {
            id,
            name,
            state,
            error,
            detail,
            machine_state,
            last_seen,
            current_version,
            held_bytes,
            bytes_per_second,
            announced_ms,
            stored_ms,
            done_ms,
            from,
            hops,
        }: RolloutMachine,
    ) -> Self {
        Self {
            id,
            name,
            state,
            error,
            detail,
            machine_state,
            last_seen,
            current_version,
            held_bytes,
            bytes_per_second,
            announced_ms,
            stored_ms,
            done_ms,
            from,
            hops,
            skipped: None,
            wait: None,
            drained: false,
            facts: None,
        }
    }
}

impl From<DeliveryMachine> for RolloutMachine {
    fn from(
        DeliveryMachine {
            id,
            name,
            state,
            error,
            detail,
            machine_state,
            last_seen,
            current_version,
            held_bytes,
            bytes_per_second,
            announced_ms,
            stored_ms,
            done_ms,
            from,
            hops,
            ..
        }: DeliveryMachine,
    ) -> Self {
        Self {
            id,
            name,
            state,
            error,
            detail,
            machine_state,
            last_seen,
            current_version,
            held_bytes,
            bytes_per_second,
            announced_ms,
            stored_ms,
            done_ms,
            from,
            hops,
        }
    }
}

impl From<names::PublishOut> for PublishOut {
    fn from(names::PublishOut { file, changed }: names::PublishOut) -> Self {
        Self { file, changed, stages: None, with: Vec::new() }
    }
}

impl From<PublishOut> for names::PublishOut {
    fn from(PublishOut { file, changed, .. }: PublishOut) -> Self {
        Self { file, changed }
    }
}
