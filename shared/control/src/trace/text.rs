//! Plain-text rendering of a file's propagation trace.

use shared::format::{printable, truncated};
use shared::ids::FileId;
use shared::wire::fleet::RolloutState;
use shared::wire::overview::Overview;

use crate::trace::progress::Progress;
use crate::trace::timeline::Timeline;
use crate::wire::delivery::{DeliveryMachine, DeliveryOut};

/// Maximum number of unfinished machines listed by name.
const MAX_MACHINES: usize = 20;
const MAX_DETAIL_BYTES: usize = 200;

/// Renders the trace of a delivery: counts over all expected machines, a timeline if times are known, and the machines
/// that have not finished.
pub fn render_delivery(overview: &Overview, delivery: &DeliveryOut) -> String {
    let expected = || delivery.machines.iter().filter(|machine| machine.state != RolloutState::Skipped);
    let announced: Vec<_> = expected().filter_map(|machine| machine.announced_ms).map(Some).collect();
    let stored: Vec<_> = expected().filter_map(|machine| machine.stored_ms).map(Some).collect();
    let progress = Progress::new(overview, delivery.counts, &announced, &stored);
    let view = delivery.id.parse::<FileId>().ok().and_then(|file| overview.files.get(&file));
    let timeline = Timeline::of_delivery(delivery, view.filter(|view| view.version.0 == delivery.version));
    let unfinished: Vec<_> = expected().filter(|machine| machine.state != RolloutState::Done).collect();
    // The first two lines say "peers", because scripts match them.
    format!(
        "{} v{}: known to {}\ncontent: {}\nrollout: {}{}\n{}{}",
        printable(&delivery.filename),
        delivery.version,
        progress.announcement("peer"),
        progress.content("peer"),
        delivery.counts,
        if delivery.superseded { "; superseded" } else { "" },
        timeline.map(|timeline| format!("\n{}", timeline.text())).unwrap_or_default(),
        machine_table(&unfinished),
    )
}

fn machine_table(machines: &[&DeliveryMachine]) -> String {
    let listed = || machines.iter().take(MAX_MACHINES);
    let Some(width) = listed().map(|machine| machine.name.chars().count()).max() else { return String::new() };
    let row = |machine: &&DeliveryMachine| {
        let detail = truncated(&machine.detail, MAX_DETAIL_BYTES);
        printable(&format!("{:<width$}  {:<8}  {detail}", machine.name, machine.state))
    };
    let mut rows: Vec<String> = listed().map(row).collect();
    if machines.len() > MAX_MACHINES {
        rows.push(format!("and {} more; see `grapevine status FILE`", machines.len() - MAX_MACHINES));
    }
    format!("\n{}\n", rows.join("\n"))
}

#[cfg(test)]
mod tests {
    use shared::wire::fleet::MachineState;

    use super::*;
    use crate::trace::testing::{counts, peer};

    fn render(states: &[RolloutState], detail: &str) -> String {
        let machine = |(n, &state): (u8, &RolloutState)| {
            let time = |ms| (state == RolloutState::Done).then_some(ms);
            DeliveryMachine {
                id: peer(n),
                name: format!("web-{n}"),
                state,
                error: None,
                detail: detail.to_owned(),
                machine_state: MachineState::Online,
                last_seen: None,
                current_version: None,
                held_bytes: None,
                bytes_per_second: None,
                announced_ms: time(3),
                stored_ms: time(9),
                done_ms: time(9),
                from: None,
                hops: None,
                skipped: None,
                wait: None,
                drained: false,
                facts: None,
            }
        };
        let counts = counts(states);
        let delivery = DeliveryOut {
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
            machines: (1..).zip(states).map(machine).collect(),
            ..DeliveryOut::default()
        };
        render_delivery(&Overview::new(10, true), &delivery)
    }

    #[test]
    fn rollout_has_counts_chart_and_unfinished_machines() {
        let text = render(&[RolloutState::Failed, RolloutState::Done, RolloutState::Skipped], "disk full");
        let head = [
            "app.conf v1: known to 2 of 2 peers",
            "content: 1 of 2 peers, 9 ms after it was stored",
            "rollout: 1 of 2 machines done, 1 failed, 1 skipped",
        ];
        assert_eq!(text.lines().take(3).collect::<Vec<_>>(), head);
        assert!(text.contains('▄') && text.ends_with("\n\nweb-1  failed    disk full\n"), "{text}");
    }

    #[test]
    fn machine_list_is_bounded_and_printable() {
        let text = render(&[RolloutState::Offline; 50], &"\x1b[2J\n".repeat(1000));
        assert_eq!(text.lines().count(), MAX_MACHINES + 5, "{text}");
        assert!(text.contains("and 30 more") && !text.contains('\x1b') && text.len() < 8000, "{text}");
    }
}
