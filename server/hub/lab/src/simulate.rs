//! `grapevine simulate`: runs the peers' protocol code in virtual time and prints a report. Runs are deterministic for
//! a given seed.

use std::io::{self, Write};

use shared::sim::invariants::Violation;
use shared::sim::outcome::{self, Outcome};
use shared::sim::report::Report;
use shared::sim::scenario::ScenarioName;

/// Definitions of the standard broadcast metrics, printed after the reports.
const LEGEND: &str = "\
RMR, relative message redundancy: extra copies of an update sent per delivery; 0 is optimal.
LDH, last delivery hop: hop count of an update's last delivery by broadcast.
Both are defined in: Leitão, Pereira, Rodrigues, Epidemic Broadcast Trees, SRDS 2007.";

#[derive(Debug, Clone, Copy)]
pub struct SimulateOptions {
    pub scenario: ScenarioName,
    pub peers: usize,
    /// Random seed of the first run.
    pub seed: u64,
    /// Number of runs, with consecutive seeds.
    pub runs: u64,
    /// Print one JSON object per run instead of text.
    pub json: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum SimulateError {
    /// A protocol invariant was violated.
    #[error("{violation}; replay with: grapevine simulate --scenario {scenario} --peers {peers} --seed {seed}")]
    Broken { violation: Violation, scenario: ScenarioName, peers: usize, seed: u64 },
    #[error("failed to print the report")]
    Print(#[from] io::Error),
    #[error("failed to encode the report as JSON")]
    Json(#[from] serde_json::Error),
}

/// Runs the simulations and prints a report for each.
///
/// # Errors
/// Fails if an invariant is violated or writing to `out` fails.
pub fn run(options: SimulateOptions, out: &mut impl Write) -> Result<(), SimulateError> {
    for seed in options.seed..options.seed.saturating_add(options.runs) {
        let SimulateOptions { scenario, peers, .. } = options;
        let outcome = outcome::simulate(scenario, peers, seed).map_err(|violation| SimulateError::Broken {
            violation,
            scenario,
            peers,
            seed,
        })?;
        if options.json {
            writeln!(out, "{}", serde_json::to_string(&outcome)?)?;
        } else {
            print(&outcome, out)?;
        }
    }
    if !options.json {
        writeln!(out, "\n{LEGEND}")?;
    }
    Ok(())
}

fn print(outcome: &Outcome, out: &mut impl Write) -> io::Result<()> {
    let Outcome { scenario, seed, converged_ms, report, digest } = outcome;
    let last = report.last_delivery_ms;
    writeln!(out, "{scenario}, seed {seed}: {} peers at the end, {} updates", report.peers, report.updates)?;
    writeln!(out, "  {}", verdict(report))?;
    let delivered = report.expected.saturating_sub(report.lost);
    writeln!(out, "  delivered            {delivered} of {} possible", report.expected)?;
    if report.unreachable > 0 {
        writeln!(out, "  unreachable          {}: no live, reachable peer had the update", report.unreachable)?;
    }
    writeln!(
        out,
        "  last delivery        p50 {:.0} ms, p99 {:.0} ms, max {:.0} ms, mean {:.0} ms",
        last.p50, last.p99, last.max, last.mean
    )?;
    writeln!(out, "  last delivery hop    {:.1} (LDH; at most {})", report.ldh, report.ldh_max)?;
    writeln!(out, "  redundancy           {:.3} (RMR)", report.rmr)?;
    writeln!(
        out,
        "  cost per delivery    {:.0} bytes, {:.2} control messages",
        report.bytes_per_delivery, report.control_per_delivery
    )?;
    if report.heal_ms > 0.0 || report.first_after_fault < 1.0 {
        writeln!(
            out,
            "  after the fault      {:.2} % had the first update within 1 s",
            report.first_after_fault * 100.0
        )?;
        writeln!(out, "  time to heal         {:.0} ms", report.heal_ms)?;
    }
    writeln!(out, "  converged            {converged_ms} ms after the last fault")?;
    writeln!(out, "  sent                 {}", message_counts(report))?;
    writeln!(out, "  trace digest         {digest}")
}

/// Summarises in one sentence whether all updates were delivered.
fn verdict(report: &Report) -> String {
    match (report.updates, report.lost) {
        (0, _) => "nothing was published".to_owned(),
        (1, 0) => "the update reached every live, reachable peer".to_owned(),
        (updates, 0) => format!("all {updates} updates reached every live, reachable peer"),
        (updates, lost) => {
            format!("{updates} updates published; {lost} deliveries to live, reachable peers were lost")
        }
    }
}

fn message_counts(report: &Report) -> String {
    let mut kinds: Vec<(&str, u64)> = report.sent.iter().map(|(kind, sent)| (*kind, sent.frames)).collect();
    kinds.sort_by_key(|(_, frames)| std::cmp::Reverse(*frames));
    kinds.iter().map(|(kind, frames)| format!("{frames} {kind}")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(scenario: ScenarioName, peers: usize, seed: u64) -> (Outcome, String) {
        let mut out = Vec::new();
        run(SimulateOptions { scenario, peers, seed, runs: 1, json: false }, &mut out).unwrap();
        (outcome::simulate(scenario, peers, seed).unwrap(), String::from_utf8(out).unwrap())
    }

    #[test]
    fn report_has_verdict_and_legend() {
        let (_, text) = printed(ScenarioName::OneSender, 16, 1);
        assert_eq!(text.lines().nth(1).unwrap(), "  all 30 updates reached every live, reachable peer");
        for name in ["RMR", "LDH"] {
            let definitions = text.lines().filter(|line| line.starts_with(&format!("{name}, ")));
            assert_eq!(definitions.count(), 1, "{text}");
        }
        assert!(!text.contains("unreachable") && !text.contains("lost"), "{text}");
    }

    #[test]
    fn chaos_reports_unreachable_separately_from_lost() {
        let mut out_of_reach = 0;
        for seed in 1..=20 {
            let (outcome, text) = printed(ScenarioName::Chaos, 8, seed);
            let Report { lost, rmr, unreachable, updates, .. } = outcome.report;
            assert!(lost == 0 && rmr >= 0.0, "{text}");
            let verdict = format!("all {updates} updates reached every live, reachable peer");
            assert!(updates < 2 || text.contains(&verdict), "{text}");
            assert_eq!(unreachable > 0, text.contains(&format!("unreachable          {unreachable}: ")), "{text}");
            out_of_reach += unreachable;
        }
        assert!(out_of_reach > 0, "no seed produced an unreachable delivery");
    }

    #[test]
    fn json_output_has_one_object_per_run() {
        let options = SimulateOptions { scenario: ScenarioName::OneSender, peers: 16, seed: 1, runs: 2, json: true };
        let mut out = Vec::new();
        run(options, &mut out).unwrap();
        let runs: Vec<serde_json::Value> =
            serde_json::Deserializer::from_slice(&out).into_iter().map(Result::unwrap).collect();
        assert_eq!(runs.len(), 2);
        let first = &runs[0];
        assert_eq!(first["lost"], 0);
        assert!(first["rmr"].is_number() && first["ldh"].as_f64().unwrap() >= 1.0);
        for key in ["mean", "p50", "p99", "max"] {
            assert!(first["last_delivery_ms"][key].as_f64().unwrap() > 0.0);
        }
        assert_ne!(first["digest"], runs[1]["digest"]);
    }
}
