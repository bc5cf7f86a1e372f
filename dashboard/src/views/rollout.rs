//! A file's rollout, machine by machine, and the list of rollouts.

use leptos::prelude::*;
use shared::format::printable;
use shared::wire::fleet::{RolloutCounts, RolloutMachine, RolloutOut, RolloutState};

use super::list;
use super::table::{headers, labelled_cell};
use crate::fleet::matching_rollout_rows;
use crate::{format, model, route};

pub fn heading(rollout: &RolloutOut) -> AnyView {
    view! { <h2 class="name">{rollout.filename.clone()}</h2><p class="muted">{file_facts(rollout)}</p> }.into_any()
}

pub fn summary(counts: &RolloutCounts) -> AnyView {
    view! { <p class="rollout-summary state-mark" data-outcome=outcome(counts)>{model::rollout::summary(counts)}</p> }
        .into_any()
}

/// Renders at most `limit` of the machines that match `search`.
pub fn table(rollout: &RolloutOut, search: &str, limit: usize) -> AnyView {
    if rollout.machines.is_empty() {
        let href = route::Tab::Machines.address();
        return view! { <p><a href=href>"Add a machine"</a>" to deliver this file."</p> }.into_any();
    }
    let rows = matching_rollout_rows(rollout, search);
    if rows.is_empty() {
        return view! { <p class="muted">"No machines match."</p> }.into_any();
    }
    view! {
        <table class="rollout stacked" aria-label="Delivery">
            <thead><tr>{headers(&["Machine", "State", "Details", "Announced", "Downloaded", "Done"])}</tr></thead>
            <tbody>{list(rows.into_iter().take(limit).map(|machine| row(machine, rollout.size_bytes)))}</tbody>
        </table>
    }
    .into_any()
}

fn row(machine: &RolloutMachine, size_bytes: u64) -> AnyView {
    let message = machine.error.as_ref().unwrap_or(&machine.detail);
    let (reason, output) = message.split_once('\n').unwrap_or((message, ""));
    let output = output.trim_end().lines().map(printable).collect::<Vec<_>>().join("\n");
    let progress = machine.held_bytes.filter(|_| machine.state == RolloutState::Fetching).map(|held| {
        let percent = format::percent(held, size_bytes).to_string();
        view! { <progress max="100" value=percent aria-label="Downloaded"></progress> }
    });
    view! {
        <tr data-state=machine.state.to_string()>
            <th scope="row"><a class="name" href=route::machine(&machine.id)>{printable(&machine.name)}</a></th>
            <td><span class="state-mark">{machine.state.to_string()}</span></td>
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

/// Renders a link to each rollout, or `empty` if there are none.
pub fn index(rollouts: &[RolloutOut], empty: &'static str) -> AnyView {
    if rollouts.is_empty() {
        return view! { <p class="muted">{empty}</p> }.into_any();
    }
    let item = |rollout: &RolloutOut| {
        let href = rollout.id.parse().ok().map(|file| route::rollout(&file));
        view! {
            <li>
                <a class="name" href=href>{rollout.filename.clone()}</a>
                <span class="muted">{file_facts(rollout)}</span>
                <p class="state-mark" data-outcome=outcome(&rollout.counts)>{model::rollout::summary(&rollout.counts)}</p>
            </li>
        }
        .into_any()
    };
    view! { <ul class="rollouts">{list(rollouts.iter().map(item))}</ul> }.into_any()
}

fn file_facts(rollout: &RolloutOut) -> String {
    format!("v{} · {} · {}", rollout.version, format::bytes(rollout.size_bytes), rollout.owner_id)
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

    fn rollout(machines: &[Value]) -> RolloutOut {
        let rollout = json!({
            "id": "f", "filename": "f", "owner_id": "alice", "version": 1, "size_bytes": 200, "expected": 0, "done": 0,
            "complete": false, "superseded": false, "counts": RolloutCounts::default(), "machines": machines,
        });
        serde_json::from_str(&rollout.to_string()).unwrap()
    }

    #[test]
    fn names_and_hook_output_are_escaped() {
        let html = render(table(&rollout(&[machine("<b>", "failed", Some("hook failed\n<i>\n\u{202e}x"))]), "", 1));
        assert!(html.contains("&lt;b&gt;</a>") && html.contains("&lt;i&gt;\n\u{fffd}x</pre>"), "{html}");
    }

    #[test]
    fn rows_are_limited_after_the_search() {
        let machines: Vec<_> = (0..1000).map(|n| machine(&format!("web-{n}"), "fetching", None)).collect();
        let rows = |search| render(table(&rollout(&machines), search, 50)).matches("value=\"25\"").count();
        assert_eq!(["", "WEB-999", "fetching", "failed"].map(rows), [50, 1, 50, 0]);
    }

    #[test]
    fn only_a_complete_rollout_gets_a_tick() {
        let of = |expected, done, offline| outcome(&RolloutCounts { expected, done, offline, ..Default::default() });
        assert_eq!([of(0, 0, 0), of(9, 1, 8), of(2, 2, 0)], ["incomplete", "alarm", "complete"]);
    }
}
