//! `grapevine machines`: lists the roster, and holds and forgets machines.

use std::collections::BTreeMap;
use std::io::{self, Write};

use grapevine_base::hint::Hint;
use grapevine_base::unicode::{fold, nfc};
use grapevine_control::wire::deploy_report::Definition;
use grapevine_control::wire::deploy_status::Disk;
use grapevine_control::wire::machine::{MachineOut, OrderedMachine};
use grapevine_control::wire::turn::{HoldIn, HoldOut};
use jiff::Timestamp;
use shared::format::{self, counted, printable};
use shared::wire::condition::Condition;
use shared::wire::fleet::MachineCounts;

use crate::client::Client;
use crate::error::ClientError;
use crate::terminal::{align, print_json};

/// A mistyped name such as `db` would match a shorter ID prefix too easily.
const MIN_ID_PREFIX: usize = 4;
const MAX_SUGGESTIONS: usize = 5;
/// Number of conditions that are described below the table.
const MAX_CONDITIONS: usize = 20;
/// Number of machines that are named for one deployment.
const MAX_NAMED: usize = 8;

/// Prints the roster: a JSON array in the given order, or a table with problems first.
pub fn print_roster(mut machines: Vec<MachineOut>, json: bool, out: &mut impl Write) -> io::Result<()> {
    if json {
        return print_json(&machines, out);
    }
    writeln!(out, "{}", summary(machines.iter().map(|machine| machine.state).collect()))?;
    if machines.is_empty() {
        return Ok(());
    }
    machines.sort_by_key(|machine| {
        (machine.state, machine.files_failed == 0 && machine.conditions.is_empty(), machine.rejected_updates == 0)
    });
    let labels = if machines.iter().all(|machine| machine.labels.is_empty()) { "" } else { "LABELS" };
    let zone = if machines.iter().all(|machine| machine.zone.is_none()) { "" } else { "ZONE" };
    let header = ["NAME", "STATE", "LAST SEEN", "ID", "ADDRESS", "VERSION", "FREE", "BEHIND", zone, labels, "NOTES"];
    let now = Timestamp::now();
    let rows = [header.map(str::to_owned)].into_iter().chain(machines.iter().map(|machine| row(machine, now)));
    align(rows).iter().try_for_each(|line| writeln!(out, "{line}"))?;
    print_deployments(&machines, out)?;
    let conditions = machines.iter().flat_map(|machine| machine.conditions.iter().map(|one| (&machine.name, one)));
    for (name, condition) in conditions.filter(|(_, condition)| !condition.detail.is_empty()).take(MAX_CONDITIONS) {
        writeln!(out, "{}", printable(&format!("{name}: {}", condition.detail)))?;
    }
    for machine in machines {
        if let Some(latest) = &machine.last_rejection {
            let name = printable(&machine.name);
            let count = counted(machine.rejected_updates, "update");
            writeln!(out, "{name} rejected {count}, most recently {}", printable(latest))?;
        }
    }
    Ok(())
}

/// Prints each distinct deployment once, with its machines.
fn print_deployments(machines: &[MachineOut], out: &mut impl Write) -> io::Result<()> {
    let mut deployments: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for machine in machines {
        for Definition { name, path, defined_in } in &machine.deployments {
            let service = machine.services.iter().find(|service| service.deployments.contains(name));
            let service = service.map(|service| service.name.as_str());
            deployments.entry((service, [name, path, defined_in])).or_default().push(machine.name.as_str());
        }
    }
    if deployments.is_empty() {
        return Ok(());
    }
    let service_heading = if machines.iter().all(|machine| machine.services.is_empty()) { "" } else { "SERVICE" };
    let rows = deployments.into_iter().map(|((service, [name, path, defined_in]), names)| {
        let listed = names.iter().take(MAX_NAMED).copied().collect::<Vec<_>>().join(", ");
        let more = names.len().checked_sub(MAX_NAMED).filter(|more| *more > 0).map(|more| format!(" and {more} more"));
        let service = service.unwrap_or_default().to_owned();
        [name.clone(), service, path.clone(), defined_in.clone(), listed + &more.unwrap_or_default()]
    });
    let header = ["DEPLOYMENT", service_heading, "PATH", "DEFINED IN", "MACHINES"].map(str::to_owned);
    writeln!(out)?;
    align([header].into_iter().chain(rows)).iter().try_for_each(|line| writeln!(out, "{line}"))
}

/// Prints the recent rejections of the server itself, which is not in the roster. Prints nothing if the server is not
/// ready or a proxy hides `/ready`, because neither should fail a listing.
///
/// # Errors
/// Fails if `out` cannot be written.
pub async fn print_server_rejections(client: &Client, out: &mut impl Write) -> io::Result<()> {
    let conditions = client.conditions().await.unwrap_or_default();
    let rejected = conditions.iter().find(|condition| condition.name == Condition::UpdatesRejected.code());
    rejected.map_or(Ok(()), |condition| writeln!(out, "{}", printable(&condition.detail)))
}

/// Forgets the machine with the given name, ID or unique ID prefix, and returns its last roster entry.
///
/// # Errors
/// Fails if `name` does not identify one machine, the machine is online, or a request fails.
pub async fn forget_named(client: &Client, name: &str) -> Result<MachineOut, ClientError> {
    let machines = client.roster().await?;
    let machine = find(&machines, name).map_err(ClientError::Unresolved)?;
    client.forget_machine(machine.id).await?;
    Ok(machine.clone())
}

/// Prints the result of [`forget_named`].
pub fn print_removal(machine: &MachineOut, json: bool, out: &mut impl Write) -> io::Result<()> {
    if json {
        return print_json(machine, out);
    }
    writeln!(out, "Forgot machine {} ({}).", printable(&machine.name), machine.id.short())
}

/// Holds the machine that `name` identifies or, without `hold`, ends its hold.
///
/// # Errors
/// Fails if `name` does not identify one machine, the machine cannot obey, or a request fails.
pub async fn set_hold(client: &Client, name: &str, hold: Option<HoldIn>) -> Result<MachineOut, ClientError> {
    let machines = client.roster().await?;
    client.set_hold(find(&machines, name).map_err(ClientError::Unresolved)?.id, hold.as_ref()).await
}

/// Drains or undrains the machine that `name` identifies.
///
/// # Errors
/// Fails if `name` does not identify one machine, the machine cannot obey, or a request fails.
pub async fn set_drain(client: &Client, name: &str, is_drained: bool) -> Result<OrderedMachine, ClientError> {
    let machines = client.roster().await?;
    client.set_drain(find(&machines, name).map_err(ClientError::Unresolved)?.id, is_drained).await
}

/// Prints the result of [`set_hold`].
pub fn print_hold(machine: &MachineOut, json: bool, out: &mut impl Write) -> io::Result<()> {
    if json {
        return print_json(machine, out);
    }
    let name = printable(&machine.name);
    match &machine.hold {
        Some(hold) if hold.confirmed => writeln!(out, "{name}: {}", hold.describe()),
        Some(hold) if machine.legacy => {
            writeln!(out, "{name}: {}; its peer is too old to obey, so stop or upgrade it", hold.describe())
        }
        Some(hold) => writeln!(out, "{name}: {}; it has not confirmed, and obeys once it reconnects", hold.describe()),
        None => writeln!(out, "{name}: not held; it catches up in its turn"),
    }
}

/// Returns a summary such as `3 of 5 machines online, 2 offline`.
pub(crate) fn summary(counts: MachineCounts) -> String {
    if counts.total() == 0 {
        return "no machines in the roster".to_owned();
    }
    let mut parts = vec![format!("{} of {} online", counts.online, counted(counts.total().into(), "machine"))];
    let others = [(counts.offline, "offline"), (counts.stopped, "stopped")];
    parts.extend(others.iter().filter(|(count, _)| *count > 0).map(|(count, state)| format!("{count} {state}")));
    parts.join(", ")
}

/// Part of a name only yields suggestions. Otherwise, forgetting `web-1` twice would also forget `web-10`.
pub(crate) fn find<'a>(machines: &'a [MachineOut], name: &str) -> Result<&'a MachineOut, String> {
    let lower = fold(name);
    // A full ID takes precedence, because a machine chooses its own name.
    let by_id = machines.iter().find(|machine| machine.id.to_string() == lower);
    let equivalent = machines.iter().filter(|machine| nfc(&machine.name) == nfc(name));
    if let Some(machine) = by_id.or_else(|| equivalent.max_by_key(|machine| machine.name == name)) {
        return Ok(machine);
    }
    // A machine keeps its suffix when its namesakes are forgotten, but no longer needs it.
    let namesakes: Vec<_> = machines.iter().filter(|it| nfc(without_suffix(it)) == nfc(name)).collect();
    if let [machine] = namesakes.as_slice() {
        return Ok(machine);
    }

    let has_prefix = |machine: &&MachineOut| machine.id.to_string().starts_with(&lower);
    let prefixed: Vec<_> = machines.iter().filter(|_| name.len() >= MIN_ID_PREFIX).filter(has_prefix).collect();
    let problem = match prefixed.as_slice() {
        [machine] => return Ok(machine),
        [] => format!("no machine has the name or ID {name:?}"),
        several => format!("{} machine IDs start with {name:?}", several.len()),
    };
    let similar = machines.iter().filter(|machine| has_prefix(machine) || fold(&machine.name).starts_with(&lower));
    let names: Vec<_> = similar.take(MAX_SUGGESTIONS).map(|machine| machine.name.as_str()).collect();
    if names.is_empty() {
        return Err(format!("{problem}; list machines with {}", Hint::client("machines")));
    }
    Err(format!("{problem}; did you mean {}?", names.join(" or ")))
}

/// Returns the name without the port and the short ID that a server may have added.
fn without_suffix(machine: &MachineOut) -> &str {
    let name = machine.name.strip_suffix(&format!("#{}", machine.id.short())).unwrap_or(&machine.name);
    machine.addr.and_then(|addr| name.strip_suffix(&format!(":{}", addr.port()))).unwrap_or(name)
}

fn row(machine: &MachineOut, now: Timestamp) -> [String; 11] {
    let MachineOut { disks, labels, zone, .. } = machine;
    let or_dash = |value: Option<String>| value.unwrap_or_else(|| "-".to_owned());
    let ago =
        |time: Timestamp| format!("{} ago", format::age(now.duration_since(time).as_secs().try_into().unwrap_or(0)));
    [
        machine.name.clone(),
        machine.state.to_string(),
        machine.last_seen.as_ref().map_or_else(|| "never".to_owned(), |time| or_dash(time.parse().ok().map(ago))),
        machine.id.short(),
        or_dash(machine.addr.map(|addr| addr.to_string())),
        or_dash(machine.version.clone()),
        or_dash(describe_disks(disks).or_else(|| machine.free_bytes.map(format::bytes))),
        // A drained machine is done with none of its names, even if it has their latest versions.
        or_dash(if machine.drain.is_some() { None } else { machine.files_behind.map(|count| count.to_string()) }),
        zone.as_ref().map_or_default(ToString::to_string),
        labels.to_string(),
        notes(machine),
    ]
}

/// Lists the free space of each disk, if there are several.
fn describe_disks(disks: &[Disk]) -> Option<String> {
    let mut distinct: Vec<_> = disks.iter().collect();
    distinct.sort_by_key(|disk| disk.free_bytes);
    // Directories on one file system.
    distinct.dedup_by_key(|disk| (disk.size_bytes, format::bytes(disk.free_bytes)));
    let describe = |disk: &&Disk| format!("{} ({})", format::bytes(disk.free_bytes), disk.directory);
    (distinct.len() > 1).then(|| distinct.iter().map(describe).collect::<Vec<_>>().join(", "))
}

fn notes(machine: &MachineOut) -> String {
    let hold = machine.hold.as_ref().map(HoldOut::describe);
    let failed = format!("{} failed", counted(machine.files_failed.into(), "file"));
    let has_reported = machine.last_seen.is_some() && !machine.legacy;
    let properties = [
        (machine.files_failed > 0, failed.as_str()),
        (machine.local, "local"),
        (machine.legacy, "legacy: upgrade it"),
        (machine.ephemeral, "ephemeral"),
        (has_reported && !machine.stores_content, "stores no content"),
    ];
    let conditions = machine.conditions.iter().map(|condition| condition.name.as_str());
    let properties = properties.into_iter().filter_map(|(applies, note)| applies.then_some(note));
    let drain = machine.drain.as_ref().map(|drain| drain.state.word());
    hold.as_deref().into_iter().chain(drain).chain(conditions).chain(properties).collect::<Vec<_>>().join(", ")
}
