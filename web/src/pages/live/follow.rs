//! Switches the Live view to the ripple of a new upload.

use std::collections::BTreeSet;

use dashboard::layout::scene::SelectionKind;
use dashboard::model::Model;
use dashboard::route::{RIPPLE, Tab, View};
use leptos::prelude::*;

use crate::components::reactive::{effect, memo};
use crate::findings::Findings;
use crate::pages::uploads::Uploads;
use crate::server_url;
use crate::session::Session;

/// Shows the ripple when the server stores a version, unless the user is inspecting something. Only an upload from this
/// page overrides `prefers_map` or the ripple of a chosen file.
pub(super) fn follow_uploads(session: Session, uploads: Uploads, prefers_map: StoredValue<bool>) {
    let stored_ms = memo(move || session.model.with(last_stored_ms));
    let findings = use_context::<Findings>();
    // The map follows a deployed name.
    let is_deployed = move || session.model.with(|model| Some(findings?.is_deployed(model.latest_file()?)));
    let (mut seen_ms, mut seen_upload) = (None, None);
    effect(move || {
        let stored_ms = stored_ms.get();
        // The first snapshot holds only earlier uploads.
        let is_new = seen_ms.is_some() && stored_ms > seen_ms;
        seen_ms = seen_ms.max(stored_ms);
        if !is_new {
            return;
        }
        let upload = uploads.list.with_untracked(|list| list.iter().map(|item| item.id).max());
        let is_own = upload > seen_upload;
        seen_upload = seen_upload.max(upload);

        let view = View::at(&server_url::fragment());
        let shows_newest = view.has_rings && view.file.is_none();
        let is_pinned = view.file.is_some() || prefers_map.get_value();
        let is_busy = is_inspecting(session) || untrack(is_deployed) == Some(true);
        if view.place == Tab::Live && !shows_newest && (is_own || !is_pinned) && !is_busy {
            // On failure the view stays as it is.
            drop(window().location().set_hash(RIPPLE));
        }
    });
}

/// Returns when the server last stored a version: 0 if never, and `None` before the first snapshot.
fn last_stored_ms(model: &Model) -> Option<u64> {
    let files = &model.overview()?.files;
    Some(model.latest_file().and_then(|file| files.get(file)?.stored_ms).unwrap_or(0))
}

/// Returns whether something is selected.
fn is_inspecting(session: Session) -> bool {
    !session.chosen.with_untracked(BTreeSet::is_empty) || session.pointed.get_untracked() != SelectionKind::Peers
}
