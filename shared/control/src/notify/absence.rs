//! Decides when to announce the machines that have gone, the names that have lost all theirs, and their return.

use std::collections::{BTreeMap, BTreeSet};

use shared::ids::{PeerId, Version};

use crate::notify::News;
use crate::wire::notification::{Absent, NotifyEvent};

/// Longer than machines take to report again after a restart of their peer or of the server.
pub const GRACE_MS: u64 = 20_000;

/// The machines that are offline or were announced as such, with the published names that they deploy.
#[derive(Debug, Default)]
pub struct Attendance {
    /// Also has every announced name that still exists, and each name's latest version. A name is online if any of its
    /// machines is.
    pub names: BTreeMap<String, (Version, Contact)>,
    /// Also has all machines of the announced names.
    pub machines: BTreeMap<PeerId, Attendee>,
}

#[derive(Debug)]
pub struct Attendee {
    pub name: String,
    pub contact: Contact,
    pub deploys: BTreeSet<String>,
}

/// That of a name is the first among its machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Contact {
    Online,
    Offline,
    /// It is offline, but held, drained or not meant to return.
    Excused,
}

#[derive(Debug, Default)]
pub struct Absences {
    names: Timers<String>,
    machines: Timers<PeerId>,
}

#[derive(Debug)]
struct Timers<K> {
    /// The state that differs from what was announced, and since when it has.
    changed: BTreeMap<K, (Contact, u64)>,
    /// Those whose present absence has been announced. Another host may see them, and announce that.
    told: BTreeSet<K>,
}

impl Absences {
    /// Returns at most one of each event, with its names. A machine is announced with a name, or else on its own.
    pub fn review(
        &mut self,
        announced: &mut Absent,
        found: &Attendance,
        now_ms: u64,
        grace_ms: u64,
    ) -> Vec<(Vec<String>, News)> {
        let names = found.names.iter().map(|(name, (_, contact))| (name, *contact));
        self.names.observe(&mut announced.names, &names.collect(), now_ms);
        let machines = found.machines.iter().map(|(id, it)| (id, it.contact));
        self.machines.observe(&mut announced.machines, &machines.collect(), now_ms);

        let mut news = Vec::new();
        for (contact, of_names, of_machines) in [
            (Contact::Offline, NotifyEvent::Offline, NotifyEvent::MachinesOffline),
            (Contact::Online, NotifyEvent::Online, NotifyEvent::MachinesOnline),
        ] {
            let names = self.names.due(contact, |_| true, now_ms, grace_ms);
            let machines = found.machines_of(&names, contact);
            self.names.settle(&mut announced.names, &names, contact);
            self.machines.settle(&mut announced.machines, &machines, contact);
            news.extend(found.news(of_names, names, &machines));

            let is_served = |name: &String| {
                !announced.names.contains(name) && matches!(found.names.get(name), Some((_, Contact::Online)))
            };
            let is_on_its_own = |id: &PeerId| found.machines.get(id).is_some_and(|it| it.deploys.iter().all(is_served));
            let machines = self.machines.due(contact, is_on_its_own, now_ms, grace_ms);
            let names = machines.iter().filter_map(|id| found.machines.get(id)).flat_map(|it| it.deploys.clone());
            self.machines.settle(&mut announced.machines, &machines, contact);
            news.extend(found.news(of_machines, names.collect(), &machines));
        }

        // Grapevine 0.5.0 stores only the names.
        announced.machines.extend(found.machines_of(&announced.names, Contact::Offline));
        news
    }
}

impl Attendance {
    fn machines_of(&self, names: &BTreeSet<String>, contact: Contact) -> BTreeSet<PeerId> {
        let machines = self.machines.iter().filter(|(_, it)| it.contact == contact && !it.deploys.is_disjoint(names));
        machines.map(|(id, _)| *id).collect()
    }

    fn news(
        &self,
        event: NotifyEvent,
        names: BTreeSet<String>,
        machines: &BTreeSet<PeerId>,
    ) -> Option<(Vec<String>, News)> {
        let &(version, _) = self.names.get(names.first()?)?;
        let machines = machines.iter().filter_map(|id| self.machines.get(id)).map(|it| it.name.clone()).collect();
        Some((Vec::from_iter(names), News { event, version, machines, reason: None }))
    }
}

impl<K> Default for Timers<K> {
    fn default() -> Self {
        Self { changed: BTreeMap::new(), told: BTreeSet::new() }
    }
}

impl<K: Ord + Clone> Timers<K> {
    fn observe(&mut self, announced: &mut BTreeSet<K>, found: &BTreeMap<&K, Contact>, now_ms: u64) {
        announced.retain(|key| found.contains_key(key));
        self.told.extend(announced.iter().cloned());
        self.told.retain(|key| found.get(key).is_some_and(|contact| *contact != Contact::Online));

        let before = std::mem::take(&mut self.changed);
        for (&key, &contact) in found {
            let is_news = match contact {
                Contact::Online => announced.contains(key),
                Contact::Offline => !self.told.contains(key),
                Contact::Excused => false,
            };
            if is_news {
                let earlier = before.get(key).filter(|(earlier, _)| *earlier == contact);
                self.changed.insert(key.clone(), earlier.copied().unwrap_or((contact, now_ms)));
            }
        }
    }

    /// Returns those to announce together, once the first has waited long enough.
    fn due(&self, contact: Contact, is_eligible: impl Fn(&K) -> bool, now_ms: u64, grace_ms: u64) -> BTreeSet<K> {
        let wait_ms = if contact == Contact::Offline { grace_ms } else { grace_ms / 4 };
        // A peer that is only restarting must not be part of the group.
        let least_ms = if contact == Contact::Offline { wait_ms / 2 } else { 0 };

        let waited = |ms: u64| -> BTreeSet<K> {
            let changed = self.changed.iter().filter(|(_, (to, since_ms))| *to == contact && now_ms - since_ms >= ms);
            changed.map(|(key, _)| key).filter(|key| is_eligible(key)).cloned().collect()
        };
        if waited(wait_ms).is_empty() { BTreeSet::new() } else { waited(least_ms) }
    }

    fn settle(&mut self, announced: &mut BTreeSet<K>, keys: &BTreeSet<K>, contact: Contact) {
        self.changed.retain(|key, _| !keys.contains(key));
        if contact == Contact::Offline {
            announced.extend(keys.iter().cloned());
        } else {
            announced.retain(|key| !keys.contains(key));
        }
    }
}
