//! A file's delivery, machine by machine, and the list of deliveries.

use grapevine_control::wire::delivery::{DeliveryMachine, DeliveryOut};
use leptos::prelude::*;
use shared::format::printable;
use shared::wire::fleet::{MachineCounts, RolloutCounts, RolloutState};

use super::table::{headers, labelled_cell};
use crate::{format, model, route};

pub fn heading(delivery: &DeliveryOut) -> AnyView {
    view! { <h2 class="name">{delivery.filename.clone()}</h2><p class="muted">{file_facts(delivery)}</p> }.into_any()
}

pub fn summary(counts: &RolloutCounts) -> AnyView {
    view! { <p class="rollout-summary state-mark" data-outcome=outcome(counts)>{model::rollout::summary(counts)}</p> }
        .into_any()
}

/// `rows` come from [`row`]. Without them, explains why, which depends on whether the delivery `has_machines`.
pub fn table(rows: Option<AnyView>, has_machines: bool) -> AnyView {
    if !has_machines {
        let href = route::Tab::Machines.address();
        return view! { <p><a href=href>"Add a machine"</a>" to deliver this file."</p> }.into_any();
    }
    let Some(rows) = rows else { return view! { <p class="muted">"No machines match."</p> }.into_any() };
    view! {
        <table class="rollout stacked" aria-label="Delivery">
            <thead><tr>{headers(&["Machine", "State", "Details", "Announced", "Downloaded", "Done"])}</tr></thead>
            <tbody>{rows}</tbody>
        </table>
    }
    .into_any()
}

pub fn row(machine: &DeliveryMachine, size_bytes: u64) -> AnyView {
    let message = machine.error.clone().unwrap_or_else(|| machine.explanation());
    let (reason, output) = message.split_once('\n').unwrap_or((&message, ""));
    let output = output.trim_end().lines().map(printable).collect::<Vec<_>>().join("\n");
    let progress = machine.held_bytes.filter(|_| machine.state == RolloutState::Fetching).map(|held| {
        let percent = format::percent(held, size_bytes).to_string();
        view! { <progress max="100" value=percent aria-label="Downloaded"></progress> }
    });
    view! {
        <tr data-state=machine.state.to_string()>
            <th scope="row"><a class="name" href=route::machine(&machine.id)>{printable(&machine.name)}</a></th>
            <td><span class="state-mark">{machine.word()}</span></td>
            <td class="reason">
                {printable(reason)}
                {progress}
                {(!output.is_empty()).then(|| view! { <pre tabindex="0">{output}</pre> })}
            </td>
            {labelled_cell("Announced", machine.announced_ms.map(format::millis))}
            {labelled_cell("Downloaded", machine.stored_ms.map(format::millis))}
            {labelled_cell("Done", machine.done_ms.map(format::millis))}
        </tr>
    }
    .into_any()
}

/// Renders a list item that links to a delivery.
pub fn item(delivery: &DeliveryOut, roster: &MachineCounts) -> AnyView {
    let href = delivery.id.parse().ok().map(|file| route::rollout(&file));
    view! {
        <li>
            <a class="name" href=href>{delivery.filename.clone()}</a>
            <span class="muted">{file_facts(delivery)}</span>
            <p class="state-mark" data-outcome=outcome(&delivery.counts)>{beside_roster(&delivery.counts, roster)}</p>
        </li>
    }
    .into_any()
}

/// A delivery counts a stopped machine as offline, which would contradict the roster.
fn beside_roster(counts: &RolloutCounts, roster: &MachineCounts) -> String {
    if counts.offline == 0 || roster.stopped == 0 {
        return model::rollout::summary(counts);
    }
    let word = if roster.offline == 0 { "stopped" } else { "offline or stopped" };
    format!("{}, {} {word}", model::rollout::summary(&RolloutCounts { offline: 0, ..*counts }), counts.offline)
}

fn file_facts(delivery: &DeliveryOut) -> String {
    format!("v{} · {} · {}", delivery.version, format::bytes(delivery.size_bytes), delivery.owner_id)
}

fn outcome(counts: &RolloutCounts) -> &'static str {
    match (counts.is_complete(), counts.is_alarm()) {
        (true, _) => "complete",
        (false, true) => "alarm",
        (false, false) => "incomplete",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::views::render;

    fn machine(name: &str, state: &str, error: Option<&str>) -> Value {
        json!({
            "id": "01".repeat(32), "name": name, "state": state, "error": error, "detail": "",
            "machine_state": "online", "held_bytes": 50,
        })
    }

    fn delivery(machines: &[Value]) -> DeliveryOut {
        let delivery = json!({
            "id": "f", "filename": "f", "owner_id": "alice", "version": 1, "size_bytes": 200, "expected": 0, "done": 0,
            "complete": false, "superseded": false, "counts": RolloutCounts::default(), "machines": machines,
        });
        serde_json::from_str(&delivery.to_string()).unwrap()
    }

    mod slow {
        use super::*;

        #[test]
        fn names_and_hook_output_are_escaped() {
            let html =
                render(row(&delivery(&[machine("<b>", "failed", Some("hook failed\n<i>\n\u{202e}x"))]).machines[0], 1));
            assert!(html.contains("&lt;b&gt;</a>") && html.contains("&lt;i&gt;\n\u{fffd}x</pre>"), "{html}");
        }

        #[test]
        fn search_matches_names_and_states() {
            let machines: Vec<_> = (0..1000).map(|n| machine(&format!("web-{n}"), "fetching", None)).collect();
            let delivery = delivery(&machines);
            let rows = |search| crate::fleet::matching_delivery_rows(&delivery, search).len();
            assert_eq!(["", "WEB-999", "fetching", "failed"].map(rows), [1000, 1, 1000, 0]);
        }

        #[test]
        fn only_a_complete_rollout_gets_a_tick() {
            let of =
                |expected, done, offline| outcome(&RolloutCounts { expected, done, offline, ..Default::default() });
            assert_eq!([of(0, 0, 0), of(9, 1, 8), of(2, 2, 0)], ["incomplete", "alarm", "complete"]);
        }
    }
}
