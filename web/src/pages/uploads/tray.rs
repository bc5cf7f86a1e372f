//! The collapsible upload tray and the prompt for names that already exist.

use dashboard::model::upload::{UploadPhase, UploadTotals, is_candidate};
use dashboard::route::Tab;
use gloo_timers::future::TimeoutFuture;
use leptos::callback::Callback;
use leptos::html::Button;
use leptos::prelude::*;
use shared::wire::rest::FileOut;

use super::Uploads;
use super::duplicates::NameChoice;
use crate::components::focus;
use crate::components::reactive::{Part, click, effect, flag, memo, part, text};
use crate::components::upload::{UploadActions, UploadItem, UploadList};
use crate::tasks;

/// Maximum number of names that the prompt spells out.
const MAX_NAMES: usize = 5;
/// How long finished uploads stay after the last of them has finished.
const LINGER_MS: u32 = 8000;

impl Uploads {
    /// Removes finished uploads after a while, but not from under the pointer or the keyboard's focus.
    pub(super) fn dismiss_when_finished(self) {
        let finished = memo(move || self.list.read().iter().filter(|it| self.is_finished(it)).count() as u64);
        let round = StoredValue::new(0_u32);
        effect(move || {
            let own = round.get_value().wrapping_add(1);
            round.set_value(own);
            if finished.get() == 0 {
                return;
            }
            tasks::spawn(async move {
                loop {
                    TimeoutFuture::new(LINGER_MS).await;
                    if round.try_get_value() != Some(own) {
                        return;
                    }
                    if let Ok(None) = document().query_selector(".uploads:hover, .upload-tray :focus-visible") {
                        return untrack(|| self.list.update(|list| list.retain(|item| !self.is_finished(item))));
                    }
                }
            });
        });
    }

    /// Returns whether the upload is on all machines, was superseded or has started a rollout. Reactive.
    fn is_finished(self, item: &UploadItem) -> bool {
        let UploadPhase::Stored(file) = &*item.phase.read() else { return false };
        is_candidate(file)
            || self.deliveries.counts(file).is_some_and(|counts| counts.is_complete())
            || self.latest(&file.id).is_some_and(|latest| latest.0 > file.version)
    }

    /// Renders the tray while [`Session::tab`](crate::session::Session::tab) is `tab`. The element with the ID `picker`
    /// takes the focus from removed buttons.
    pub(crate) fn tray(self, tab: Tab, picker: &'static str) -> Part {
        let is_shown = memo(move || self.session().tab() == tab);
        let has_duplicates = memo(move || self.duplicates.with(|duplicates| !duplicates.is_empty()));
        let has_uploads = memo(move || self.list.with(|list| !list.is_empty()));
        part(move || {
            is_shown.get().then(|| {
                view! {
                    <div class="upload-tray" data-testid="upload-tray">
                        {part(move || has_duplicates.get().then(|| name_prompt(self, picker)))}
                        {part(move || has_uploads.get().then(|| cards(self, picker)))}
                    </div>
                }
            })
        })
    }
}

fn cards(uploads: Uploads, picker: &'static str) -> impl IntoView {
    let totals = memo(move || {
        let mut totals = UploadTotals::default();
        for item in uploads.list.read().iter() {
            item.phase.with(|phase| totals.add(phase, |file| uploads.deliveries.counts(file)));
        }
        totals
    });
    let clear = click(move |_| {
        uploads.list.update(|list| list.retain(|item| !item.phase.read_untracked().is_stored()));
        refocus(picker);
    });
    let counts = Callback::new(move |file: FileOut| uploads.deliveries.counts(&file));
    view! {
        <div class="totals">
            <span data-testid="upload-totals" class:error=flag(move || totals.get().is_alarm())>
                {text(move || totals.get().to_string())}
            </span>
            <button type="button" class="quiet" title="Dismiss stored uploads" on:click=clear>"Clear"</button>
            <button
                type="button"
                class="quiet"
                data-testid="upload-fold"
                aria-expanded=text(move || uploads.is_open.get().to_string())
                on:click=click(move |_| uploads.is_open.update(|is_open| *is_open = !*is_open))
            >
                {text(move || if uploads.is_open.get() { "Hide" } else { "Show" })}
            </button>
        </div>
        <div class="cards" hidden=flag(move || !uploads.is_open.get())>
            <UploadList uploads=uploads.list.into() actions=actions(uploads, picker) counts=counts />
        </div>
    }
}

fn name_prompt(uploads: Uploads, picker: &'static str) -> impl IntoView {
    let question = text(move || match uploads.duplicates.read().as_slice() {
        [(_, file)] => format!("{} already exists (v{}).", file.filename, file.version),
        all => {
            let names: Vec<_> = all.iter().take(MAX_NAMES).map(|(_, file)| file.filename.as_str()).collect();
            let more = if all.len() > MAX_NAMES { ", …" } else { "." };
            format!("{} files already exist: {}{more}", all.len(), names.join(", "))
        }
    });
    let choose = move |choice| {
        click(move |_| {
            uploads.resolve_duplicates(choice);
            refocus(picker);
        })
    };
    let default = NodeRef::<Button>::new();
    default.on_load(|button| focus::focus(&button));
    view! {
        <div class="inline" role="group" aria-labelledby="upload-question">
            <p id="upload-question">{question}</p>
            <button
                type="button"
                class="primary"
                data-testid="upload-new-version"
                node_ref=default
                on:click=choose(NameChoice::NewVersion)
            >
                "New version"
            </button>
            <button type="button" data-testid="upload-keep-both" on:click=choose(NameChoice::KeepBoth)>"Keep both"</button>
            <button type="button" data-testid="upload-skip" on:click=choose(NameChoice::Skip)>"Skip"</button>
        </div>
    }
}

fn actions(uploads: Uploads, picker: &'static str) -> UploadActions {
    let resend = move |action: fn(Uploads, u32)| {
        Callback::new(move |id| {
            if uploads.session().may_act() {
                action(uploads, id);
                refocus(picker);
            }
        })
    };
    UploadActions {
        cancel: Callback::new(move |id| uploads.cancel(id)),
        retry: resend(Uploads::retry),
        keep_both: resend(Uploads::keep_both),
        dismiss: Callback::new(move |id| {
            uploads.dismiss(id);
            refocus(picker);
        }),
        off: uploads.session().stale.into(),
    }
}

fn refocus(picker: &'static str) {
    focus::when_lost(move || focus::by_id(picker));
}
