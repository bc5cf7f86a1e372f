//! The data and requests that the parts of a name's page share.

use dashboard::api::RestError;
use dashboard::releases::comparison::Comparison;
use dashboard::releases::rights::Control;
use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_control::wire::release_status::ReleaseOut;
use leptos::prelude::*;
use shared::ids::{FileId, UserId};

use crate::refetch::{Fetched, refetch};
use crate::rest::fleet::Page;
use crate::session::Session;
use crate::{rest, tasks, user};

/// An action on a rollout that needs a confirmation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Abort,
    /// Grants all turns at once.
    Hurry,
    Retry,
    /// Withdraws an aborted candidate.
    Dismiss,
}

/// What a page asks the user to confirm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Question {
    Action(Action),
    /// To the version of the server's plan.
    Rollback,
    /// Shown beside the changes that it would make.
    RollbackTo(u64),
}

/// The state of the page. Copies share it.
#[derive(Clone, Copy)]
pub(super) struct NamePage {
    pub(super) session: Session,
    pub(super) id: StoredValue<String>,
    pub(super) release: Fetched<ReleaseOut>,
    pub(super) history: Fetched<Page<VersionOut>>,
    pub(super) comparison: RwSignal<Comparison>,
    /// A new question replaces the open one.
    pub(super) question: RwSignal<Option<Question>>,
    /// Counts the user's requests. Each is followed by a refresh.
    requests: RwSignal<u32>,
}

impl NamePage {
    /// Creates the state, and keeps it current until the page is unmounted.
    pub(super) fn new(session: Session, file: &FileId) -> Self {
        let page = Self {
            session,
            id: StoredValue::new(file.to_string()),
            release: Fetched::new(),
            history: Fetched::new(),
            comparison: RwSignal::new(Comparison::Newest),
            question: RwSignal::new(None),
            requests: RwSignal::new(0),
        };
        let input = move || (!document().hidden()).then(|| page.requests.get());
        // How long a machine has been absent changes without an event.
        let has_trouble = move || page.release.map(|release| release.facts.has_trouble()) == Some(true);
        let needs_polling = move || page.release.has_error() || page.history.has_error() || has_trouble();
        refetch(session, input, needs_polling, move |_| page.fetch());
        page
    }

    pub(super) fn owner(self) -> UserId {
        untrack(|| self.release.map(|it| owner(self.session, it)).unwrap_or_else(|| self.session.user.get()))
    }

    /// Reactive.
    pub(super) fn offers(self, control: Control) -> bool {
        self.release.map(|release| control.is_allowed(release.right, user::is_scoped())) == Some(true)
    }

    /// Reactive.
    pub(super) fn may_download(self) -> bool {
        self.release.map(|release| release.may_download) == Some(true)
    }

    /// Sends a request, and reports its result even if the user has left the page.
    pub(super) fn send(self, done: &str, request: impl AsyncFnOnce(UserId, String) -> Result<(), RestError> + 'static) {
        if !self.session.may_act() {
            return;
        }
        let user = self.owner();
        let id = self.id.get_value();
        let done = done.to_owned();
        tasks::spawn(async move {
            self.session.report(request(user, id).await, done);
            self.refresh();
        });
    }

    /// Does nothing if the user has left the page.
    pub(super) fn refresh(self) {
        self.requests.try_update(|count| *count += 1);
    }

    async fn fetch(self) {
        let id = self.id.get_value();
        let release = rest::releases::get(&id).await;
        let is_found = release.is_ok();
        self.release.set(release);
        if is_found {
            self.history.set(rest::releases::history(&self.owner(), &id).await);
        }
    }
}

/// Returns the user that a request about `release` names. The server still records it under the signed-in user.
pub(super) fn owner(session: Session, release: &ReleaseOut) -> UserId {
    user::parse_user(&release.owner_id).unwrap_or_else(|| session.user.get())
}
