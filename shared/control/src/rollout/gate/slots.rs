//! Keeps the stored slots in step with what the machines report.

use std::collections::BTreeSet;

use shared::ids::PeerId;
use shared::wire::status::NameKey;

use crate::rollout::coordinator::Observation;
use crate::rollout::gate::{Contact, Coordination, Ledger, Seen, View};
use crate::rollout::trial::TRANSIT_MS;
use crate::wire::rollout::{Rollout, TrialState};
use crate::wire::slot::{Cause, Maintenance, Purpose, ServiceReport, Slot};
use crate::wire::trial::{Progress, progress_in};

/// Ends the slots that have been returned, and records those that machines hold without this ledger's knowledge: the slot
/// of a trial, and any from before a restore.
pub(super) fn follow(ledger: &mut Ledger, view: &View, now_ms: u64) {
    for (file, Coordination { rollout, turns, .. }) in ledger.iter_mut() {
        // Grapevine 0.5.0 has stored these.
        for slot in turns.slots.iter_mut().filter(|slot| slot.names.is_empty()) {
            if let Some((name, _)) = view.files.iter().find(|(_, it)| *it == file) {
                slot.names.push(*name);
                slot.since_ms = now_ms;
            }
        }

        // One deployment that waits for a program must not keep the slots of all the machine's services.
        for slot in turns.slots.iter_mut().filter(|slot| slot.purpose == Purpose::Unknown) {
            if let Some(seen) = view.machines.get(&slot.machine).filter(|seen| seen.contact == Contact::Online) {
                slot.names.retain(|name| seen.report.unread.contains(name));
            }
        }

        // Another host may have begun to use the file since this one looked.
        let observations = view.observations.get(file);
        turns.slots.retain(|slot| match view.machines.get(&slot.machine).zip(observations) {
            Some((seen, all)) => !is_returned(slot, seen, rollout.as_ref(), all.online.get(&slot.machine), now_ms),
            None => !view.forgotten.contains(&slot.machine),
        });
    }

    let known = numbers(ledger);
    for (id, seen) in view
        .machines
        .iter()
        .filter(|(_, seen)| matches!(seen.contact, Contact::Online | Contact::Stopped) && !seen.is_held)
    {
        for service in &seen.report.services {
            if let Some(number) = service.slot.filter(|number| !known.contains(&(*id, *number))) {
                store(
                    ledger,
                    view,
                    &new(*id, seen, service, Purpose::Turn { number, soak_ms: None }, service.changing(), now_ms),
                );
            }
        }
    }
}

fn is_returned(
    slot: &Slot,
    seen: &Seen,
    stored: Option<&Rollout>,
    observation: Option<&Observation>,
    now_ms: u64,
) -> bool {
    let trial = stored.filter(|it| {
        it.is_open() && matches!(slot.purpose, Purpose::Trial { rollout, .. } if rollout == it.candidate.rollout)
    });
    let state = trial.and_then(|it| it.trials.get(&slot.machine)).map(|trial| &trial.state);
    if matches!(state, Some(TrialState::Trying(_))) {
        return false;
    }
    // The next machine gets its slot, so a grant that it has missed must not be sent again after the hold.
    if seen.is_held {
        return true;
    }

    let report = &seen.report;
    let has_had_time = seen.contact == Contact::Online && now_ms >= slot.since_ms + TRANSIT_MS;
    // A peer that has restarted without any deployment sends no report, and so no serial.
    let is_current = report.serial >= slot.serial || (!seen.has_own_report && has_had_time);
    if !is_current || slot.is_unread_in(report) || !matches!(seen.contact, Contact::Online | Contact::Stopped) {
        return false;
    }

    let (rollout, attempt) = match slot.purpose {
        Purpose::Unknown => return seen.contact == Contact::Online,
        Purpose::Turn { number, .. } => {
            let may_use = |it: &ServiceReport| it.request == Some(number) && seen.contact == Contact::Online;
            return !report.services.iter().any(|it| it.slot == Some(number) || may_use(it));
        }
        Purpose::Trial { rollout, attempt } => (rollout, attempt),
    };
    if matches!(state, Some(TrialState::Preparing | TrialState::Ready)) {
        // The offer has expired.
        return true;
    }

    // The trial is over for the server, but its offer may still be on its way.
    match observation.and_then(|it| it.trial.as_ref()).and_then(|(known, it)| progress_in(rollout, *known, it)) {
        None => has_had_time || seen.contact == Contact::Stopped,
        Some(Progress::Preparing | Progress::Ready { .. }) => false,
        Some(Progress::Failed(failure)) => failure.expired.is_none_or(|expired| expired >= attempt),
        Some(Progress::Trying { .. } | Progress::Healthy { .. } | Progress::Ended) => true,
    }
}

/// Returns a slot for each drained service that has none, because it was down or has been held in the meantime.
///
/// It lasts until the service is back. One that fails on its way there is an unhealthy machine like any other, because two
/// of them would otherwise keep each other from their fix.
pub(super) fn of_drained(view: &View, now_ms: u64) -> impl Iterator<Item = Slot> {
    let lacks_slot = |id: &PeerId, it: &ServiceReport| {
        let has_started = || it.names.iter().any(|it| it.live.is_some() && !view.configurations.contains(&it.name));
        let is_out = match it.maintenance {
            Maintenance::None => false,
            Maintenance::Draining | Maintenance::Drained => true,
            Maintenance::Ending => it.request.is_none() && !it.names.iter().any(|it| view.is_failing(id, it.name)),
        };
        is_out && it.slot.is_none() && has_started()
    };

    view.machines.iter().flat_map(move |(id, seen)| {
        let services = seen.report.services.iter().filter(move |it| lacks_slot(id, it));
        services.map(move |service| new(*id, seen, service, Purpose::Unknown, service.group(), now_ms))
    })
}

/// Returns the requests and slots that the ledger knows.
pub(super) fn numbers(ledger: &Ledger) -> BTreeSet<(PeerId, u64)> {
    let number = |slot: &Slot| match slot.purpose {
        Purpose::Turn { number, .. } => Some((slot.machine, number)),
        Purpose::Trial { .. } | Purpose::Unknown => None,
    };
    ledger.values().flat_map(|it| &it.turns.slots).filter_map(number).collect()
}

pub(super) fn new(
    machine: PeerId,
    seen: &Seen,
    service: &ServiceReport,
    purpose: Purpose,
    names: Vec<NameKey>,
    now_ms: u64,
) -> Slot {
    let is_removal = service.names.iter().filter_map(|it| it.wants).any(|change| change.cause == Cause::Removal);
    let keepers: BTreeSet<_> = names.iter().copied().chain(service.names.first().map(|it| it.name)).collect();
    let live = keepers.into_iter().map(|name| (name, seen.report.count_live(&service.declared, name)));

    Slot {
        machine,
        zone: seen.zone.clone(),
        purpose,
        serial: seen.report.serial,
        since_ms: now_ms,
        declared: service.declared.clone(),
        group: service.group(),
        names,
        live: if seen.has_own_report && !is_removal { live.collect() } else { Vec::new() },
    }
}

/// Stores a slot with the first of its names that this server has. Returns whether there is one.
pub(super) fn store(ledger: &mut Ledger, view: &View, slot: &Slot) -> bool {
    let file = slot.names.iter().find_map(|name| view.files.get(name));
    file.and_then(|file| ledger.get_mut(file)).map(|stored| stored.turns.slots.push(slot.clone())).is_some()
}
