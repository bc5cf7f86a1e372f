//! Passes the outcome of each export and deployment to the peers that report it.

use std::fmt::Debug;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use shared::wire::update::FileUpdate;

/// Passes an exporter's or a deployer's results to the peers that share it. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct ExportResults(Arc<Mutex<State>>);

/// Receives results in order. Callbacks run under a lock and must not block.
pub trait Subscriber: Debug + Send + Sync {
    fn exported(&self, update: &FileUpdate, result: Result<(), &str>);
    fn deployed(&self, update: &FileUpdate, result: Result<(), &str>);
    /// Raises the `ExportDrift` condition, or clears it if `detail` is `None`.
    fn set_drift(&self, detail: Option<String>);
}

#[derive(Debug, Default)]
struct State {
    subscribers: Vec<Weak<dyn Subscriber>>,
    /// Detail of the `ExportDrift` condition, kept for peers that start later.
    drift: Option<String>,
}

impl ExportResults {
    /// Sends results to `subscriber` until it is dropped.
    #[doc(hidden)]
    pub fn subscribe(&self, subscriber: &Arc<impl Subscriber + 'static>) {
        let mut state = self.0.lock();
        subscriber.set_drift(state.drift.clone());
        state.subscribers.retain(|known| known.strong_count() > 0);
        let subscriber = Arc::downgrade(subscriber);
        state.subscribers.push(subscriber);
    }

    pub(crate) fn publish(&self, update: &FileUpdate, result: Result<(), &str>) {
        self.0.lock().subscribers().for_each(|subscriber| subscriber.exported(update, result));
    }

    pub(crate) fn publish_deployment(&self, update: &FileUpdate, result: Result<(), &str>) {
        self.0.lock().subscribers().for_each(|subscriber| subscriber.deployed(update, result));
    }

    pub(crate) fn set_drift(&self, detail: Option<String>) {
        let mut state = self.0.lock();
        state.subscribers().for_each(|subscriber| subscriber.set_drift(detail.clone()));
        state.drift = detail;
    }
}

impl State {
    fn subscribers(&self) -> impl Iterator<Item = Arc<dyn Subscriber>> {
        self.subscribers.iter().filter_map(Weak::upgrade)
    }
}
