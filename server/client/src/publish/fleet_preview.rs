//! Prints the effects that a dry run predicts for a fleet configuration.

use std::io::{self, Write};

use grapevine_control::wire::fleet_preview::{Effect, EffectOut, FleetPreviewOut, UnmatchedOut};
use shared::format::{counted, listed, printable};

pub(super) fn print(preview: &FleetPreviewOut, out: &mut impl Write) -> io::Result<()> {
    let FleetPreviewOut { machines, effects, uncompared, unmatched } = preview;
    let mut lines: Vec<_> = effects.iter().map(describe).collect();
    if !uncompared.is_empty() {
        let machines = listed(uncompared);
        lines.push(format!("has unknown effects on {machines}, whose current version the server cannot read"));
    }
    if lines.is_empty() {
        lines.push("changes no service".to_owned());
    }

    writeln!(out, "\nThe fleet configuration is valid for {}. This push:", counted(*machines, "machine"))?;
    lines.iter().try_for_each(|line| writeln!(out, "  {}", printable(line)))?;
    for UnmatchedOut { place, labels } in unmatched {
        writeln!(out, "warning: {}: no machine matches {}", printable(place), printable(&labels.join(",")))?;
    }
    Ok(())
}

fn describe(EffectOut { effect, service, names, machines, machine_names }: &EffectOut) -> String {
    let names = names.join(", ");
    let subject = service.as_ref().map_or_else(|| names.clone(), |service| format!("service {service} ({names})"));
    let action = match effect {
        Effect::Added => format!("adds {subject}"),
        Effect::Changed => format!("changes {subject} without a restart"),
        Effect::Restarted => format!("restarts {subject}"),
        Effect::Removed => format!("stops and removes {subject}"),
        Effect::Unmanaged => format!("leaves {subject} unmanaged"),
    };

    let unnamed = machines.saturating_sub(machine_names.len() as u64);
    let rest = if unnamed == 0 { String::new() } else { format!(" and {unnamed} more") };
    format!("{action} on {}: {}{rest}", counted(*machines, "machine"), machine_names.join(", "))
}
