//! Grants the slots for an operator's drain. It changes no release, so it needs no proof, and no halt applies to it.

use std::sync::Arc;

use shared::ids::PeerId;

use crate::rollout::gate::{Gate, Seen, is_same_service};
use crate::wire::slot::{Purpose, ServiceReport};
use crate::wire::wait::{Wait, WaitReason};

impl<'a> Gate<'a> {
    /// Grants all `requests` of one machine or none, because two machines that each had one slot would wait for each other.
    pub(super) fn grant_drain(&mut self, requests: &[(&PeerId, &'a Seen, &'a ServiceReport)]) {
        let obstacle = requests.iter().filter_map(|&(id, seen, service)| self.obstacle(id, seen, service)).max();
        for &(id, seen, service) in requests {
            let Some((name, number)) = service.drain_request().zip(service.request) else { continue };
            match &obstacle {
                Some(wait) => self.findings.turns.entry(name).or_default().extend([(*id, Arc::clone(wait))]),
                None => self.give(*id, seen, service, Purpose::Turn { number, soak_ms: None }, vec![name]),
            }
        }
    }

    fn obstacle(&mut self, id: &PeerId, seen: &Seen, service: &'a ServiceReport) -> Option<Arc<Wait>> {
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
        let peers = view.active().filter(|(.., it)| it.has(name) && is_same_service(&it.declared, &service.declared));
        let failing = peers.filter(|(other, _, it)| it.names.iter().any(|own| view.is_failing(other, own.name)));
        let unhealthy: Vec<_> = failing.map(|(other, ..)| other).collect();
        let must_yield = unhealthy.len() > pool.pace.failures && !unhealthy.contains(&id);
        pool.admit(view, id, seen).err().max(must_yield.then(|| view.wait(WaitReason::Unhealthy, unhealthy)))
    }
}
