//! How many machines a wait needs.

use std::str::FromStr;

use shared::wire::fleet::RolloutCounts;

/// How many of the expected machines must be done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quorum {
    /// In hundredths of a percent.
    Share(u32),
    Machines(u32),
}

impl Quorum {
    pub const ALL: Self = Self::Share(10_000);

    /// Rounds up, and is never zero: a delivery to no machine is not a success.
    fn required(self, expected: u32) -> u64 {
        match self {
            Self::Share(share) => (u64::from(expected) * u64::from(share)).div_ceil(10_000).max(1),
            Self::Machines(count) => count.into(),
        }
    }

    pub(super) fn is_met(self, counts: &RolloutCounts) -> bool {
        u64::from(counts.done) >= self.required(counts.expected)
    }

    /// Returns whether the quorum cannot be met unless an offline or legacy machine returns.
    pub(crate) fn needs_offline(self, counts: &RolloutCounts) -> bool {
        let absent = counts.offline.saturating_add(counts.legacy);
        absent > 0 && u64::from(counts.expected.saturating_sub(absent)) < self.required(counts.expected)
    }

    /// Returns whether the quorum cannot be met unless a failed machine recovers.
    pub(super) fn is_blocked(self, counts: &RolloutCounts) -> bool {
        counts.failed > 0 && u64::from(counts.expected.saturating_sub(counts.failed)) < self.required(counts.expected)
    }
}

impl FromStr for Quorum {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let quorum = match text.trim().strip_suffix('%') {
            None => text.trim().parse().ok().filter(|count| *count > 0).map(Self::Machines),
            Some(percent) => {
                let (whole, fraction) = percent.trim().split_once('.').unwrap_or((percent.trim(), ""));
                let share = format!("{whole}{fraction:0<2}").parse().ok().filter(|_| fraction.len() <= 2);
                share.filter(|share| (1..=10_000).contains(share)).map(Self::Share)
            }
        };
        quorum.ok_or("expected a number of machines, or a percentage from 0.01% to 100%")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_rounds_up_and_needs_a_machine() {
        for (text, expected, required) in
            [("95%", 5, 5), ("95 %", 100, 95), ("99.9%", 1000, 999), ("50%", 3, 2), ("100%", 0, 1), ("3", 2, 3)]
        {
            assert_eq!(text.parse::<Quorum>().unwrap().required(expected), required, "{text} of {expected}");
        }
        for invalid in ["", "0", "0%", "101%", "-1%", "0.95", "1.234%", "%", "all"] {
            assert!(invalid.parse::<Quorum>().is_err(), "{invalid}");
        }
    }
}
