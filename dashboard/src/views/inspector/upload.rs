//! The upload inspector: how quickly a file version spread, and which machines have not finished it.

use std::collections::BinaryHeap;

use leptos::prelude::*;
use shared::format::printable;
use shared::wire::fleet::{RolloutMachine, RolloutOut, RolloutState};

use crate::format;
use crate::views::{list, table};

/// Maximum number of unfinished machines listed. The file's page lists all.
const MAX_UNFINISHED: usize = 5;

/// Renders a delivery's timings and unfinished machines.
pub fn summary(rollout: &RolloutOut) -> AnyView {
    let hops = rollout.machines.iter().filter_map(|machine| machine.hops).max();
    let hops = hops.map(|hops| format!(" · at most {}", format::counted(hops.into(), "hop"))).unwrap_or_default();
    let facts = format!("{} · v{} · {}{hops}", rollout.owner_id, rollout.version, format::bytes(rollout.size_bytes));
    view! {
        <h2>{format!("Delivery of {}", printable(&rollout.filename))}</h2>
        <p class="muted">{facts}</p>
        {timings(rollout)}
        <ul class="unfinished">{unfinished(&rollout.machines)}</ul>
    }
    .into_any()
}

/// Renders the first, median and last of the machines that have finished, if any has a known time.
fn timings(rollout: &RolloutOut) -> Option<AnyView> {
    let done = rollout.machines.iter().enumerate().filter(|(_, machine)| machine.state == RolloutState::Done);
    let times = done.filter_map(|(index, machine)| Some((machine.done_ms?, index)));
    // Heap sort keeps the standard library's larger sort out of the WASM.
    let times = times.collect::<BinaryHeap<_>>().into_sorted_vec();
    let last = times.len().checked_sub(1)?;
    let row = |(title, rank): (&str, usize)| {
        let machine = rollout.machines.get(times.get(rank)?.1)?;
        let time = |ms: Option<u64>| ms.map_or_else(|| "unknown".to_owned(), format::millis);
        Some(table::row(title.to_owned(), [machine.name.clone(), time(machine.announced_ms), time(machine.done_ms)]))
    };
    let ranks = [("First", 0), ("Median", last / 2), (if rollout.complete { "Last" } else { "Last so far" }, last)];
    let timings = view! {
        <table class="figures">
            <thead><tr><td></td>{table::headers(&["Machine", "Announced", "Done"])}</tr></thead>
            <tbody>{list(ranks.into_iter().filter_map(row))}</tbody>
        </table>
    };
    Some(timings.into_any())
}

fn unfinished(machines: &[RolloutMachine]) -> AnyView {
    let is_unfinished =
        |machine: &&RolloutMachine| !matches!(machine.state, RolloutState::Done | RolloutState::Skipped);
    let item = |machine: &RolloutMachine| {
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
            RolloutMachine {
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
            }
        };
        let machines = machines.iter().map(machine).collect();
        render(summary(&RolloutOut {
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
