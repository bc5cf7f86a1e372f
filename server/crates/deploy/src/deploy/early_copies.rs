//! Runs an [`EarlyCopy`] for each deployment whose next version is being downloaded.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use grapevine_base::free_space::check_free_space;
use grapevine_blob::Download;
use grapevine_tree::direct::MIN_BYTES;
use grapevine_tree::unpack::early_copy::EarlyCopy;
use parking_lot::Mutex;
use shared::ids::ManifestHash;
use shared::wire::update::FileUpdate;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// Pause between searches for parts that have arrived.
const INTERVAL: Duration = Duration::from_millis(50);
/// How long a copy is kept after its download has ended, in case the deployment is busy.
const RETENTION: Duration = Duration::from_mins(1);

/// Empty once the copy is taken or given up.
type Slot = Mutex<Option<EarlyCopy>>;

#[derive(Debug)]
pub(super) struct EarlyCopies {
    keep_free_bytes: Option<u64>,
    running: Mutex<BTreeMap<usize, (ManifestHash, Weak<Slot>)>>,
}

impl EarlyCopies {
    pub(super) fn new(keep_free_bytes: Option<u64>) -> Self {
        Self { keep_free_bytes, running: Mutex::default() }
    }

    /// Returns the task that follows `download` into the releases directory `dir`, unless the blob is too small to gain from it.
    pub(super) fn start(
        &self,
        index: usize,
        dir: PathBuf,
        update: &FileUpdate,
        download: Weak<dyn Download>,
    ) -> Option<impl Future<Output = ()> + use<>> {
        let manifest = update.manifest.filter(|_| update.size_bytes >= MIN_BYTES)?;
        let slot = Arc::new(Slot::default());
        let replaced = self.running.lock().insert(index, (manifest, Arc::downgrade(&slot)));
        // The blob may be on the same disk.
        let needed_bytes = update.size_bytes.saturating_mul(2);
        let keep_free_bytes = self.keep_free_bytes;
        let create = move || {
            drop(replaced.and_then(|(_, slot)| slot.upgrade()?.lock().take()));
            check_free_space(&dir, needed_bytes, keep_free_bytes).and_then(|()| EarlyCopy::create(&dir)).ok()
        };
        Some(async move {
            *slot.lock() = spawn_blocking(create).await.ok().flatten();
            follow(slot, download).await;
        })
    }

    /// The copy of a removed deployment ends with its download.
    pub(super) fn forget(&self, index: usize) {
        self.running.lock().remove(&index);
    }

    /// Ends the deployment's copy, and returns it if it is of this blob. Blocking.
    pub(super) fn take(&self, index: usize, manifest: Option<ManifestHash>) -> Option<EarlyCopy> {
        let (copied, slot) = self.running.lock().remove(&index)?;
        slot.upgrade()?.lock().take().filter(|_| Some(copied) == manifest)
    }
}

async fn follow(slot: Arc<Slot>, download: Weak<dyn Download>) {
    while let Some(download) = download.upgrade() {
        let slot = Arc::clone(&slot);
        let advance = move || {
            let mut copy = slot.lock();
            // Unpacking reports an error that persists.
            drop(copy.take_if(|copy| !copy.advance(&*download).unwrap_or(false)));
            copy.is_some()
        };
        if !spawn_blocking(advance).await.unwrap_or(false) {
            return;
        }
        sleep(INTERVAL).await;
    }
    sleep(RETENTION).await;
    // Closing the file deletes it, which may take long.
    drop(spawn_blocking(move || drop(slot)).await);
}
