//! Looks up the names of the files in events, which carry only IDs.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use grapevine_control::wire::delivery::DeliveryOut;
use shared::ids::FileId;
use shared::wire::event::Event;
use shared::wire::queue::ChangeKind;
use shared::wire::release_event::ReleaseEntry;
use shared::wire::stream::StreamFrame;
use tokio::time::timeout;

use crate::client::Client;
use crate::client::routes::RolloutQuery;

/// Beyond this number of names, all are forgotten.
const MAX_NAMES: usize = 100_000;
/// Files per frame that get a request of their own. In a burst, one page of the newest files is fetched first.
const MAX_LOOKUPS: usize = 4;
/// How long a frame waits for its names.
const LOOKUP_TIME: Duration = Duration::from_secs(1);

pub(super) struct FileNames {
    client: Client,
    /// `None` if the server does not have the file.
    names: HashMap<String, Option<String>>,
}

impl FileNames {
    pub(super) fn new(client: Client) -> Self {
        Self { client, names: HashMap::new() }
    }

    /// Returns `OWNER/NAME`, or else the ID.
    pub(super) fn get(&self, file: &FileId) -> String {
        self.names.get(file.as_str()).cloned().flatten().unwrap_or_else(|| file.to_string())
    }

    pub(super) async fn look_up(&mut self, frame: &StreamFrame, releases: &[ReleaseEntry]) {
        let client = self.client.clone();
        if self.names.len() > MAX_NAMES {
            self.names.clear();
        }
        let entries = if let StreamFrame::Batch { entries } = frame { entries.as_slice() } else { &[] };
        // An update may rename a file.
        let is_update = |event: &Event| matches!(event, Event::FileStored { change: ChangeKind::Updated, .. });
        let is_wanted = |event: &&Event| {
            event.file().is_some_and(|file| is_update(event) || !self.names.contains_key(file.as_str()))
        };
        let mut wanted: BTreeSet<_> =
            entries.iter().map(|entry| &entry.event).filter(is_wanted).filter_map(Event::file).collect();
        let printed = releases.iter().filter(|entry| !entry.is_routine()).map(|entry| &entry.file);
        wanted.extend(printed.filter(|file| !self.names.contains_key(file.as_str())));
        // A deleted file can be named only if it was listed before.
        let unknown = wanted.iter().filter(|file| !self.names.contains_key(file.as_str())).count();
        let needs_page = matches!(frame, StreamFrame::Snapshot { .. }) || unknown > MAX_LOOKUPS;
        let requests = async {
            if needs_page && let Ok(page) = client.newest_deliveries().await {
                for file in page {
                    self.insert(file);
                }
            }
            if needs_page || wanted.len() > MAX_LOOKUPS {
                wanted.retain(|file| !self.names.contains_key(file.as_str()));
            }
            for id in wanted.into_iter().take(MAX_LOOKUPS) {
                self.names.entry(id.to_string()).or_default();
                if let Ok(file) = client.delivery(id.as_str(), RolloutQuery::default()).await {
                    self.insert(file);
                }
            }
        };
        drop(timeout(LOOKUP_TIME, requests).await);
    }

    fn insert(&mut self, file: DeliveryOut) {
        self.names.insert(file.id, Some(format!("{}/{}", file.owner_id, file.filename)));
    }
}
