//! Throttles the logging of repeated failures: each new reason is reported immediately, then a summary every minute,
//! then the recovery. The caller writes the log lines.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use tokio::time::Instant;

/// Interval between summaries of an ongoing failure.
const SUMMED_UP_EVERY: Duration = Duration::from_mins(1);
/// Maximum number of distinct reasons tracked; further ones only add to the total. An estimate: a few each for several
/// addresses.
const REASONS: usize = 16;

/// A failure report that is due to be logged.
#[derive(Debug, PartialEq, Eq)]
pub enum News {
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
pub struct Outage {
    lasting: Option<Lasting>,
}

#[derive(Debug)]
struct Lasting {
    began: Instant,
    summed_up: Instant,
    failures: u64,
    /// Failures per reason since the last summary.
    reasons: BTreeMap<String, u64>,
}

impl Outage {
    /// Records a failure and returns a report if one is due. Failures are grouped by the exact text of `reason`.
    pub fn failed(&mut self, reason: &str, now: Instant) -> Option<News> {
        let begin = || Lasting { began: now, summed_up: now, failures: 0, reasons: BTreeMap::new() };
        let lasting = self.lasting.get_or_insert_with(begin);
        lasting.failures += 1;
        if let Some(count) = lasting.reasons.get_mut(reason) {
            *count += 1;
        } else if lasting.reasons.len() < REASONS {
            lasting.reasons.insert(reason.to_owned(), 1);
            return Some(News::Reason(reason.to_owned()));
        }
        (now.duration_since(lasting.summed_up) >= SUMMED_UP_EVERY).then(|| lasting.sum_up(now))
    }

    /// Records a success. If that ends an outage, returns its duration and failure count as log text.
    pub fn over(&mut self, now: Instant) -> Option<String> {
        let Lasting { began, failures, .. } = self.lasting.take()?;
        Some(format!("after {} and {failures} failures", seconds(now - began)))
    }

    /// Returns whether an outage is in progress.
    pub fn lasts(&self) -> bool {
        self.lasting.is_some()
    }
}

impl Lasting {
    fn sum_up(&mut self, now: Instant) -> News {
        self.summed_up = now;
        let counted = self.reasons.iter_mut().filter(|(_, count)| **count > 0);
        let reasons = counted.map(|(reason, count)| (std::mem::take(count), reason.clone())).collect();
        News::Still { time: now - self.began, failures: self.failures, reasons }
    }
}

impl fmt::Display for News {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reason(reason) => f.write_str(reason),
            Self::Still { time, failures, reasons } => {
                let lately: Vec<String> =
                    reasons.iter().map(|(count, reason)| format!("{count} times: {reason}")).collect();
                let lately = lately.join("; ");
                write!(f, "still failing after {} and {failures} failures; recently {lately}", seconds(*time))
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
        let mut outage = Outage::default();
        assert_eq!(outage.over(at(0)), None);
        assert_eq!(outage.failed("refused", at(0)), Some(News::Reason("refused".to_owned())));
        assert_eq!(outage.failed("another cluster", at(1)), Some(News::Reason("another cluster".to_owned())));
        let said: Vec<String> =
            (2..120).filter_map(|second| Some(outage.failed("refused", at(second))?.to_string())).collect();
        assert_eq!(
            said,
            ["still failing after 60 s and 61 failures; recently 1 times: another cluster; 60 times: refused"]
        );
        assert!(outage.lasts());
        assert_eq!(outage.over(at(125)), Some("after 125 s and 120 failures".to_owned()));
        assert_eq!(outage.failed("refused", at(130)), Some(News::Reason("refused".to_owned())), "another outage");
    }

    #[test]
    fn tracked_reasons_are_bounded() {
        let (now, mut outage) = (Instant::now(), Outage::default());
        let said = (0..1000).filter_map(|number| outage.failed(&format!("reason {number}"), now)).count();
        assert_eq!(said, REASONS);
    }
}
