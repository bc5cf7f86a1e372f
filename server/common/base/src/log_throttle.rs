//! Throttles the logging of repeated failures: each new reason is reported immediately, then a summary every minute,
//! then the recovery. The caller writes the log lines.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use tokio::time::Instant;

/// Interval between summaries of an ongoing failure.
const SUMMARY_INTERVAL: Duration = Duration::from_mins(1);
/// Maximum number of distinct reasons tracked; further ones only add to the total. An estimate: a few each for several
/// addresses.
const MAX_REASONS: usize = 16;

/// A failure report that is due to be logged.
#[derive(Debug, PartialEq, Eq)]
pub enum FailureReport {
    /// The first failure with this reason.
    Reason(String),
    /// A periodic summary of an ongoing outage.
    Still {
        /// Time since the first failure.
        time: Duration,
        /// Total failures during the outage.
        failures: u64,
        /// Failures per reason since the last summary.
        reasons: Vec<(u64, String)>,
    },
}

/// Tracks repeated failures of one operation, such as dialling an address, and decides when to log them.
#[derive(Debug, Default)]
pub struct LogThrottle {
    pub(crate) ongoing: Option<Ongoing>,
}

#[derive(Debug)]
pub(crate) struct Ongoing {
    began: Instant,
    last_summary: Instant,
    failures: u64,
    /// Failures per reason since the last summary.
    reasons: BTreeMap<String, u64>,
}

impl LogThrottle {
    /// Records a failure and returns a report if one is due. Failures are grouped by the exact text of `reason`.
    pub fn failed(&mut self, reason: &str, now: Instant) -> Option<FailureReport> {
        let begin = || Ongoing { began: now, last_summary: now, failures: 0, reasons: BTreeMap::new() };
        let ongoing = self.ongoing.get_or_insert_with(begin);
        ongoing.failures += 1;
        if let Some(count) = ongoing.reasons.get_mut(reason) {
            *count += 1;
        } else if ongoing.reasons.len() < MAX_REASONS {
            ongoing.reasons.insert(reason.to_owned(), 1);
            return Some(FailureReport::Reason(reason.to_owned()));
        }
        (now.duration_since(ongoing.last_summary) >= SUMMARY_INTERVAL).then(|| ongoing.summarise(now))
    }

    /// Records a success. If that ends an outage, returns its duration and failure count as log text.
    pub fn over(&mut self, now: Instant) -> Option<String> {
        let Ongoing { began, failures, .. } = self.ongoing.take()?;
        Some(format!("after {} and {failures} failures", seconds(now - began)))
    }
}

impl Ongoing {
    fn summarise(&mut self, now: Instant) -> FailureReport {
        self.last_summary = now;
        let counted = self.reasons.iter_mut().filter(|(_, count)| **count > 0);
        let reasons = counted.map(|(reason, count)| (std::mem::take(count), reason.clone())).collect();
        FailureReport::Still { time: now - self.began, failures: self.failures, reasons }
    }
}

impl fmt::Display for FailureReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reason(reason) => f.write_str(reason),
            Self::Still { time, failures, reasons } => {
                let recent: Vec<String> =
                    reasons.iter().map(|(count, reason)| format!("{count} times: {reason}")).collect();
                let recent = recent.join("; ");
                write!(f, "still failing after {} and {failures} failures; recently {recent}", seconds(*time))
            }
        }
    }
}

fn seconds(time: Duration) -> String {
    format!("{} s", time.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_failures_are_summarised_every_minute() {
        let begin = Instant::now();
        let at = |second| begin + Duration::from_secs(second);
        let mut throttle = LogThrottle::default();
        assert_eq!(throttle.over(at(0)), None);
        assert_eq!(throttle.failed("refused", at(0)), Some(FailureReport::Reason("refused".to_owned())));
        assert_eq!(
            throttle.failed("another cluster", at(1)),
            Some(FailureReport::Reason("another cluster".to_owned()))
        );
        let logged: Vec<String> =
            (2..120).filter_map(|second| Some(throttle.failed("refused", at(second))?.to_string())).collect();
        assert_eq!(
            logged,
            ["still failing after 60 s and 61 failures; recently 1 times: another cluster; 60 times: refused"]
        );
        assert_eq!(throttle.over(at(125)), Some("after 125 s and 120 failures".to_owned()));
        assert_eq!(
            throttle.failed("refused", at(130)),
            Some(FailureReport::Reason("refused".to_owned())),
            "another outage"
        );
    }

    #[test]
    fn tracked_reasons_are_bounded() {
        let (now, mut throttle) = (Instant::now(), LogThrottle::default());
        let logged = (0..1000).filter_map(|number| throttle.failed(&format!("reason {number}"), now)).count();
        assert_eq!(logged, MAX_REASONS);
    }
}
