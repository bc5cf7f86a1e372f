//! Decides which changes of a name's deployments are worth a message.

use std::collections::BTreeSet;

use shared::ids::{PeerId, Version};

use crate::wire::notification::{Announced, NotifyEvent};

pub mod absence;
pub mod backlog;
mod wording;

/// How long a service must stay healthy before its recovery is announced, by the number of its relapses.
const RECOVERY_MS: [u64; 4] = [5_000, 60_000, 300_000, 1_800_000];
/// An outage that begins later than this after the previous one is no relapse.
const RELAPSE_MS: u64 = 2 * 3_600_000;
/// The pause before further machines of an ongoing outage are announced.
const FOLLOW_UP_MS: u64 = 300_000;

/// The state of a machine that deploys a name, and is not held.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub id: PeerId,
    pub name: String,
    /// Why it failed the latest version.
    pub failure: Option<String>,
    pub service: Service,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Service {
    Healthy(Version),
    Unhealthy(Version, String),
    /// The machine is offline, drained, in a change, or on a candidate.
    Unknown,
}

/// An event, before it has a name and a publisher.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct News {
    pub event: NotifyEvent,
    pub version: Version,
    pub machines: Vec<String>,
    pub reason: Option<String>,
}

impl Announced {
    /// Returns the news in `findings`, and remembers it.
    pub fn update(&mut self, latest: Version, findings: &[Finding], now_ms: u64) -> Vec<News> {
        let mut news = Vec::new();
        // A version that has worked everywhere can fail again, for example on a new machine.
        if !findings.is_empty() && findings.iter().all(|it| it.service == Service::Healthy(latest)) {
            self.failed = None;
        }
        if self.failed < Some(latest) {
            news.extend(gather(NotifyEvent::Failed, findings, |it| Some((latest, Some(it.failure.as_ref()?)))));
            if !news.is_empty() {
                self.failed = Some(latest);
            }
        }
        let outage = gather(NotifyEvent::Unhealthy, findings, |it| match &it.service {
            Service::Unhealthy(version, reason) => Some((*version, Some(reason))),
            Service::Healthy(_) | Service::Unknown => None,
        });
        match outage {
            Some(outage) => news.extend(self.alarm(findings, now_ms).then_some(outage)),
            None => news.extend(self.recover(findings, now_ms)),
        }
        news
    }

    /// Returns whether to announce the unhealthy machines.
    fn alarm(&mut self, findings: &[Finding], now_ms: u64) -> bool {
        self.passing_since_ms = None;
        let unhealthy = || findings.iter().filter(|it| matches!(it.service, Service::Unhealthy(..))).map(|it| it.id);
        let quiet_ms = now_ms.saturating_sub(self.alarmed_ms);
        if self.unhealthy.is_empty() {
            self.relapses = if quiet_ms < RELAPSE_MS { self.relapses.saturating_add(1) } else { 0 };
        } else if quiet_ms < FOLLOW_UP_MS || unhealthy().all(|id| self.unhealthy.contains(&id)) {
            return false;
        }
        self.unhealthy.extend(unhealthy());
        self.alarmed_ms = now_ms;
        true
    }

    /// Only recoveries wait, so a flapping service sends few messages, and yet no outage is announced late.
    fn recover(&mut self, findings: &[Finding], now_ms: u64) -> Option<News> {
        let former: Vec<_> = findings.iter().filter(|it| self.unhealthy.contains(&it.id)).cloned().collect();
        let unknown: BTreeSet<_> = former.iter().filter(|it| it.service == Service::Unknown).map(|it| it.id).collect();
        if unknown == self.unhealthy {
            return None;
        }
        let [.., longest_ms] = RECOVERY_MS;
        let wait_ms = RECOVERY_MS.get(self.relapses as usize).copied().unwrap_or(longest_ms);
        if now_ms.saturating_sub(*self.passing_since_ms.get_or_insert(now_ms)) < wait_ms {
            return None;
        }
        self.unhealthy = unknown;
        self.passing_since_ms = None;
        // Machines that were forgotten or held have not recovered.
        gather(NotifyEvent::Recovered, &former, |it| match it.service {
            Service::Healthy(version) => Some((version, None)),
            Service::Unhealthy(..) | Service::Unknown => None,
        })
    }
}

/// Returns one event for all machines that `select` accepts, with the version and reason of the first.
fn gather(
    event: NotifyEvent,
    findings: &[Finding],
    select: impl Fn(&Finding) -> Option<(Version, Option<&String>)>,
) -> Option<News> {
    let (version, reason) = findings.iter().find_map(&select)?;
    let machines = findings.iter().filter(|it| select(it).is_some()).map(|it| it.name.clone()).collect();
    Some(News { event, version, machines, reason: reason.cloned() })
}

#[cfg(test)]
mod tests;
