//! The upload inspector: how quickly a file version spread, and which machines have not finished it.

use std::collections::BinaryHeap;

use grapevine_control::wire::delivery::{DeliveryMachine, DeliveryOut};
use leptos::prelude::*;
use shared::format::printable;
use shared::wire::fleet::RolloutState;

use crate::format;
use crate::views::{list, table};

/// Maximum number of unfinished machines listed. The file's page lists all.
const MAX_UNFINISHED: usize = 5;

/// Renders a delivery's timings and unfinished machines.
#[doc(hidden)] // internal
pub fn overview(delivery: &DeliveryOut) -> AnyView {
    let hops = delivery.machines.iter().filter_map(|machine| machine.hops).max();
    let hops = hops.map(|hops| format!(" · at most {}", format::counted(hops.into(), "hop"))).unwrap_or_default();
    let facts = format!("{} · v{} · {}{hops}", delivery.owner_id, delivery.version, format::bytes(delivery.size_bytes));
    view! {
        <h2>{format!("Delivery of {}", printable(&delivery.filename))}</h2>
        <p class="muted">{facts}</p>
        {timings(delivery)}
        <ul class="unfinished">{unfinished(&delivery.machines)}</ul>
    }
    .into_any()
}

/// Renders the first, median and last of the machines that have finished, if any has a known time.
fn timings(delivery: &DeliveryOut) -> Option<AnyView> {
    let done = delivery.machines.iter().enumerate().filter(|(_, machine)| machine.state == RolloutState::Done);
    let times = done.filter_map(|(index, machine)| Some((machine.done_ms?, index)));
    // Heap sort keeps the standard library's larger sort out of the WASM.
    let times = times.collect::<BinaryHeap<_>>().into_sorted_vec();
    let last = times.len().checked_sub(1)?;
    let row = |(title, rank): (&str, usize)| {
        let machine = delivery.machines.get(times.get(rank)?.1)?;
        let time = |ms: Option<u64>| ms.map_or_else(|| "unknown".to_owned(), format::millis);
        Some(table::row(title.to_owned(), [machine.name.clone(), time(machine.announced_ms), time(machine.done_ms)]))
    };
    let ranks = [("First", 0), ("Median", last / 2), (if delivery.complete { "Last" } else { "Last so far" }, last)];
    let timings = view! {
        <table class="figures">
            <thead><tr><td></td>{table::headers(&["Machine", "Announced", "Done"])}</tr></thead>
            <tbody>{list(ranks.into_iter().filter_map(row))}</tbody>
        </table>
    };
    Some(timings.into_any())
}

fn unfinished(machines: &[DeliveryMachine]) -> AnyView {
    let is_unfinished =
        |machine: &&DeliveryMachine| !matches!(machine.state, RolloutState::Done | RolloutState::Skipped);
    let item = |machine: &DeliveryMachine| {
        let tone = if matches!(machine.state, RolloutState::Failed | RolloutState::Offline) { "bad" } else { "idle" };
        view! {
            <li title=machine.detail.clone()>
                <span class="name">{machine.name.clone()}</span>
                <span data-tone=tone>{machine.state.to_string()}</span>
                <span class="muted">{machine.detail.clone()}</span>
            </li>
        }
        .into_any()
    };
    let unfinished = machines.iter().filter(is_unfinished);
    let more = unfinished.clone().skip(MAX_UNFINISHED).count();
    let more = (more > 0).then(|| view! { <li class="muted">{format!("and {more} more")}</li> }.into_any());
    list(unfinished.take(MAX_UNFINISHED).map(item).chain(more))
}

#[doc(hidden)]
pub use crate::released::upload::*;

#[cfg(test)]
mod tests {
    use shared::ids::PeerId;
    use shared::wire::fleet::{MachineState, RolloutCounts};

    use super::*;
    use crate::views::render;

    fn html(machines: &[(&str, RolloutState, Option<u64>)]) -> String {
        let mut counts = RolloutCounts::default();
        let machine = |&(name, state, done_ms): &(&str, RolloutState, Option<u64>)| {
            counts.add(state);
            DeliveryMachine {
                id: PeerId([1; 32]),
                name: name.to_owned(),
                state,
                error: None,
                detail: "<reason>".to_owned(),
                machine_state: MachineState::Online,
                last_seen: None,
                current_version: None,
                held_bytes: None,
                bytes_per_second: None,
                announced_ms: Some(2),
                stored_ms: None,
                done_ms,
                from: None,
                hops: Some(3),
                skipped: None,
            }
        };
        let machines = machines.iter().map(machine).collect();
        render(overview(&DeliveryOut {
            id: "f".to_owned(),
            filename: "app.conf".to_owned(),
            owner_id: "alice".to_owned(),
            version: 1,
            size_bytes: 1,
            expected: counts.expected,
            done: counts.done,
            complete: counts.is_complete(),
            superseded: false,
            counts,
            machines,
            ..DeliveryOut::default()
        }))
    }

    #[test]
    fn machines_are_ranked_by_finish_time() {
        let html = html(&[("a", 90), ("b", 10), ("c", 20)].map(|(name, ms)| (name, RolloutState::Done, Some(ms))));
        let first = "First</th><td>b</td><td>2 ms</td><td>10 ms";
        for expected in [first, "Median</th><td>c<", "Last</th><td>a<", "at most 3 hops"] {
            assert!(html.contains(expected), "{expected}: {html}");
        }
    }

    #[test]
    fn unfinished_machines_are_escaped_and_limited() {
        let mut machines = vec![("<b>", RolloutState::Failed, None); 7];
        machines.extend([("a", RolloutState::Done, Some(5)), ("b", RolloutState::Skipped, None)]);
        let html = html(&machines);
        assert_eq!(html.matches("&lt;b&gt;").count(), MAX_UNFINISHED);
        assert!(html.contains("and 2 more") && html.contains("Last so far"), "{html}");
    }
}
