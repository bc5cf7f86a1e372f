//! Grants the slots for an operator's drain. It changes no release, so it needs no proof, and no halt applies to it.

use std::sync::Arc;

use shared::ids::PeerId;

use crate::rollout::gate::{Gate, Seen, is_same_service};
use crate::wire::slot::{Purpose, ServiceReport};
use crate::wire::wait::{Wait, WaitReason};

/// A service on one machine.
type Instance<'a> = (&'a PeerId, &'a Seen, &'a ServiceReport);

impl<'a> Gate<'a> {
    /// `requests` are sorted by machine.
    pub(super) fn grant_drains(&mut self, requests: &[Instance<'a>]) {
        if requests.is_empty() {
            return;
        }

        let view = self.view;
        let failing: Vec<_> =
            view.active().filter(|(id, _, it)| it.names.iter().any(|own| view.is_failing(id, own.name))).collect();
        requests.chunk_by(|one, other| one.0 == other.0).for_each(|requests| self.grant_drain(requests, &failing));
    }

    /// Grants all `requests` of one machine or none, because two machines that each had one slot would wait for each other.
    fn grant_drain(&mut self, requests: &[Instance<'a>], failing: &[Instance<'a>]) {
        let obstacle = requests.iter().filter_map(|request| self.obstacle(*request, failing)).max();
        for &(id, seen, service) in requests {
            let Some((name, number)) = service.drain_request().zip(service.request) else { continue };
            match &obstacle {
                Some(wait) => self.findings.turns.entry(name).or_default().extend([(*id, Arc::clone(wait))]),
                None => self.give(*id, seen, service, Purpose::Turn { number, soak_ms: None }, vec![name]),
            }
        }
    }

    fn obstacle(&mut self, (id, seen, service): Instance<'a>, failing: &[Instance<'a>]) -> Option<Arc<Wait>> {
        let view = self.view;
        let has_yet_to_ask = |other: &ServiceReport| {
            let is_configuration = other.names.iter().any(|it| view.configurations.contains(&it.name));
            !is_configuration && !other.maintenance.is_active() && other.drain_request().is_none()
        };
        if seen.report.services.iter().any(has_yet_to_ask) {
            return Some(view.wait(WaitReason::Limit, [id]));
        }

        let name = service.drain_request()?;
        let pool = self.pools.get(&service.declared, name, None)?;

        // Suppose that web-1 and web-2 have fallen sick, and so hold no slot. A loop of reboots must not begin with web-3.
        let peers = failing.iter().filter(|(.., it)| it.has(name) && is_same_service(&it.declared, &service.declared));
        let unhealthy: Vec<_> = peers.map(|(other, ..)| *other).collect();
        let must_yield = unhealthy.len() > pool.pace.failures && !unhealthy.contains(&id);
        pool.admit(view, id, seen).err().max(must_yield.then(|| view.wait(WaitReason::Unhealthy, unhealthy)))
    }
}
