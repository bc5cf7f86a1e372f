//! The dialog that shows what publishing would change, and on which machines, before anything is published.

mod address;
mod destination;
mod review;

use dashboard::api::{AGAIN, RestError};
use grapevine_control::wire::releases::{self, PromoteIn};
use leptos::callback::UnsyncCallback;
use leptos::ev::SubmitEvent;
use leptos::html::Dialog;
use leptos::prelude::*;
use shared::format::printable;
use shared::ids::Version;
use shared::wire::rest::FileOut;

use self::destination::Destination;
use self::review::{PUBLIC, Review};
use crate::components::checkbox::checkbox;
use crate::components::list_controls::text_field;
use crate::components::reactive::{click, dynamic, effect, flag, memo, rows, text};
use crate::components::upload::picker::choosers;
use crate::pages::requests::RequestScope;
use crate::pages::uploads::{Draft, Source, Uploads};
use crate::rest::upload::Terms;
use crate::session::Session;
use crate::{rest, tasks};

#[derive(Clone)]
enum Step {
    Editing,
    /// With the number of files that have been read.
    Comparing(u64),
    Refused(String),
    Reviewed(Box<Review>),
}

#[derive(Clone, Copy)]
struct Form {
    session: Session,
    uploads: Uploads,
    dialog: NodeRef<Dialog>,
    name: RwSignal<String>,
    message: RwSignal<String>,
    readers: RwSignal<String>,
    is_public: RwSignal<bool>,
    again: RwSignal<bool>,
    source: RwSignal<Option<Source>, LocalStorage>,
    step: RwSignal<Step, LocalStorage>,
    /// Counts the edits, so that the review of an earlier input is discarded.
    edits: StoredValue<u32>,
    requests: RequestScope,
}

pub(crate) fn dialogs(session: Session) -> AnyView {
    let uploads = expect_context::<Uploads>();
    let first = memo(move || uploads.first_draft().map(|(number, _)| number));
    rows(move || Vec::from_iter(first.get()), u32::to_string, move |number| dialog(session, uploads, number))
}

fn dialog(session: Session, uploads: Uploads, number: u32) -> AnyView {
    let Draft { name, terms, source } = untrack(|| uploads.first_draft()).unwrap_or_default().1;
    let is_promotion = matches!(source, Some(Source::Version(_)));
    let form = Form {
        session,
        uploads,
        dialog: NodeRef::new(),
        name: RwSignal::new(name),
        message: RwSignal::new(terms.message),
        readers: RwSignal::new(terms.readers),
        is_public: RwSignal::new(false),
        again: RwSignal::new(false),
        source: RwSignal::new_local(source),
        step: RwSignal::new_local(Step::Editing),
        edits: StoredValue::new(0),
        requests: RequestScope::new(),
    };
    form.dialog.on_load(move |dialog| {
        drop(dialog.show_modal());
        if !is_promotion && form.source.with_untracked(Option::is_some) {
            form.compare();
        }
    });
    let on_files = UnsyncCallback::new(move |files| uploads.add_picked(files));
    let on_folder = UnsyncCallback::new(move |folder| uploads.add_folder(folder));
    take_drops(&form, is_promotion);
    let submit = move |event: SubmitEvent| {
        event.prevent_default();
        match form.step.get_untracked() {
            Step::Comparing(_) => {}
            Step::Editing | Step::Refused(_) => form.compare(),
            Step::Reviewed(review) => form.publish(*review),
        }
    };
    let chosen = move || form.source.with(|source| source.as_ref().map(label)).unwrap_or_default();
    let is_reviewed = move || form.step.with(|step| matches!(step, Step::Reviewed(_)));
    let verb = if is_promotion { "Promote" } else { "Publish" };
    let edited = move |_| form.reset(Step::Editing);
    view! {
        <dialog class="publish" aria-labelledby="publish-title" data-testid="publish" node_ref=form.dialog on:close=move |_| uploads.remove_draft(number)>
            <form on:submit=submit>
                <h2 id="publish-title">{verb}</h2>
                <div on:input=edited>{text_field("Owner and name", "publish-name", form.name)}</div>
                {text_field("Message", "publish-message", form.message)}
                <div on:input=edited hidden=flag(move || is_promotion || session.in_cluster.get() == Some(false))>
                    {text_field("Readers, such as role=db (if empty, they stay as they are)", "publish-readers", form.readers)}
                </div>
                <div on:input=edited hidden=is_promotion>{checkbox(PUBLIC, "publish-public", form.is_public)}</div>
                {checkbox(AGAIN, "publish-again", form.again)}
                <div class="deeds">
                    {(!is_promotion).then(|| choosers("publish-input", on_files, on_folder, session.stale.into()))}
                    <span class="name">{text(chosen)}</span>
                </div>
                {dynamic(move || outcome(form.step.get()))}
                <div class="deeds">
                    <button type="submit" class="primary">{text(move || if is_reviewed() { format!("{verb} now") } else { "Preview".to_owned() })}</button>
                    <button type="button" on:click=click(move |_| form.close())>"Cancel"</button>
                </div>
            </form>
        </dialog>
    }
    .into_any()
}

fn outcome(step: Step) -> AnyView {
    match step {
        Step::Editing => ().into_any(),
        Step::Comparing(files) => {
            let read = (files > 0).then(|| format!(" {files} files read"));
            view! { <p class="muted" role="status">"Comparing with the latest version…"{read}</p> }.into_any()
        }
        Step::Refused(reason) => view! { <p class="error" role="alert">{reason}</p> }.into_any(),
        Step::Reviewed(review) => review.view(),
    }
}

/// Fills the form with what is dropped on the page.
fn take_drops(&form: &Form, is_promotion: bool) {
    effect(move || {
        form.uploads.offered.track();
        let mut offered = form.uploads.offered.try_update_untracked(std::mem::take).unwrap_or_default();
        match (offered.pop(), offered.is_empty()) {
            (None, _) => {}
            (Some(_), _) if is_promotion => form.reset(Step::Refused("A promotion takes no file.".to_owned())),
            (Some(source), true) => form.choose(source),
            (Some(_), false) => form.reset(Step::Refused("Choose one file, or a folder.".to_owned())),
        }
    });
}

fn label(source: &Source) -> String {
    match source {
        Source::File(file) => file.name(),
        Source::Folder(folder) => folder.name(),
        Source::Version(file) => {
            printable(&format!("The content of {}/{} v{}", file.owner_id, file.filename, file.version))
        }
    }
}

async fn promote(
    session: Session,
    destination: Destination,
    source: Box<FileOut>,
    message: Option<String>,
    again: bool,
) {
    const NOT_FOUND: u16 = 404;
    let owner = &destination.owner;
    let body = PromoteIn {
        target: destination.name.clone(),
        version: Some(source.version),
        message,
        again,
        ..PromoteIn::default()
    };
    let changed_at = destination.release.as_ref().map_or("", |release| &release.changed_at);
    let needs_share = session.account.read_untracked().is_none() && owner.as_str() != source.owner_id;
    let origin = format!("{}/{}", source.owner_id, source.filename);
    let promoted = match rest::releases::promote(owner, &source.id, &body, changed_at).await {
        Err(RestError::Refused { status: NOT_FOUND, .. }) if needs_share => {
            let detail = format!("Cannot promote {origin}: {} must share it with {owner}.", source.owner_id);
            Err(RestError::Refused { status: NOT_FOUND, detail })
        }
        promoted => promoted,
    };
    let done = match &promoted {
        Ok(published) if !published.changed => format!("{owner}/{} already has this content.", body.target),
        _ => format!("Promoted {origin} v{} to {owner}/{}.", source.version, body.target),
    };
    session.report(promoted, printable(&done));
}

impl Form {
    fn reset(self, step: Step) {
        self.edits.update_value(|edits| *edits += 1);
        self.step.set(step);
    }

    fn choose(self, source: Source) {
        if self.name.with_untracked(|name| name.ends_with('/')) {
            self.name.update(|name| name.push_str(&label(&source)));
        }
        self.source.set(Some(source));
        self.compare();
    }

    fn compare(self) {
        let Some(source) = self.source.get_untracked() else {
            return self.reset(Step::Refused("Choose a file or a folder.".to_owned()));
        };
        self.reset(Step::Comparing(0));
        let edits = self.edits.get_value();
        let progress = Box::new(move |files| {
            if self.edits.get_value() == edits {
                self.step.set(Step::Comparing(files));
            }
        });
        self.requests.run(async move {
            let review = Review::fetch(
                self.session,
                &self.name.get_untracked(),
                &self.readers.get_untracked(),
                self.is_public.get_untracked(),
                &source,
                progress,
            )
            .await;
            if self.edits.get_value() == edits {
                self.step.set(review.map_or_else(
                    |error| Step::Refused(format!("Cannot publish: {error}")),
                    |it| Step::Reviewed(Box::new(it)),
                ));
            }
        });
    }

    fn publish(self, Review { destination, upload, terms, .. }: Review) {
        if !self.session.may_act() {
            return;
        }
        let message = match releases::message(&self.message.get_untracked()) {
            Ok(message) => message,
            Err(error) => return self.reset(Step::Refused(format!("Cannot publish: {error}"))),
        };
        let again = self.again.get_untracked();

        match (self.source.get_untracked(), upload) {
            (Some(Source::Version(file)), _) => tasks::spawn(promote(self.session, destination, file, message, again)),
            (source, Some((file, diff))) => {
                let folder = if let Some(Source::Folder(folder)) = source { Some(folder) } else { None };
                let terms = Terms { message: message.unwrap_or_default(), again, ..terms };
                self.uploads.publish(
                    (destination.owner, destination.name),
                    diff.from.map(Version),
                    file,
                    folder,
                    terms,
                );
            }
            (_, None) => {}
        }
        self.close();
    }

    fn close(self) {
        if let Some(dialog) = self.dialog.get_untracked() {
            dialog.close();
        }
    }
}
