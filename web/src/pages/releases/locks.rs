//! The locks of an artifact or a service, and the controls that set and end them.

use dashboard::api::RestError;
use dashboard::releases::locks::{Artifact, Targets};
use dashboard::releases::named;
use dashboard::views;
use grapevine_control::wire::lock::LockIn;
use grapevine_control::wire::releases;
use leptos::ev::SubmitEvent;
use leptos::prelude::*;
use shared::format::printable;

use super::overview::Facts;
use crate::components::confirm::on_escape;
use crate::components::focus;
use crate::components::list_controls::text_field;
use crate::components::reactive::{click, effect, flag, memo, part, rows, text};
use crate::recent_frames::age_s;
use crate::session::Session;
use crate::{rest, tasks, user};

const BUTTON_ID: &str = "lock-button";
const REASON_ID: &str = "lock-reason";

/// Copies share state.
#[derive(Clone, Copy)]
pub(super) struct Locks {
    session: Session,
    facts: Facts,
    targets: Memo<Targets>,
    is_asking: RwSignal<bool>,
    /// The ID of the element that gets the focus from a button that disappears.
    home: &'static str,
}

impl Locks {
    pub(super) fn new(session: Session, facts: Facts, artifacts: Memo<Vec<Artifact>>, home: &'static str) -> Self {
        let targets = memo(move || {
            let among = |locks| Targets::among(artifacts.get(), locks, user::is_scoped());
            facts.read().as_ref().map(|facts| among(&facts.locks)).unwrap_or_default()
        });
        Self { session, facts, targets, is_asking: RwSignal::new(false), home }
    }

    pub(super) fn buttons(self) -> AnyView {
        let unlock = move |_| self.send(self.targets.get_untracked().to_unlock, None);
        view! {
            <button
                type="button"
                id=BUTTON_ID
                hidden=flag(move || self.targets.read().to_lock.is_empty())
                aria-expanded=text(move || self.is_asking.get().to_string())
                on:click=click(move |_| self.is_asking.update(|is_asking| *is_asking = !*is_asking))
            >
                "Lock…"
            </button>
            <button type="button" hidden=flag(move || self.targets.read().to_unlock.is_empty()) on:click=click(unlock)>"Unlock"</button>
        }
        .into_any()
    }

    /// Renders the locks and, after a click on Lock, the question for a reason. With `has_names`, each lock names its artifact.
    pub(super) fn panel(self, has_names: bool) -> AnyView {
        let notices = move || {
            // Heartbeats keep the age current.
            self.session.model.track();
            self.facts.read().as_ref().map(|facts| views::locks::notices(&facts.locks, has_names, age_s))
        };
        let asking = move || Vec::from_iter(self.is_asking.get().then_some(()));
        (rows(asking, |()| String::new(), move |()| self.form()), part(notices)).into_any()
    }

    fn form(self) -> AnyView {
        let reason = RwSignal::new(String::new());
        let error = RwSignal::new(String::new());
        let cancel = move || {
            self.is_asking.set(false);
            focus::soon(BUTTON_ID);
        };
        on_escape(cancel);
        focus::soon(REASON_ID);

        // A colleague may lock the artifacts first, or an admin may revoke the grant.
        effect(move || {
            if self.targets.read().to_lock.is_empty() {
                self.is_asking.set(false);
                focus::when_lost(move || focus::by_id(self.home));
            }
        });

        let submit = move |event: SubmitEvent| {
            event.prevent_default();
            match releases::message(&reason.get_untracked()) {
                Ok(message) => self.send(self.targets.get_untracked().to_lock, Some(LockIn { message })),
                Err(problem) => error.set(format!("Cannot lock: {problem}.")),
            }
        };
        let question = move || {
            let names = describe(&self.targets.read().to_lock);
            format!(
                "Lock {names}? The server then refuses pushes and promotions. Rollbacks, restarts and an open rollout continue."
            )
        };
        view! {
            <form class="inline locking" aria-label="Lock" data-testid="lock-form" on:submit=submit>
                <p>{text(question)}</p>
                {text_field("Reason", REASON_ID, reason)}
                <button type="submit" class="primary">"Lock"</button>
                <button type="button" class="quiet" on:click=click(move |_| cancel())>"Cancel"</button>
                <p class="error" role="alert">{text(move || error.get())}</p>
            </form>
        }
        .into_any()
    }

    /// Tries every artifact, because a partial freeze is better than none. Reports the result even if the user has left the page.
    fn send(self, artifacts: Vec<Artifact>, lock: Option<LockIn>) {
        let session = self.session;
        if !session.may_act() {
            return;
        }
        self.is_asking.set(false);
        focus::soon(self.home);

        let (verb, done) = if lock.is_some() { ("lock", "Locked") } else { ("unlock", "Unlocked") };
        tasks::spawn(async move {
            let mut changed = Vec::new();
            for artifact in artifacts {
                let result = set(&artifact, lock.as_ref()).await;
                let failure = |error| RestError::File(printable(&format!("Could not {verb} {artifact}: {error}")));
                let result = result.map_err(failure);
                changed.extend(result.is_ok().then_some(artifact));
                session.report(result, format!("{done} {}.", describe(&changed)));
            }
        });
    }
}

async fn set(artifact: &Artifact, lock: Option<&LockIn>) -> Result<(), RestError> {
    let unsendable = || RestError::File("a browser cannot send the name of its owner; use the command line".to_owned());
    rest::locks::set(&user::parse_user(&artifact.owner).ok_or_else(unsendable)?, &artifact.name, lock).await
}

fn describe(artifacts: &[Artifact]) -> String {
    named(&artifacts.iter().map(Artifact::to_string).collect::<Vec<_>>())
}
