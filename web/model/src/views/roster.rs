//! The machine table, its state filter and the details of one machine.

use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_control::wire::machine::MachineOut;
use grapevine_control::wire::order::DrainState;
use leptos::prelude::*;
use shared::format::{age, counted, printable};
use shared::ids::PeerId;
use shared::wire::fleet::MachineState;

use super::table::{headers, labelled_cell};
use super::{Age, list};
use crate::fleet::{RECONNECTING, condition_name, is_in_state, is_in_zone, is_reconnecting};
use crate::releases::running;
use crate::{format, route};

/// Renders a link for each state, with its number of machines in `zone`.
pub fn state_filter(all: &[MachineOut], current: Option<MachineState>, zone: &str) -> AnyView {
    let link = |(label, state): (&str, Option<MachineState>)| {
        let count = all.iter().filter(|machine| is_in_state(machine, state) && is_in_zone(machine, zone)).count();
        let (href, current) = (route::machines_in_zone(state, zone), (state == current).to_string());
        view! { <a class="button" href=href aria-current=current>{format!("{label} {count}")}</a> }.into_any()
    };
    let states = [
        ("All", None),
        ("Online", Some(MachineState::Online)),
        ("Offline", Some(MachineState::Offline)),
        ("Stopped", Some(MachineState::Stopped)),
    ];
    view! { <div class="segments" role="group" aria-label="Filter by state">{list(states.map(link))}</div> }.into_any()
}

/// `rows` come from [`row`]. Without them, says that no machine matches.
pub fn table(rows: Option<AnyView>, has_zones: bool) -> AnyView {
    let titles = ["Name", "Zone", "State", "Last seen", "Version", "Free disk", "Files"];
    let titles: Vec<_> = titles.into_iter().filter(|title| has_zones || *title != "Zone").collect();
    let Some(rows) = rows else { return view! { <p class="muted">"No machines match."</p> }.into_any() };
    view! {
        <table class="machines stacked" aria-label="Machines">
            <thead><tr>{headers(&titles)}</tr></thead>
            <tbody>{rows}</tbody>
        </table>
    }
    .into_any()
}

pub fn row(machine: &MachineOut, has_zones: bool, is_selected: bool, age_s: Age) -> AnyView {
    let conditions = machine.conditions.iter().filter(|condition| condition.name != RECONNECTING);
    let mut warnings: Vec<_> = conditions.map(|condition| condition_name(&condition.name)).collect();
    let rejected = machine.rejected_updates;
    if rejected > 0 {
        warnings.push(format!("{} rejected", counted(rejected, "update")));
    }
    let (tone, files) = files(machine);
    let MachineOut { labels, zone, .. } = machine;
    view! {
        <tr data-state=state(machine)>
            <th scope="row">
                <a class="name" href=route::machine(&machine.id) aria-current=is_selected.to_string()>
                    {printable(&machine.name)}
                </a>
                {running(machine).map(|runs| view! { <small class="muted">{runs}</small> })}
                {(!labels.is_empty()).then(|| view! { <small class="muted">{labels.to_string().replace(',', ", ")}</small> })}
            </th>
            {has_zones.then(|| labelled_cell("Zone", zone.as_ref().map(ToString::to_string)))}
            <td>
                <span class="state-mark">{state(machine)}</span>
                <small data-tone="wait">{warnings.join(", ")}</small>
            </td>
            {labelled_cell("Last seen", Some(last_seen(machine, age_s)))}
            {labelled_cell("Version", version(machine))}
            {labelled_cell("Free disk", machine.free_bytes.map(format::bytes))}
            <td data-label="Files" data-tone=tone>{files}</td>
        </tr>
    }
    .into_any()
}

/// Renders the properties of machine `id`. `label` names neighbours outside the roster, such as the origin peer.
pub fn details(all: &[MachineOut], id: PeerId, age_s: Age, label: &dyn Fn(&PeerId) -> String) -> AnyView {
    let find = |id: PeerId| all.iter().find(|machine| machine.id == id);
    let Some(machine) = find(id) else {
        return view! { <p class="muted">"This machine is not in the roster."</p> }.into_any();
    };
    let storage = match machine.free_bytes {
        Some(free) => Some(format!("{} free", format::bytes(free))),
        None if machine.stores_content || machine.legacy || machine.last_seen.is_none() => None,
        None => Some("No data directory; holds no file content".to_owned()),
    };
    let rejected =
        |latest| format!("{}, most recently {}", counted(machine.rejected_updates, "update"), printable(latest));
    let facts = [
        ("State", Some(state(machine))),
        ("Last seen", Some(last_seen(machine, age_s))),
        ("Files", Some(files(machine).1)),
        ("Rejected", machine.last_rejection.as_deref().map(rejected)),
        ("Disk", storage),
        ("Version", version(machine)),
        ("Process", machine.local.then(|| "Runs inside the server".to_owned())),
        ("Ephemeral", machine.ephemeral.then(|| "Forgotten automatically after it disappears".to_owned())),
        ("Address", machine.addr.map(|addr| addr.to_string())),
        ("ID", Some(id.to_string())),
    ];
    let facts = facts.into_iter().filter_map(|(name, value)| Some(property(name, value?.into_any())));
    let neighbours = machine.neighbours.iter().map(|id| match find(*id) {
        Some(other) => view! { <a href=route::machine(id)>{printable(&other.name)}</a> }.into_any(),
        None => label(id).into_any(),
    });
    let conditions = machine.conditions.iter().map(|condition| {
        view! { <strong data-tone="wait">{condition_name(&condition.name)}</strong>": "{printable(&condition.detail)} }
            .into_any()
    });
    view! {
        <dl class="properties">
            {list(facts)}
            {property("Neighbours", lines(neighbours.collect()))}
            {property("Conditions", lines(conditions.collect()))}
        </dl>
    }
    .into_any()
}

fn property(name: &'static str, value: AnyView) -> AnyView {
    view! { <dt>{name}</dt><dd>{value}</dd> }.into_any()
}

fn lines(items: Vec<AnyView>) -> AnyView {
    if items.is_empty() {
        return "none reported".into_any();
    }
    list(items.into_iter().map(|item| view! { <p>{item}</p> }.into_any()))
}

fn state(machine: &MachineOut) -> String {
    if is_reconnecting(machine) { RECONNECTING.to_owned() } else { machine.state.to_string() }
}

fn last_seen(machine: &MachineOut, age_s: Age) -> String {
    match &machine.last_seen {
        _ if machine.state == MachineState::Online => "now".to_owned(),
        Some(time) => format!("{} ago", age(age_s(time))),
        None => "never".to_owned(),
    }
}

fn version(machine: &MachineOut) -> Option<String> {
    if machine.legacy { Some("legacy; upgrade it".to_owned()) } else { machine.version.as_deref().map(printable) }
}

/// Returns the tone and text that describe how far behind a machine is.
fn files(machine: &MachineOut) -> (&'static str, String) {
    match (machine.files_behind, machine.files_failed) {
        (None, _) => ("idle", "unknown".to_owned()),
        (Some(_), 0) if machine.drain.as_ref().is_some_and(|drain| drain.state == DrainState::Drained) => {
            ("wait", "not updated while drained".to_owned())
        }
        (Some(0), 0) if machine.has_condition(ConditionCode::UnknownName) => ("wait", "name not published".to_owned()),
        (Some(0), 0) if machine.has_condition(ConditionCode::Drift) => ("wait", "modified locally".to_owned()),
        (Some(0), 0) if machine.hold.is_some() => ("wait", "not updated while held".to_owned()),
        (Some(0), 0) => ("idle", "up to date".to_owned()),
        (Some(behind), 0) => ("wait", format!("{behind} behind")),
        (Some(behind), failed) => ("bad", format!("{behind} behind, {failed} failed")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use shared::wire::event::{Event, PartState};

    use super::*;
    use crate::fleet::annotated;
    use crate::model::testing::Fleet;
    use crate::views::render;

    /// Renders the filter and the table for a machine that the roster lists as not behind.
    fn page(fleet: &Fleet, state: &str) -> String {
        let machine = json!({
            "id": "01".repeat(32), "name": "web-1", "state": state, "addr": "10.0.0.1:9001", "local": false,
            "legacy": false, "ephemeral": false, "stores_content": true, "files_behind": 0, "files_failed": 0,
            "neighbours": [], "conditions": [],
        });
        let all = annotated(&fleet.model, vec![serde_json::from_str(&machine.to_string()).unwrap()]);
        render(state_filter(&all, None, "")) + &render(row(&all[0], false, false, |_| 0))
    }

    mod slow {
        use super::*;

        #[test]
        fn machine_is_not_up_to_date_while_the_bridge_holds_up_a_change() {
            let mut fleet = Fleet::of(1);
            fleet.emit(Event::Bridge { state: PartState::Down { reason: String::new() } });
            assert!(page(&fleet, "online").contains("up to date"));
            fleet.upload("f");
            assert!(page(&fleet, "online").contains("1 behind"));
        }

        #[test]
        fn machine_is_reconnecting_only_after_a_server_restart() {
            let html = page(&Fleet::restarted(1), "offline");
            assert!(html.contains(">reconnecting</span>") && html.contains("Offline 0"), "{html}");
            let html = page(&Fleet::of(1), "offline");
            assert!(html.contains(">offline</span>") && html.contains("Offline 1"), "{html}");
        }
    }
}
