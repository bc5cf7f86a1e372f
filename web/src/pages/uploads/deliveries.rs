//! Keeps the delivery status of stored uploads current.

use dashboard::model::upload::{UploadPhase, is_candidate};
use dashboard::views::replication::streamed_counts;
use leptos::prelude::*;
use shared::wire::fleet::RolloutCounts;
use shared::wire::rest::FileOut;

use crate::components::upload::UploadItem;
use crate::refetch::refetch_on_fleet_change;
use crate::rest;
use crate::session::Session;
use crate::user::parse_user;

/// Above this number of files, one page of the file list is cheaper than a request per file.
const MAX_SINGLE_REQUESTS: usize = 3;

/// Rollout counts from the event stream, which covers only recent files, or else from the API. Copies share state.
#[derive(Clone, Copy)]
pub(super) struct Deliveries {
    session: StoredValue<Session>,
    fetched: RwSignal<Vec<FileOut>>,
}

impl Deliveries {
    pub(super) fn new(session: Session, list: RwSignal<Vec<UploadItem>>) -> Self {
        let deliveries = Self { session: StoredValue::new(session), fetched: RwSignal::default() };
        let unstreamed = move |item: &UploadItem| {
            let UploadPhase::Stored(file) = item.phase.get() else { return None };
            let (id, version) = item.phase.with(UploadPhase::stored)?;
            let latest = session.model.with(|model| Some(model.overview()?.files.get(&id)?.version));
            let is_latest = latest.is_none_or(|latest| latest <= version);
            (is_latest && !is_candidate(&file) && deliveries.streamed(&file).is_none()).then_some(*file)
        };
        let wanted = move || list.with(|list| list.iter().filter_map(unstreamed).collect::<Vec<_>>());
        // A changed input bypasses the throttle, so it must not change with every upload.
        let input = move || super::has_tray(session).then(|| wanted().is_empty());
        refetch_on_fleet_change(session, input, move |_| deliveries.fetch(wanted()));
        deliveries
    }

    /// Returns the counts for this version of `file`, or `None` if they are unknown or the version is superseded.
    pub(super) fn counts(self, file: &FileOut) -> Option<RolloutCounts> {
        if is_candidate(file) {
            return None;
        }
        let is_same = |other: &&FileOut| other.id == file.id && other.version == file.version;
        self.streamed(file).or_else(|| self.fetched.with(|fetched| fetched.iter().find(is_same)?.rollout))
    }

    fn streamed(self, file: &FileOut) -> Option<RolloutCounts> {
        self.session.get_value().model.with(|model| streamed_counts(model, file))
    }

    /// Replaces the fetched counts. A file whose request fails has an unknown status until the next attempt.
    async fn fetch(self, wanted: Vec<FileOut>) {
        let mut fetched = Vec::new();
        if wanted.len() > MAX_SINGLE_REQUESTS {
            let path = rest::first_page(rest::files::LARGEST_PAGE, "", "newest");
            if let Ok(page) = rest::list_files(&self.session.get_value().user.get_untracked(), &path).await {
                fetched = page.files;
            }
        }
        for file in wanted {
            if !fetched.iter().any(|known| known.id == file.id)
                && let Some(owner) = parse_user(&file.owner_id)
            {
                fetched.extend(rest::files::metadata(&owner, &file.id).await.ok());
            }
        }
        self.fetched.set(fetched);
    }
}
