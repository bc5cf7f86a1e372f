//! Announces uploads that are in progress, so that machines download their content before the commit.

use std::sync::atomic::Ordering;
use std::time::Duration;

use grapevine_base::names::QualifiedName;
use grapevine_blob::arrival::Arrival;
use grapevine_control::wire::prefetch::{MAX_UPLOADS, Upload};
use shared::ids::PeerId;
use shared::wire::labels::Labels;
use shared::wire::roster::MachineSource;
use shared::wire::update::FileUpdate;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::Fleet;
use crate::machine::Machine;

/// How long machines keep a committed upload's data while they wait for its version.
const DELIVERY_TIME: Duration = Duration::from_secs(30);

pub type Arriving = Vec<(Upload, watch::Receiver<Arrival>)>;

/// Dropping it makes the machines discard what they have prefetched.
#[derive(Debug)]
pub struct Announcement {
    fleet: Fleet,
    number: u64,
}

impl Fleet {
    /// Returns whether an upload to `name` is worth announcing.
    pub fn would_prefetch(&self, name: &QualifiedName) -> bool {
        let roster = self.0.roster.lock();
        let selects = |machine: &Machine| machine.selects(Some(&name.owner), name.name.as_str());
        roster.machines().values().any(|machine| can_prefetch(machine) && selects(machine))
    }

    /// Returns `None` if too many uploads are announced already.
    pub fn announce_upload(
        &self,
        update: FileUpdate,
        readers: Option<Labels>,
        arrival: watch::Receiver<Arrival>,
    ) -> Option<Announcement> {
        let number = self.0.last_upload.fetch_add(1, Ordering::Relaxed);
        let add = |uploads: &mut Arriving| {
            let has_room = uploads.len() < MAX_UPLOADS;
            uploads.extend(has_room.then_some((Upload { number, update, readers }, arrival)));
            has_room
        };
        self.0.uploads.send_if_modified(add).then(|| Announcement { fleet: self.clone(), number })
    }

    /// Ends the announcements for a name that has got other readers than they have.
    pub fn restrict_uploads(&self, name: &QualifiedName, readers: &Labels) {
        let is_current = |upload: &Upload| !name.matches(&upload.update) || upload.readers.as_ref() == Some(readers);
        self.0.uploads.send_modify(|uploads| uploads.retain(|(upload, _)| is_current(upload)));
    }

    pub fn uploads(&self) -> watch::Receiver<Arriving> {
        self.0.uploads.subscribe()
    }

    /// Returns the uploads that a machine selects and may read.
    pub(crate) fn uploads_for(&self, machine: PeerId) -> Vec<Upload> {
        let mut uploads: Vec<_> = self.0.uploads.borrow().iter().map(|(upload, _)| upload.clone()).collect();
        let roster = self.0.roster.lock();
        let machine = roster.machines().get(&machine).filter(|machine| can_prefetch(machine));
        uploads.retain(|Upload { update, readers, .. }| {
            machine.is_some_and(|machine| {
                let has_labels = |readers| machine.labels.as_ref().is_some_and(|labels| labels.has_all(readers));
                machine.selects(update.owner.as_ref(), &update.name) && readers.as_ref().is_none_or(has_labels)
            })
        });
        uploads
    }
}

impl Announcement {
    /// Keeps the announcement until the version has had time to reach the machines.
    pub fn committed(self) {
        self.fleet.clone().spawn(async move {
            sleep(DELIVERY_TIME).await;
            drop(self);
        });
    }
}

impl Drop for Announcement {
    fn drop(&mut self) {
        self.fleet.0.uploads.send_modify(|uploads| uploads.retain(|(upload, _)| upload.number != self.number));
    }
}

/// A server's own peers link to its blobs instead.
fn can_prefetch(machine: &Machine) -> bool {
    machine.source == MachineSource::Remote && machine.info.stores_content && machine.reports_details()
}
