//! Exchanges the last reports of offline machines with the other hosts, which may have missed them.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_base::clock;
use grapevine_control::wire::deploy_status::LiveRelease;
use grapevine_control::wire::roster::LastReports;
use shared::ids::PeerId;
use shared::wire::fleet::MachineState;
use shared::wire::roster::MachineSource;
use shared::wire::status::FileReport;

use crate::machine::Machine;
use crate::roster::Roster;
use crate::roster::publishing::CONNECT_GRACE;

/// Number of files whose states are shared, in addition to those that the machine deploys. The most recently changed
/// are chosen.
const MAX_FILES: usize = 1000;
/// How long a machine is offline before its reports are shared, so that a reconnection writes nothing.
const RECONNECT_TIME: Duration = Duration::from_secs(1);

impl Roster {
    /// Returns the permanent machines that are offline, each with its `reported_ms` if its reports should be shared.
    pub(crate) fn absentees(&self) -> Vec<(PeerId, Option<u64>)> {
        let is_absent = |(_, machine): &(&PeerId, &Machine)| {
            machine.source == MachineSource::Remote && !machine.is_online() && !machine.is_ephemeral()
        };
        let reported = |machine: &Machine| {
            let wait = if machine.was_online { RECONNECT_TIME } else { CONNECT_GRACE };
            if machine.state_since.elapsed() >= wait { machine.reported_ms } else { None }
        };
        self.machines.iter().filter(is_absent).map(|(id, machine)| (*id, reported(machine))).collect()
    }

    pub(crate) fn last_reports(&self, id: PeerId) -> Option<LastReports> {
        let machine = self.machines.get(&id)?;
        let latest = || self.index.live().iter().rev().filter_map(|position| self.index.latest_at(position));
        let mut files: BTreeSet<_> = latest().take(MAX_FILES).map(|update| &update.file).collect();
        files.extend(machine.live.keys());
        let mut reports = Vec::new();
        for file in files {
            let slots = self.index.slots(file);
            reports.extend(slots.iter().filter_map(|slot| {
                let state = machine.files.get(file, slots, slot.revision)?;
                Some(FileReport {
                    file: file.clone(),
                    revision: slot.revision,
                    phase: state.phase,
                    arrival: None,
                    progress: None,
                    error: state.error.cloned(),
                })
            }));
        }
        let live = machine.live.iter().flat_map(|(file, versions)| {
            versions.iter().map(|version| LiveRelease { file: file.clone(), version: *version })
        });
        Some(LastReports {
            last_seen_ms: machine.reported_ms?,
            stopped: machine.state == MachineState::Stopped,
            files: reports,
            live: live.collect(),
            deployments: machine.records.values().cloned().collect(),
        })
    }

    /// Adopts the reports that another host received, if they are more recent. Returns `false` if some concern versions
    /// that this host does not know yet, so that the caller should offer them again.
    ///
    /// Only whole reports count as recent. Suppose that web-1 reports v1 to one host, greets the other and dies. The
    /// second host has seen it last but knows nothing, and must not make both forget that web-1 runs v1.
    pub(crate) fn adopt_reports(&mut self, id: PeerId, reports: LastReports) -> bool {
        let Some(machine) = self.machines.get_mut(&id).filter(|machine| !machine.is_online()) else { return true };
        if machine.reported_ms > Some(reports.last_seen_ms) {
            return true;
        }
        // A later connection that ended early may have changed what this host knows of the same reports.
        let was_seen_since = machine.last_seen_ms > Some(reports.last_seen_ms);
        let is_outdated = was_seen_since && machine.reported_ms == Some(reports.last_seen_ms);

        let mut is_complete = true;
        for report in reports.files {
            if self.index.position(&report.file, report.revision).is_none() {
                is_complete &= self.index.latest(&report.file).is_some_and(|it| it.version >= report.revision.version);
                continue;
            }
            // The hosts' clocks may differ, so an older version never replaces a newer one.
            let newest = machine.files.history(&report.file, self.index.slots(&report.file)).next();
            let order = newest.map_or(Ordering::Less, |(newest, _)| newest.version.cmp(&report.revision.version));
            if order.is_lt() || (order.is_eq() && !is_outdated) {
                machine.files.set(&self.index, report, clock::now_ms());
            }
        }

        if !is_outdated {
            reports.deployments.iter().for_each(|record| self.configurations.note(record));
            machine.restore_records(reports.deployments);
            machine.live.clear();
            for LiveRelease { file, version } in reports.live {
                machine.live.entry(file).or_default().insert(version);
            }
        }
        machine.reported_ms = Some(reports.last_seen_ms);
        if !was_seen_since {
            machine.last_seen_ms = Some(reports.last_seen_ms);
            machine.state = if reports.stopped { MachineState::Stopped } else { MachineState::Offline };
        }
        self.files_changed = true;
        self.touch(id);
        is_complete
    }

    /// Returns a number that grows whenever this host learns of a version.
    pub(crate) fn known_versions(&self) -> u32 {
        self.index.next_position()
    }
}
