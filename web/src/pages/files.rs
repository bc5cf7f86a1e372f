//! The Files view: the user's files, with their rollout status.

mod place;

use std::time::Duration;

use dashboard::api::RestError;
use dashboard::model::Model;
use dashboard::route::Tab;
use dashboard::views;
use gloo_timers::future::TimeoutFuture;
use grapevine_control::wire::release_status::ReleaseOut;
use leptos::callback::{Callback, UnsyncCallback};
use leptos::prelude::*;
use shared::ids::Version;
use shared::wire::accounts::UserRole;
use shared::wire::rest::FileOut;
use web_sys::File;

use crate::components::file_row::{FileActions, FileTableRow, last_found};
use crate::components::focus;
use crate::components::reactive::{click, dynamic, effect, flag, frames_while_visible, memo, part, rows, text};
use crate::components::shell_commands::{Command, Curl, as_user};
use crate::components::upload::picker::upload_buttons;
use crate::components::user_switch::user_field;
use crate::findings::Findings;
use crate::pages::file::OneFile;
use crate::pages::live_commands;
use crate::pages::requests::{RequestScope, Throttle};
use crate::pages::uploads::Uploads;
use crate::refetch::{CHECK_INTERVAL_MS, Fetched, refetch_on_fleet_change};
use crate::rest;
use crate::rest::files::LARGEST_PAGE;
use crate::session::Session;
use crate::user::{self, parse_user, permissions};

/// Files per page.
const PAGE: usize = 50;
/// Minimum interval between refreshes, so that a burst of changes costs only a few requests.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

const PICKER_ID: &str = "files-upload";
const PEER_TITLE: &str = "Files known to this peer";
/// Sort orders as (API value, label) pairs.
const ORDERS: [(&str, &str); 3] =
    [("updated", "latest change first"), ("name", "by name"), ("largest", "largest first")];

/// The pages of the file list fetched so far. Copies share state.
#[derive(Debug, Clone, Copy)]
pub struct Listing {
    files: RwSignal<Vec<FileOut>>,
    next: RwSignal<Option<String>>,
    problem: RwSignal<Option<String>>,
    loaded: RwSignal<bool>,
    search: RwSignal<String>,
    /// The API's `sort` parameter.
    order: RwSignal<String>,
    /// A request counter, used to discard outdated responses.
    generation: StoredValue<u32>,
    throttle: Throttle,
    /// Whether a request for the file list is in flight. `is_due` is set if another must follow it.
    in_flight: StoredValue<bool>,
    is_due: StoredValue<bool>,
    /// Whether to restore keyboard focus after the list next loads, which may remove the focused button.
    restore_focus: StoredValue<bool>,
    requests: RequestScope,
    session: Session,
}

/// The Files view. Takes the [`Listing`] and [`Uploads`], which other views share, from the context.
#[component]
pub fn Files(session: Session) -> impl IntoView {
    // Replacing a file goes through the upload queue.
    let (listing, uploads) = (use_context::<Listing>()?, use_context::<Uploads>()?);
    let actions = actions(&listing, uploads);
    let shown = memo(move || Some(session.view()).filter(|view| view.place == Tab::Files)?.file);
    // The event stream has rollout counts only for recent files.
    let is_listed = memo(move || session.tab() == Tab::Files && shown.with(Option::is_none));
    refetch_on_fleet_change(session, move || is_listed.get().then_some(()), move |()| listing.refresh());
    place::remember(&listing, is_listed);
    let releases = use_context::<Findings>().map_or_else(Fetched::new, |findings| findings.releases);
    let may_switch =
        memo(move || session.account.read().is_some() && user::role() == UserRole::Admin && !user::is_scoped());
    let add = UnsyncCallback::new(move |files| uploads.add_picked(files));
    let add_folder = UnsyncCallback::new(move |folder| uploads.add_folder(folder));
    Some(view! {
        {uploads.tray(Tab::Files, PICKER_ID)}
        {part(move || shown.get().map(|file| view! { <OneFile session=session file=file actions=actions /> }))}
        <section aria-labelledby="files-title" hidden=flag(move || shown.get().is_some())>
            <div class="title file-tools">
                <h2 id="files-title" tabindex="-1">{text(move || {
                    let user = session.user.get();
                    if session.model.with(Model::is_a_peers) { PEER_TITLE.to_owned() } else { format!("Files of {user}") }
                })}</h2>
                {part(move || may_switch.get().then(|| user_field(session)))}
                <Search listing=listing />
                <Curl commands=Signal::derive(move || listing.commands()) />
                {upload_buttons(PICKER_ID, add, add_folder, session.stale.into())}
            </div>
            <Table listing=listing releases=releases actions=actions />
        </section>
    })
}

#[component]
fn Search(listing: Listing) -> impl IntoView {
    let find = move |event| {
        listing.search.set(event_target_value(&event));
        listing.fetch_soon();
    };
    let sort = move |event| {
        listing.order.set(event_target_value(&event));
        listing.fetch_soon();
    };
    view! {
        <input
            type="text"
            aria-label="Find by name"
            placeholder="Find by name"
            data-testid="find"
            prop:value=move || listing.search.get()
            on:input=find
        />
        <label>
            <span class="hidden">"Order"</span>
            <select data-testid="order" prop:value=move || listing.order.get() on:change=sort>
                {ORDERS.map(|(order, name)| view! { <option value=order>{name}</option> }).collect_view()}
            </select>
        </label>
    }
}

#[component]
fn Table(listing: Listing, releases: Fetched<Vec<ReleaseOut>>, actions: FileActions) -> impl IntoView {
    let frames = frames_while_visible(listing.session, Tab::Files);
    let ids = memo(move || listing.files.with(|files| files.iter().map(|f| f.id.clone()).collect::<Vec<_>>()));
    let empty = part(move || {
        let user = listing.session.user.get();
        // While disconnected, the list may be the result of an earlier search.
        (ids.get().is_empty() && listing.loaded.get() && !listing.session.stale.get()).then(|| {
            let wanted = listing.search.get();
            let message = if wanted.trim().is_empty() {
                let is_standalone = listing.session.model.with_untracked(Model::is_a_peers);
                if is_standalone { "None yet.".to_owned() } else { format!("{user} has no files yet.") }
            } else {
                format!("No file names contain “{}”.", wanted.trim())
            };
            view! { <p class="muted">{message}</p> }
        })
    });
    // Memoised so that loading a page does not recreate the focused button.
    let has_more = memo(move || listing.next.with(Option::is_some));
    let more = part(move || {
        has_more.get().then(|| {
            let off = text(move || listing.session.stale.get().to_string());
            view! { <button type="button" data-repeats aria-disabled=off on:click=click(move |_| listing.fetch_more())>"More"</button> }
        })
    });
    view! {
        <table class="files" class:empty=flag(move || ids.get().is_empty())>
            <thead>
                <tr>
                    <th scope="col">"Name"</th>
                    <th scope="col">"Owner"</th>
                    <th scope="col" class="figure">"Version"</th>
                    <th scope="col" class="figure">"Size"</th>
                    <th scope="col" class="figure">"Updated"</th>
                    <th scope="col" class="progress">"Delivery"</th>
                    <th scope="col"><span class="hidden">"Actions"</span></th>
                </tr>
            </thead>
            <tbody>
                {rows(move || ids.get(), Clone::clone, move |id| row(&listing, id, frames, releases, actions))}
            </tbody>
        </table>
        {empty}
        {part(move || listing.problem.get().map(|problem| view! { <p class="error" role="alert">{problem}</p> }))}
        {more}
    }
}

fn row(
    listing: &Listing,
    id: String,
    frames: Memo<u64>,
    releases: Fetched<Vec<ReleaseOut>>,
    actions: FileActions,
) -> Option<impl IntoView + use<>> {
    let Listing { files, session, .. } = *listing;
    let file = last_found(move || files.with(|files| files.iter().find(|file| file.id == id).cloned()))?;
    // Memoised so that a stream frame redraws only the rows that it changes.
    let counts = memo(move || {
        frames.get();
        let file = file.read();
        session.model.with_untracked(|model| views::replication::streamed_counts(model, &file)).or(file.rollout)
    });
    let replication = move || {
        if let Some(counts) = counts.get() {
            return views::replication::rollout(&counts);
        }
        frames.get();
        file.with(|file| session.model.with_untracked(|model| views::replication::status(model, file)))
    };
    let release = memo(move || {
        let id = file.with(|file| file.id.clone());
        releases.map(|all| all.iter().find(|release| release.id == id).cloned()).flatten()
    });
    let remark = move || release.with(|release| views::releases::remark(release.as_ref()?));
    let spread = dynamic(move || (replication(), remark()).into_any());
    let user = session.user.into();
    Some(view! { <FileTableRow file=file user=user spread=spread actions=actions /> })
}

fn actions(listing: &Listing, uploads: Uploads) -> FileActions {
    let listing = *listing;
    let session = listing.session;
    FileActions {
        off: session.stale.into(),
        download: Callback::new(move |file: FileOut| {
            let done = format!("Downloading {}.", file.filename);
            listing.requests.act(session, done, async move |user| {
                rest::files::start_download(&user, &rest::file_path(&file.id), &file.filename).await
            });
        }),
        replace: UnsyncCallback::new(move |(file, content): (FileOut, File)| {
            if !session.may_act() {
                return;
            }
            uploads.replace(file, content);
        }),
        share: Callback::new(move |(file, target): (FileOut, String)| {
            let Some(target) = parse_user(&target) else {
                session.say("User names must be 1 to 128 printable ASCII characters.".to_owned());
                return;
            };
            let done = format!("{target} can now see {}.", file.filename);
            listing.requests.act(session, done, async move |user| rest::share_file(&user, &file.id, &target).await);
        }),
        delete: Callback::new(move |(file, force): (FileOut, bool)| {
            if !session.may_act() {
                return;
            }
            listing.requests.run(async move {
                let user = session.user.get_untracked();
                let result = rest::delete_file(&user, &file.id, Version(file.version), force).await;
                session.report(result, format!("Deleted {}.", file.filename));
                listing.restore_focus.set_value(true);
                listing.fetch_soon();
            });
        }),
    }
}

impl Listing {
    /// Creates a list that loads now and refreshes when the user or any file changes.
    pub fn new(session: Session) -> Self {
        let listing = Self {
            files: RwSignal::new(Vec::new()),
            next: RwSignal::new(None),
            problem: RwSignal::new(None),
            loaded: RwSignal::new(false),
            search: RwSignal::new(String::new()),
            order: RwSignal::new(ORDERS[0].0.to_owned()),
            generation: StoredValue::new(0),
            in_flight: StoredValue::new(false),
            is_due: StoredValue::new(false),
            throttle: Throttle::new(REFRESH_INTERVAL),
            restore_focus: StoredValue::new(false),
            requests: RequestScope::new(),
            session,
        };
        effect(move || {
            session.user.track();
            listing.files.set(Vec::new());
            listing.loaded.set(false);
            listing.fetch();
        });
        let changes = memo(move || session.model.with(Model::file_changes));
        effect(move || {
            if changes.get() > 0 {
                listing.fetch_soon();
            }
        });
        // Requests made while disconnected have failed, so refresh after a reconnect.
        effect(move || {
            if !session.stale.get() {
                listing.in_flight.set_value(false);
                listing.fetch_soon();
            }
        });
        listing
    }

    /// Shows a newly stored file without waiting for a refresh, provided the current user owns it.
    pub fn insert(self, file: FileOut) {
        self.session.learn_names(std::slice::from_ref(&file));
        if file.owner_id == self.session.user.get_untracked().as_str() {
            self.files.update(|files| match files.iter_mut().find(|known| known.id == file.id) {
                Some(known) => *known = file,
                None => files.insert(0, file),
            });
        }
        self.fetch_soon();
    }

    fn commands(self) -> Vec<Command> {
        let user = self.session.user.get();
        let path = rest::first_page(PAGE, self.search.get().trim(), &self.order.get());
        let list = Command::curl("List the files", &as_user(&user), &path);
        [list].into_iter().chain(permissions().write_files.then(|| live_commands::upload(&user))).collect()
    }

    /// Schedules a refresh after any request in flight. Superseding that request could starve a slow connection.
    fn fetch_soon(self) {
        self.throttle.run(move || {
            if self.in_flight.get_value() {
                self.is_due.set_value(true);
            } else {
                self.fetch();
            }
        });
    }

    /// Schedules a refresh and waits for the request in flight, so that the caller can back off from a slow server.
    async fn refresh(self) {
        self.fetch_soon();
        while self.in_flight.try_get_value() == Some(true) {
            TimeoutFuture::new(CHECK_INTERVAL_MS).await;
        }
    }

    /// Fetches as many files as are shown, at least a page.
    fn fetch(self) {
        self.fetch_rows(self.files.with_untracked(Vec::len));
    }

    fn fetch_rows(self, shown: usize) {
        let (search, order) = (self.search.get_untracked(), self.order.get_untracked());
        let path = rest::first_page(shown.clamp(PAGE, LARGEST_PAGE), search.trim(), &order);
        self.load(path, shown, |files, fetched| *files = fetched);
    }

    fn fetch_more(self) {
        let Some(next) = self.next.get_untracked().filter(|_| self.session.may_act()) else { return };
        self.restore_focus.set_value(true); // the "More" button may disappear
        self.load(next, 0, |files, fetched| {
            for file in fetched {
                if !files.iter().any(|known| known.id == file.id) {
                    files.push(file);
                }
            }
        });
    }

    fn load(self, path: String, min_files: usize, merge: impl FnOnce(&mut Vec<FileOut>, Vec<FileOut>) + 'static) {
        let generation = self.generation.get_value() + 1;
        self.generation.set_value(generation);
        self.in_flight.set_value(true);
        self.requests.run(async move {
            let user = self.session.user.get_untracked();
            let response = rest::files::list_at_least(&user, &path, min_files).await;
            if self.generation.get_value() != generation {
                return; // superseded by a later request
            }
            self.in_flight.set_value(false);
            if self.is_due.get_value() {
                self.is_due.set_value(false);
                self.fetch_soon();
            }
            match response {
                Ok(page) => {
                    self.session.learn_names(&page.files);
                    self.files.update(|files| merge(files, page.files));
                    self.next.set(page.next);
                    self.problem.set(None);
                    self.loaded.set(true);
                    if self.restore_focus.get_value() {
                        self.restore_focus.set_value(false);
                        focus::when_lost(|| focus::by_id("files-title"));
                    }
                }
                // The header reports the lost connection, and the list refreshes after a reconnect.
                Err(RestError::Unreachable) => {}
                Err(error) => self.problem.set(Some(error.to_string())),
            }
        });
    }
}
