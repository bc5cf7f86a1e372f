//! The upload progress list.

pub mod picker;

use dashboard::model::trace::Trace;
use dashboard::model::upload::{UploadPhase, is_candidate, remaining_secs};
use dashboard::route::Tab;
use dashboard::{format, views};
use grapevine_control::wire::release_status::page_of;
use leptos::callback::{Callable, Callback};
use leptos::prelude::*;
use shared::ids::{FileId, Version};
use shared::wire::fleet::RolloutCounts;
use shared::wire::rest::FileOut;

use crate::components::reactive::{click, dynamic, memo, part, rows, text};

/// Looks up the current rollout counts of a stored version.
type CountsLookup = Callback<FileOut, Option<RolloutCounts>>;

/// Context: the version whose progress the current view shows already.
#[derive(Clone, Copy)]
pub(crate) struct Traced(pub(crate) Memo<Option<(FileId, Version)>>);

#[derive(Debug, Clone)]
pub struct UploadItem {
    /// The upload's ID, unique within this browser tab.
    pub id: u32,
    /// The file name, and the name of the file it replaces, if any.
    pub title: String,
    /// The file's size in bytes.
    pub size: u64,
    /// The ID of the file being replaced, if any.
    pub replaces: Option<String>,
    /// The version that a folder is to replace. The server responds with this version if the content is identical.
    pub base_version: Option<Version>,
    pub phase: ArcRwSignal<UploadPhase>,
    /// The stored version's propagation trace, and its timeline as HTML.
    pub way: ArcMemo<(Trace, String)>,
}

/// Callbacks for the actions on an upload, by upload ID.
#[derive(Debug, Clone, Copy)]
pub struct UploadActions {
    pub cancel: Callback<u32>,
    pub retry: Callback<u32>,
    /// Resolves a version conflict by uploading as a new file.
    pub keep_both: Callback<u32>,
    /// Removes the upload from the list.
    pub dismiss: Callback<u32>,
    /// Whether actions are disabled because the server is unreachable.
    pub off: Signal<bool>,
}

/// Lists this tab's uploads, newest first.
#[component]
pub fn UploadList(
    uploads: Signal<Vec<UploadItem>>,
    actions: UploadActions,
    #[prop(optional)] counts: Option<CountsLookup>,
) -> impl IntoView {
    let row = move |item| view! { <UploadRow item=item actions=actions counts=counts /> };
    view! {
        <ul class="uploads" aria-label="Uploads">
            {rows(move || uploads.get(), |item| item.id.to_string(), row)}
        </ul>
    }
}

#[component]
fn UploadRow(item: UploadItem, actions: UploadActions, counts: Option<CountsLookup>) -> impl IntoView {
    let UploadItem { id, title, size, replaces, base_version, phase, way } = item;
    let (body_phase, button, retry_phase) = (phase.clone(), phase.clone(), phase.clone());
    let percent = move || match phase.get() {
        UploadPhase::Waiting => Some(0),
        UploadPhase::Sending { sent, total, .. } => Some(format::percent(sent, total)),
        UploadPhase::Storing => Some(100),
        UploadPhase::Stored(_) | UploadPhase::Failed { .. } | UploadPhase::Cancelled { .. } => None,
    };
    let stored = body_phase.clone();
    let details = part(move || {
        let (file, _) = stored.with(UploadPhase::stored)?;
        Some(view! { <a class="button quiet" href=format!("{}/{file}", Tab::Files.address())>"Details"</a> })
    });
    let label = format!("Upload of {title}");
    let bar = part(move || {
        percent().map(|share| {
            view! {
                <div
                    class="bar"
                    role="progressbar"
                    aria-label=label.clone()
                    aria-valuemin="0"
                    aria-valuemax="100"
                    aria-valuenow=share.to_string()
                >
                    <div style:width=format!("{share}%")></div>
                </div>
            }
        })
    });
    let traced = use_context::<Traced>();
    let body = part(move || {
        Some(match body_phase.get() {
            UploadPhase::Stored(file) if is_candidate(&file) => {
                let page = page_of(&format!("{}/{}", file.owner_id, file.filename));
                view! { <a href=page>"Rollout started"</a>{format!(" for v{}", file.version)} }.into_any()
            }
            UploadPhase::Stored(file) if base_version == Some(Version(file.version)) => {
                format!("Unchanged: v{} already has this content", file.version).into_any()
            }
            phase @ UploadPhase::Stored(_) if traced.is_some_and(|Traced(it)| it.get() == phase.stored()) => {
                phase_status(&phase, size).into_any()
            }
            UploadPhase::Stored(file) => propagation(*file, way.clone(), counts),
            phase => phase_status(&phase, size).into_any(),
        })
    });
    let over = move || button.with(UploadPhase::is_over);
    let press = {
        let over = over.clone();
        move |_| if over() { actions.dismiss.run(id) } else { actions.cancel.run(id) }
    };
    let retry = part(move || {
        let label = retry_phase.with(UploadPhase::retry_words)?;
        let both = retry_phase.with(UploadPhase::is_conflict).then(|| {
            let keep = click(move |_| actions.keep_both.run(id));
            let theirs = replaces.as_ref().map(|file| format!("{}/{file}", Tab::Files.address()));
            view! {
                <a class="button quiet" href=theirs>"View"</a>
                <button type="button" class="quiet" data-testid="upload-keep" on:click=keep>"Keep both"</button>
            }
        });
        Some(view! {
            {both}
            <button
                type="button"
                class="quiet"
                data-testid="upload-retry"
                aria-disabled=text(move || actions.off.get().to_string())
                on:click=click(move |_| actions.retry.run(id))
            >
                {label}
            </button>
        })
    });
    view! {
        <li data-testid="upload-item">
            <div class="line">
                <strong class="name">{title.clone()}</strong>
                <span class="muted">{format::bytes(size)}</span>
                <span class="actions">
                    {details}
                    {retry}
                    <button type="button" class="quiet" data-testid="upload-end" on:click=click(press)>
                        {text(move || if over() { "Dismiss" } else { "Cancel" })}
                    </button>
                </span>
            </div>
            {bar}
            <div data-testid="upload-progress">{body}</div>
        </li>
    }
}

fn propagation(file: FileOut, way: ArcMemo<(Trace, String)>, counts: Option<CountsLookup>) -> AnyView {
    let counts = counts.filter(|_| file.rollout.is_some()).map(|counts| memo(move || counts.run(file.clone())));
    let timeline = way.clone();
    let steps = dynamic(move || {
        let trace = way.with(|(trace, _)| *trace);
        counts.map_or_else(|| views::upload::steps(&trace), |counts| views::upload::rollout(&trace, counts.get()))
    });
    view! {
        {steps}
        <div class="lane low" aria-hidden="true" inner_html=text(move || timeline.get().1)></div>
    }
    .into_any()
}

fn phase_status(phase: &UploadPhase, size: u64) -> impl IntoView + use<> {
    let failed = matches!(phase, UploadPhase::Failed { .. });
    let label = match phase {
        UploadPhase::Waiting => "Queued".to_owned(),
        UploadPhase::Sending { sent, total, speed } => {
            let left = speed.and_then(|speed| remaining_secs(*sent, *total, speed));
            let left = left.map(|left| format!(", {} left", format::seconds(left))).unwrap_or_default();
            let speed = speed.map(|speed| format!(", {}/s", format::bytes(speed))).unwrap_or_default();
            let (share, sent, total) = (format::percent(*sent, *total), format::bytes(*sent), format::bytes(*total));
            format!("{share} %, {sent} of {total}{speed}{left}")
        }
        UploadPhase::Storing => format!("100 %, {} sent; storing", format::bytes(size)),
        UploadPhase::Stored(_) => "Stored".to_owned(),
        UploadPhase::Failed { detail, .. } => format!("Failed: {detail}"),
        UploadPhase::Cancelled { has_begun: false } => "Cancelled; nothing was stored".to_owned(),
        UploadPhase::Cancelled { has_begun: true } => "Cancelled".to_owned(),
    };
    let role = failed.then_some("alert");
    view! { <span class="muted" class:error=failed role=role>{label}</span> }
}
