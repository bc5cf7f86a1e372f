//! The dialog that shows what publishing would change, and on which machines, before anything is published.

mod review;

use leptos::callback::UnsyncCallback;
use leptos::ev::SubmitEvent;
use leptos::html::Dialog;
use leptos::prelude::*;
use shared::ids::Version;
use shared::wire::releases;
use web_sys::File;

use self::review::Review;
use crate::components::list_controls::text_field;
use crate::components::reactive::{click, dynamic, memo, rows, text};
use crate::components::upload::picker::choosers;
use crate::folder::Folder;
use crate::pages::requests::RequestScope;
use crate::pages::uploads::{Content, Draft, Uploads};
use crate::rest::upload::Terms;
use crate::session::Session;

#[derive(Clone)]
enum Step {
    Editing,
    Comparing,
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
    content: RwSignal<Option<Content>, LocalStorage>,
    step: RwSignal<Step>,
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
    let Draft { name, message, content } = untrack(|| uploads.first_draft()).unwrap_or_default().1;
    let form = Form {
        session,
        uploads,
        dialog: NodeRef::new(),
        name: RwSignal::new(name),
        message: RwSignal::new(message),
        content: RwSignal::new_local(content),
        step: RwSignal::new(Step::Editing),
        edits: StoredValue::new(0),
        requests: RequestScope::new(),
    };
    form.dialog.on_load(move |dialog| {
        drop(dialog.show_modal());
        if form.content.with_untracked(Option::is_some) {
            form.compare();
        }
    });
    let on_files = UnsyncCallback::new(move |mut files: Vec<File>| match (files.pop(), files.is_empty()) {
        (Some(file), true) => form.choose(Content { file, is_folder: false }),
        (Some(_), false) => form.reset(Step::Refused("Choose one file, or a folder.".to_owned())),
        (None, _) => {}
    });
    let on_folder = UnsyncCallback::new(move |folder: Folder| {
        form.reset(Step::Comparing);
        form.requests.run(async move {
            match folder.pack().await {
                Ok(file) => form.choose(Content { file, is_folder: true }),
                Err(reason) => form.reset(Step::Refused(reason)),
            }
        });
    });
    let submit = move |event: SubmitEvent| {
        event.prevent_default();
        match form.step.get_untracked() {
            Step::Comparing => {}
            Step::Editing | Step::Refused(_) => form.compare(),
            Step::Reviewed(review) => form.publish(*review),
        }
    };
    let chosen = move || form.content.with(|content| content.as_ref().map(|it| it.file.name())).unwrap_or_default();
    let is_reviewed = move || form.step.with(|step| matches!(step, Step::Reviewed(_)));
    let outcome = move || match form.step.get() {
        Step::Editing => ().into_any(),
        Step::Comparing => view! { <p class="muted" role="status">"Comparing with the latest version…"</p> }.into_any(),
        Step::Refused(reason) => view! { <p class="error" role="alert">{reason}</p> }.into_any(),
        Step::Reviewed(review) => review.view(),
    };
    view! {
        <dialog class="publish" aria-labelledby="publish-title" data-testid="publish" node_ref=form.dialog on:close=move |_| uploads.remove_draft(number)>
            <form on:submit=submit>
                <h2 id="publish-title">"Publish"</h2>
                <div on:input=move |_| form.reset(Step::Editing)>{text_field("Owner and name", "publish-name", form.name)}</div>
                {text_field("Message", "publish-message", form.message)}
                <div class="deeds">{choosers("publish-input", on_files, on_folder, session.stale.into())}<span class="name">{text(chosen)}</span></div>
                {dynamic(outcome)}
                <div class="deeds">
                    <button type="submit" class="primary">{text(move || if is_reviewed() { "Publish now" } else { "Preview" })}</button>
                    <button type="button" on:click=click(move |_| form.close())>"Cancel"</button>
                </div>
            </form>
        </dialog>
    }
    .into_any()
}

impl Form {
    fn reset(self, step: Step) {
        self.edits.update_value(|edits| *edits += 1);
        self.step.set(step);
    }

    fn choose(self, content: Content) {
        if self.name.with_untracked(|name| name.ends_with('/')) {
            self.name.update(|name| name.push_str(&content.file.name()));
        }
        self.content.set(Some(content));
        self.compare();
    }

    fn compare(self) {
        let Some(content) = self.content.get_untracked() else {
            return self.reset(Step::Refused("Choose a file or a folder.".to_owned()));
        };
        self.reset(Step::Comparing);
        let edits = self.edits.get_value();
        self.requests.run(async move {
            let review = Review::fetch(&self.name.get_untracked(), &content).await;
            if self.edits.get_value() == edits {
                self.step.set(review.map_or_else(
                    |error| Step::Refused(format!("Cannot publish: {error}")),
                    |it| Step::Reviewed(Box::new(it)),
                ));
            }
        });
    }

    fn publish(self, Review { owner, name, diff, release, .. }: Review) {
        let Some(content) = self.content.get_untracked().filter(|_| self.session.may_act()) else { return };
        let message = match releases::message(&self.message.get_untracked()) {
            Ok(message) => message.unwrap_or_default(),
            Err(error) => return self.reset(Step::Refused(format!("Cannot publish: {error}"))),
        };
        let supersedes = release.and_then(|release| Some(release.open_stages()?.content_hash.clone()));
        self.uploads.publish(owner, name, diff.from.map(Version), content, Terms { message, supersedes });
        self.close();
    }

    fn close(self) {
        if let Some(dialog) = self.dialog.get_untracked() {
            dialog.close();
        }
    }
}
