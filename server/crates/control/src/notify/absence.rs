//! Decides when to announce the names that have lost all their machines, and their return.

use std::collections::{BTreeMap, BTreeSet};

use shared::ids::Version;

use crate::notify::News;
use crate::wire::notification::NotifyEvent;

/// Longer than machines take to report again after a restart of their peer or of the server.
pub const GRACE_MS: u64 = 20_000;

/// The machines that deploy a name, and are not held.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attendance {
    /// The name's latest.
    pub version: Version,
    pub online: Vec<String>,
    pub offline: Vec<String>,
}

#[derive(Debug, Default)]
pub struct Absences {
    /// Since when each name has differed from what was announced.
    since_ms: BTreeMap<String, u64>,
    /// The names whose present absence has been announced. Another host may see their machines, and announce that.
    told: BTreeSet<String>,
}

impl Absences {
    /// Returns one event for all names whose machines have gone, and one for all whose machines are back, each with its
    /// names. `found` has at least the names without an online machine, and the `announced` ones that still exist.
    pub fn review(
        &mut self,
        announced: &mut BTreeSet<String>,
        found: &BTreeMap<String, Attendance>,
        now_ms: u64,
        grace_ms: u64,
    ) -> Vec<(Vec<String>, News)> {
        announced.retain(|name| found.contains_key(name));
        self.told.extend(announced.iter().cloned());
        self.told.retain(|name| found.get(name).is_some_and(|it| it.online.is_empty()));
        let event_of = |name: &String, it: &Attendance| match (announced.contains(name), it.online.is_empty()) {
            (false, true) if !it.offline.is_empty() && !self.told.contains(name) => Some(NotifyEvent::Offline),
            (true, false) => Some(NotifyEvent::Online),
            _ => None,
        };
        let changed: Vec<_> = found.iter().filter_map(|(name, it)| Some((event_of(name, it)?, name, it))).collect();
        let since = |name: &String| (name.clone(), self.since_ms.get(name).copied().unwrap_or(now_ms));
        self.since_ms = changed.iter().map(|(_, name, _)| since(name)).collect();
        let mut news = Vec::new();
        for (event, wait_ms) in [(NotifyEvent::Offline, grace_ms), (NotifyEvent::Online, grace_ms / 4)] {
            let waited_ms = |name: &String| self.since_ms.get(name).map_or(0, |since_ms| now_ms - since_ms);
            // A peer that is only restarting must not be part of the group.
            let least_ms = if event == NotifyEvent::Offline { wait_ms / 2 } else { 0 };
            let group: Vec<_> =
                changed.iter().filter(|(of, name, _)| *of == event && waited_ms(name) >= least_ms).collect();
            let is_due = group.iter().any(|(_, name, _)| waited_ms(name) >= wait_ms);
            let (Some((.., first)), true) = (group.first(), is_due) else {
                continue;
            };
            let machines =
                group.iter().flat_map(|(.., it)| if it.online.is_empty() { &it.offline } else { &it.online });
            let machines = machines.cloned().collect::<BTreeSet<_>>().into_iter().collect();
            let names: Vec<_> = group.iter().map(|(_, name, _)| (*name).clone()).collect();
            for name in &names {
                self.since_ms.remove(name);
                if !announced.remove(name) {
                    announced.insert(name.clone());
                }
            }
            news.push((names, News { event, version: first.version, machines, reason: None }));
        }
        news
    }
}
