//! Records each machine's latest change and limits, for the check of `max-parallel`.

use grapevine_control::rollout::services::Pace;

/// Longer than any change that an earlier rule has allowed.
pub(crate) const AFTERMATH_MS: u64 = 60_000;

/// The judge's record of a machine's latest change.
#[derive(Debug, Default)]
pub(crate) struct Account {
    /// Set if the machine was serving when Grapevine drained it, and has not served, been held or been forgotten since.
    pub(crate) taken_out_ms: Option<u64>,
    /// Whether a command or a connection has failed since the change began.
    pub(crate) has_failed: bool,
    /// The limit under which it began. `None` with `--now`, or if the machine knew of no policy.
    pub(crate) pace: Option<Pace>,
    /// Tells a revert or retry from the next change.
    pub(crate) slot: Option<u64>,
}

/// The limits that have applied to a machine, each with the last time. A grant can outlast its policy.
#[derive(Debug, Default)]
pub(crate) struct Paces(Vec<(Option<Pace>, u64)>);

impl Paces {
    pub(crate) fn note(&mut self, pace: Option<Pace>, now_ms: u64) {
        self.0.retain(|(known, at_ms)| *known != pace && now_ms < at_ms + AFTERMATH_MS);
        self.0.push((pace, now_ms));
    }

    pub(crate) fn loosest(&self) -> Option<Pace> {
        self.0.iter().map(|(pace, _)| *pace).reduce(|one, other| Some(looser(one?, other?)))?
    }
}

pub(crate) fn looser(one: Pace, other: Pace) -> Pace {
    Pace {
        parallel: one.parallel.max(other.parallel),
        failures: one.failures.max(other.failures),
        is_by_zone: one.is_by_zone && other.is_by_zone,
        ..one
    }
}
