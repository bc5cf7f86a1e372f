//! Lets the deployments that have the same `reload` restart their service one at a time.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use crate::deploy::Target;
use crate::deploy::sequence::host::Service;

#[derive(Debug, Default)]
struct Shared {
    lock: Arc<tokio::sync::Mutex<()>>,
    /// For each deployment, when it last had the lock. `u64::MAX` while it has it.
    restarted_ms: Mutex<Vec<Option<u64>>>,
}

/// One deployment's part in a service.
#[derive(Debug)]
pub(super) struct Member {
    shared: Arc<Shared>,
    position: usize,
    guard: Mutex<Option<OwnedMutexGuard<()>>>,
}

pub(super) fn group(targets: &[Target]) -> Vec<Member> {
    let mut members: Vec<Member> = Vec::new();
    for Target { deployment, .. } in targets {
        let is_same = |other: &Target| deployment.reload.is_some() && other.deployment.reload == deployment.reload;
        let earlier = targets.iter().position(is_same).and_then(|first| members.get(first));
        let shared = earlier.map_or_else(Arc::default, |member| Arc::clone(&member.shared));
        let position = shared.restarted_ms.lock().len();
        shared.restarted_ms.lock().push(None);
        members.push(Member { shared, position, guard: Mutex::default() });
    }
    members
}

impl Member {
    pub(super) async fn lock(&self) {
        if self.guard.lock().is_none() {
            let guard = Arc::clone(&self.shared.lock).lock_owned().await;
            self.note(u64::MAX);
            *self.guard.lock() = Some(guard);
        }
    }

    pub(super) fn unlock(&self, now_ms: u64) {
        if let Some(_guard) = self.guard.lock().take() {
            self.note(now_ms);
        }
    }

    fn note(&self, at_ms: u64) {
        if let Some(own) = self.shared.restarted_ms.lock().get_mut(self.position) {
            *own = Some(at_ms);
        }
    }

    pub(super) fn service(&self) -> Service {
        let all = self.shared.restarted_ms.lock();
        let others = all.iter().enumerate().filter(|(position, _)| *position != self.position);
        Service { deployments: all.len() as u64, restarted_ms: others.filter_map(|(_, at_ms)| *at_ms).max() }
    }
}
