//! The actions on a rollout that need a confirmation.

use dashboard::releases::rights::Control;
use dashboard::releases::{qualified, set_warning};
use grapevine_control::wire::release_status::ReleaseOut;
use leptos::prelude::*;

use super::state::{Action, NamePage};
use crate::components::confirm::on_escape;
use crate::components::focus;
use crate::components::reactive::{click, effect, text};
use crate::rest;
use crate::rest::versions::Undo;

const CANCEL_ID: &str = "action-cancel";

impl Action {
    pub(super) fn control(self) -> Control {
        match self {
            Self::Abort | Self::Hurry => Control::Steer,
            Self::Retry => Control::Publish,
            Self::Dismiss => Control::RollBack,
        }
    }

    fn label(self) -> &'static str {
        match self {
            Self::Abort => "Abort the rollout",
            Self::Hurry => "Restart them all",
            Self::Retry => "Retry the rollout",
            Self::Dismiss => "Discard the candidate",
        }
    }

    fn question(self, release: &ReleaseOut) -> String {
        let name = qualified(release);
        match self {
            Self::Abort => {
                format!("Abort the rollout of {name}? Machines that run the candidate revert to their live release.")
            }
            Self::Hurry => format!("Change {name} on all waiting machines at once? The service may be down meanwhile."),
            Self::Retry => format!("Roll out the aborted candidate of {name} again, from the first stage?"),
            Self::Dismiss => format!("Discard the aborted candidate of {name}? Its history keeps the reason."),
        }
    }

    fn send(self, page: NamePage, shown: &ReleaseOut) {
        let done = match self {
            Self::Abort => "Aborted the rollout.",
            Self::Hurry => "All machines change now.",
            Self::Retry => "Started the rollout again.",
            Self::Dismiss => "Discarded the candidate.",
        };
        let shown = shown.clone();
        page.send(done, async move |user, id| {
            let control = async |action| {
                rest::releases::control(&user, &id, action, &shown.changed_at, self == Self::Hurry).await
            };
            match self {
                Self::Retry => control("retry").await,
                Self::Abort | Self::Hurry if shown.stages.is_some() => control("stages/abort").await,
                // Publishing the latest version again withdraws a candidate.
                Self::Abort | Self::Hurry | Self::Dismiss => {
                    let undo = Undo { now: self == Self::Hurry, ..Undo::default() };
                    rest::versions::roll_back(&user, &shown, shown.version, undo).await.map(drop)
                }
            }
        });
    }
}

/// Identifies the change that a question is about, and whether its rollout is open.
fn subject(release: &ReleaseOut) -> (String, bool) {
    (release.changed_at.clone(), release.open_stages().is_some())
}

/// `home` is the ID of the element that gets the focus back.
pub(super) fn confirmation(page: NamePage, action: Action, home: &'static str) -> AnyView {
    let close = move || {
        page.question.set(None);
        focus::when_lost(move || focus::by_id(home));
    };
    let asked = untrack(|| page.release.map(subject));
    effect(move || {
        if page.release.map(subject) != asked || !page.offers(action.control()) {
            close();
        }
    });
    on_escape(close);
    request_animation_frame(|| focus::by_id(CANCEL_ID).iter().for_each(focus::focus));
    let confirm = move |_| {
        untrack(|| page.release.map(|shown| action.send(page, shown)));
        close();
    };
    view! {
        <div class="inline" role="group" aria-labelledby="action-question" data-testid="confirmation">
            <p id="action-question">{text(move || page.release.map(|it| action.question(it) + set_warning(it).as_str()).unwrap_or_default())}</p>
            <button type="button" class="danger" on:click=click(confirm)>{action.label()}</button>
            <button type="button" class="quiet" id=CANCEL_ID on:click=click(move |_| close())>"Cancel"</button>
        </div>
    }
    .into_any()
}
