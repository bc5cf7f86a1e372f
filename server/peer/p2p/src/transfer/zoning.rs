//! The zone of a process, and the content that it exchanges with other zones.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use shared::wire::zone::{Zone, ZoneId};

#[derive(Debug, Default)]
pub struct Zoning {
    zone: OnceLock<Option<Zone>>,
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
}

/// Counts the content on one connection, if that leads to another zone.
#[derive(Debug)]
pub(super) struct Meter {
    zoning: Arc<Zoning>,
    is_crossing: AtomicBool,
}

impl Zoning {
    /// Must precede the start of the peers. Only the first call has an effect.
    pub fn set(&self, zone: Option<Zone>) {
        self.zone.get_or_init(|| zone);
    }

    pub(crate) fn zone(&self) -> Option<&Zone> {
        self.zone.get()?.as_ref()
    }

    pub(crate) fn id(&self) -> Option<ZoneId> {
        self.zone().map(Zone::id)
    }

    pub fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::Relaxed)
    }

    pub fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }
}

impl Meter {
    /// A peer has no zone until it announces one.
    pub(super) fn new(zoning: &Arc<Zoning>) -> Self {
        Self { zoning: Arc::clone(zoning), is_crossing: zoning.zone().is_some().into() }
    }

    pub(super) fn set_remote_zone(&self, zone: Option<ZoneId>) {
        self.is_crossing.store(zone != self.zoning.id(), Ordering::Relaxed);
    }

    /// Whether both ends are in the same zone.
    pub(super) fn is_nearby(&self) -> bool {
        self.zoning.zone().is_some() && !self.is_crossing.load(Ordering::Relaxed)
    }

    pub(super) fn sent(&self, bytes: u32) {
        self.add(&self.zoning.sent_bytes, bytes);
    }

    pub(super) fn received(&self, bytes: u32) {
        self.add(&self.zoning.received_bytes, bytes);
    }

    fn add(&self, counter: &AtomicU64, bytes: u32) {
        if self.is_crossing.load(Ordering::Relaxed) {
            counter.fetch_add(bytes.into(), Ordering::Relaxed);
        }
    }
}
