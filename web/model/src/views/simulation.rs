//! The results of a simulation.

use leptos::prelude::*;
use shared::sim::outcome::Outcome;

use super::{list, table};
use crate::format;
use crate::simulation::Simulation;

/// Renders each metric and its ideal value as a table row, or `None` until the run has finished.
pub fn outcome(run: &Simulation) -> Option<AnyView> {
    let Outcome { report, converged_ms, digest, .. } = run.outcome()?;
    let (hops, time) = run.least().unzip();
    let time = time.map(|time| format::millis(u64::try_from(time.as_millis()).unwrap_or(u64::MAX)));
    let delivered = report.expected.saturating_sub(report.lost);
    let rows = [
        match report.expected {
            0 => ("Delivered", "none expected".to_owned(), String::new()),
            expected => ("Delivered", format!("{delivered} of {expected}"), "all".to_owned()),
        },
        ("Redundancy (RMR)", format!("{:.3}", report.rmr), "0".to_owned()),
        (
            "Last delivery hop (LDH)",
            format!("{:.1}", report.ldh),
            hops.map(|hops| hops.to_string()).unwrap_or_default(),
        ),
        ("Last delivery", format!("{:.0} ms", report.last_delivery_ms.mean), time.unwrap_or_default()),
        ("Convergence time after the last fault", format::millis(*converged_ms), String::new()),
    ];
    let rows = list(rows.map(|(metric, measured, ideal)| table::row(metric.to_owned(), [measured, ideal])));
    let digest = format!("{}…", digest.get(..16).unwrap_or(digest));
    Some(view! { {rows}<tr><th scope="row">"Trace digest"</th><td><code>{digest}</code></td><td></td></tr> }.into_any())
}
