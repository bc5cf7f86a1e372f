//! The upload inspector: which machines lack a file version. The trace beside it has the time.

use grapevine_control::wire::delivery::{DeliveryMachine, DeliveryOut};
use leptos::prelude::*;
use shared::wire::fleet::RolloutState;

use crate::format;
use crate::views::list;

/// Maximum number of unfinished machines listed. The file's page lists all.
const MAX_UNFINISHED: usize = 5;

/// Renders a delivery's unfinished machines, and then those that skip it.
pub fn overview(delivery: &DeliveryOut) -> AnyView {
    let hops = delivery.machines.iter().filter_map(|machine| machine.hops).max();
    let hops = hops.map(|hops| format!(" · at most {}", format::counted(hops.into(), "hop"))).unwrap_or_default();
    let facts = format!("{} · v{} · {}{hops}", delivery.owner_id, delivery.version, format::bytes(delivery.size_bytes));
    let is_everywhere = delivery.machines.iter().all(|machine| machine.state == RolloutState::Done);
    view! {
        <p class="muted">{facts}</p>
        <ul class="unfinished" aria-label="Machines that lack the file" tabindex="0" hidden=is_everywhere>
            {unfinished(&delivery.machines)}
        </ul>
    }
    .into_any()
}

fn unfinished(machines: &[DeliveryMachine]) -> AnyView {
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
    let open = machines.iter().filter(|machine| !matches!(machine.state, RolloutState::Done | RolloutState::Skipped));
    let unfinished = open.chain(machines.iter().filter(|machine| machine.state == RolloutState::Skipped));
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
                wait: None,
                drained: false,
                facts: None,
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

    mod slow {
        use super::*;

        #[test]
        fn unfinished_machines_are_escaped_and_limited() {
            let mut machines = vec![("<b>", RolloutState::Failed, None); 7];
            machines.extend([("a", RolloutState::Done, Some(5)), ("b", RolloutState::Skipped, None)]);
            let html = html(&machines);
            assert_eq!(html.matches("&lt;b&gt;").count(), MAX_UNFINISHED);
            assert!(html.contains("and 3 more") && html.contains("at most 3 hops"), "{html}");
        }
    }
}
