//! Lets the deployments that have the same `reload` restart their service one at a time.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use crate::deploy::Program;
use crate::deploy::sequence::host::Service;

#[derive(Debug, Default)]
pub(super) struct Services(Mutex<Vec<(Program, Weak<Shared>)>>);

#[derive(Debug, Default)]
struct Shared {
    lock: Arc<tokio::sync::Mutex<()>>,
    /// For each deployment, when it last had the lock. `u64::MAX` while it has it.
    restarted_ms: Mutex<BTreeMap<usize, Option<u64>>>,
}

/// One deployment's part in a service, until it is dropped.
#[derive(Debug)]
pub(super) struct Member {
    shared: Arc<Shared>,
    index: usize,
    guard: Mutex<Option<OwnedMutexGuard<()>>>,
}

impl Services {
    pub(super) fn join(&self, index: usize, reload: Option<&Program>) -> Member {
        let mut services = self.0.lock();
        services.retain(|(_, shared)| shared.strong_count() > 0);
        let known = services.iter().find(|(program, _)| Some(program) == reload).and_then(|(_, it)| it.upgrade());
        let shared = known.unwrap_or_else(|| {
            let shared = Arc::default();
            services.extend(reload.map(|program| (program.clone(), Arc::downgrade(&shared))));
            shared
        });
        shared.restarted_ms.lock().insert(index, None);
        Member { shared, index, guard: Mutex::default() }
    }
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
        self.shared.restarted_ms.lock().insert(self.index, Some(at_ms));
    }

    pub(super) fn service(&self) -> Service {
        let all = self.shared.restarted_ms.lock();
        let others = all.iter().filter(|(index, _)| **index != self.index);
        Service { deployments: all.len() as u64, restarted_ms: others.filter_map(|(_, at_ms)| *at_ms).max() }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.shared.restarted_ms.lock().remove(&self.index);
    }
}
