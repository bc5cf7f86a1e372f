//! Makes a transfer task fetch and serve the candidates of staged rollouts, which are in no catalogue.

use std::sync::Arc;

use shared::wire::trial::candidate_of;
use shared::wire::update::FileUpdate;
use tokio::sync::watch;

use crate::transfer::events::ContentEvent;
use crate::transfer::mailbox::Mailbox;

/// Posts each change of `entries`, for as long as they are published.
pub(super) async fn forward(mut entries: watch::Receiver<Vec<Arc<FileUpdate>>>, mailbox: Arc<Mailbox>) {
    let mut posted: Vec<Arc<FileUpdate>> = Vec::new();
    loop {
        let current = entries.borrow_and_update().clone();
        for gone in posted.iter().filter(|old| current.iter().all(|new| new.file != old.file)) {
            mailbox.changed(&Arc::new(FileUpdate { deleted: true, ..FileUpdate::clone(gone) }));
        }
        current.iter().filter(|new| !posted.contains(new)).for_each(|new| mailbox.changed(new));
        posted = current;
        if entries.changed().await.is_err() {
            return;
        }
    }
}

/// Splits an event into its part about files and its part about candidates, which must not be exported or listed.
pub(crate) fn split(event: ContentEvent) -> [Option<ContentEvent>; 2] {
    let is_file = |update: &Arc<FileUpdate>| candidate_of(update).is_none();
    let both = |updates: Vec<_>, wrap: &dyn Fn(Vec<_>) -> ContentEvent| {
        let (files, candidates): (Vec<_>, Vec<_>) = updates.into_iter().partition(is_file);
        [files, candidates].map(|updates| (!updates.is_empty()).then(|| wrap(updates)))
    };
    match event {
        ContentEvent::Stored(updates, dir) => both(updates, &|updates| ContentEvent::Stored(updates, Arc::clone(&dir))),
        ContentEvent::Kept(updates, dir) => both(updates, &|updates| ContentEvent::Kept(updates, Arc::clone(&dir))),
        ContentEvent::Came { ref update, .. }
        | ContentEvent::Held { ref update, .. }
        | ContentEvent::Gone(ref update)
        | ContentEvent::Waits { ref update, .. }
        | ContentEvent::Failed { ref update, .. }
            if !is_file(update) =>
        {
            [None, Some(event)]
        }
        // The store must learn of a damaged candidate too.
        event => [Some(event), None],
    }
}
