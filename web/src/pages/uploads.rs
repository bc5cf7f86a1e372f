//! The upload queue, with limited concurrency, progress and retries.

mod deliveries;
mod drafts;
mod duplicates;
mod tray;

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use dashboard::api::RestError;
use dashboard::model::trace::Trace;
use dashboard::model::upload::{SpeedMeter, UploadPhase, is_candidate};
use dashboard::route::Tab;
use dashboard::timeline::Timeline;
use dashboard::views;
use leptos::callback::{Callable, Callback, UnsyncCallback};
use leptos::leptos_dom::helpers::{set_timeout, window_event_listener_untyped};
use leptos::prelude::*;
use shared::ids::{FileId, UserId, Version};
use shared::wire::rest::FileOut;
use wasm_bindgen_futures::JsFuture;
use web_sys::File;

use self::deliveries::Deliveries;
pub(crate) use self::drafts::{Draft, Source};
use crate::components::reactive::{click, effect, flag};
use crate::components::upload::UploadItem;
use crate::components::upload::picker::{PICKER_ID, UploadPicker};
use crate::folder::Folder;
use crate::pages::live_commands;
use crate::recent_frames::now_ms;
use crate::rest::browser_error;
use crate::rest::upload::{self, Progress, Running, Target, Terms, byte_count};
use crate::session::Session;
use crate::user::permissions;
use crate::{departure, tasks};

/// Maximum concurrent uploads. Browsers allow six connections per server, and the dashboard needs some of them.
const MAX_CONCURRENT: usize = 3;
/// The list length above which the oldest completed uploads are removed.
const MAX_LISTED: usize = 50;
/// Delay before the next upload after a network error, long enough to detect a lost connection.
const ERROR_BACKOFF: Duration = Duration::from_secs(1);

/// The data needed to send or retry an unacknowledged upload.
#[derive(Clone)]
struct Job {
    target: Target,
    user: UserId,
    file: File,
    /// The name to store the file under.
    name: String,
    title: String,
    terms: Terms,
    /// Set if `file` is its archive.
    folder: Option<Rc<Folder>>,
    /// Whether to find out before sending if the name exists or is deployed.
    needs_name_check: bool,
    phase: ArcRwSignal<UploadPhase>,
    /// Whether any attempt has started sending.
    has_begun: bool,
}

impl Job {
    fn new(user: UserId, file: File, target: Target) -> Self {
        Self {
            target,
            user,
            name: file.name(),
            title: file.name(),
            file,
            terms: Terms::default(),
            folder: None,
            needs_name_check: false,
            phase: ArcRwSignal::new(UploadPhase::Waiting),
            has_begun: false,
        }
    }
}

/// The upload queue. Copies share state.
#[derive(Clone, Copy)]
pub struct Uploads {
    /// The displayed uploads, newest first.
    pub list: RwSignal<Vec<UploadItem>>,
    /// Stored indirectly, so that this handle is cheap to copy.
    session: StoredValue<Session>,
    on_stored: Callback<FileOut>,
    jobs: StoredValue<BTreeMap<u32, Job>, LocalStorage>,
    /// The IDs of uploads that are ready to send.
    waiting: StoredValue<VecDeque<u32>>,
    running: StoredValue<BTreeMap<u32, Running>, LocalStorage>,
    last_id: StoredValue<u32>,
    is_checking_name: StoredValue<bool>,
    /// The IDs of unlisted uploads that await a [`duplicates::NameChoice`], each with the file that has its name.
    duplicates: RwSignal<Vec<(u32, FileOut)>>,
    /// The content that awaits a review, with a unique number each. The first is on display.
    drafts: RwSignal<VecDeque<(u32, Draft)>, LocalStorage>,
    /// What the user has picked or dropped while a draft is on display, until its dialog takes that.
    pub(crate) offered: RwSignal<Vec<Source>, LocalStorage>,
    /// Whether the tray is expanded.
    is_open: RwSignal<bool>,
    deliveries: Deliveries,
}

/// The upload panel: a file picker and the progress list.
#[component]
pub fn Uploading(session: Session, uploads: Uploads) -> impl IntoView {
    let add = UnsyncCallback::new(move |files| uploads.add_picked(files));
    let add_folder = UnsyncCallback::new(move |folder| uploads.add_folder(folder));
    let has_no_files = move || {
        uploads.list.read().is_empty() && session.model.with(|it| it.overview().is_some() && it.latest_file().is_none())
    };
    let send_sample = move |_| {
        let content = js_sys::Array::of1(&"Heard it through the grapevine.\n".into());
        uploads.add_picked(Vec::from_iter(File::new_with_str_sequence(&content, "sample.txt")));
    };
    view! {
        <section class="needs-write" aria-labelledby="upload-title">
            <div class="title">
                <h2 id="upload-title">"Upload"</h2>
                {live_commands::control(session)}
            </div>
            <UploadPicker on_files=add on_folder=add_folder off=session.stale.into() />
            <p class="muted" hidden=flag(move || !has_no_files())>
                "No file has been uploaded since the server started. "
                <button type="button" on:click=click(send_sample)>"Send a sample file"</button>
            </p>
            {uploads.tray(Tab::Live, PICKER_ID)}
        </section>
    }
}

impl std::fmt::Debug for Uploads {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Uploads").finish_non_exhaustive()
    }
}

impl Uploads {
    /// Creates an empty queue. `on_stored` is called for each file the server acknowledges.
    pub fn new(session: Session, on_stored: Callback<FileOut>) -> Self {
        let list = RwSignal::new(Vec::new());
        let uploads = Self {
            list,
            session: StoredValue::new(session),
            on_stored,
            jobs: StoredValue::new_local(BTreeMap::new()),
            waiting: StoredValue::new(VecDeque::new()),
            running: StoredValue::new_local(BTreeMap::new()),
            last_id: StoredValue::new(0),
            is_checking_name: StoredValue::new(false),
            duplicates: RwSignal::default(),
            drafts: RwSignal::new_local(VecDeque::new()),
            offered: RwSignal::new_local(Vec::new()),
            is_open: RwSignal::new(true),
            deliveries: Deliveries::new(session, list),
        };
        effect(move || {
            if !session.stale.get() {
                uploads.start_next();
            }
        });
        uploads.dismiss_when_finished();
        // Ask for confirmation before leaving the page with unfinished uploads.
        let unload_listener = window_event_listener_untyped("beforeunload", move |event| {
            let is_wanted =
                |job: &Job| !job.phase.with_untracked(|phase| matches!(phase, UploadPhase::Cancelled { .. }));
            if uploads.jobs.with_value(|jobs| jobs.values().any(is_wanted)) && !departure::is_leaving() {
                event.prevent_default();
            }
        });
        on_cleanup(move || unload_listener.remove());
        uploads
    }

    /// Queues picked or dropped files. The tray asks what to do with names that the user already has.
    pub(crate) fn add_picked(self, files: Vec<File>) {
        if files.is_empty() || !self.may_upload() {
            return;
        }
        if self.has_draft() {
            return self.offered.update(|offered| offered.extend(files.into_iter().map(Source::File)));
        }
        for file in files {
            let job = Job::new(self.session().user.get_untracked(), file, Target::New { key: upload::new_key() });
            self.add_job(Job { needs_name_check: true, ..job });
        }
    }

    /// Queues a folder as one directory. It is reviewed first if its name exists, or it has secrets or `.git`.
    pub(crate) fn add_folder(self, folder: Folder) {
        if !self.may_upload() {
            return;
        }
        if self.has_draft() {
            return self.offered.update(|offered| offered.push(Source::Folder(Rc::new(folder))));
        }
        let user = self.session().user.get_untracked();
        self.session().say("Reading the folder…".to_owned());
        tasks::spawn(async move {
            let folder = Rc::new(folder);
            let packed = Rc::clone(&folder)
                .pack(Vec::new(), Box::new(move |files| self.session().say(format!("Read {files} files…"))))
                .await
                .map_err(RestError::File);
            let Some((archive, remarks)) = self.session().report(packed, "Finished reading the folder.".to_owned())
            else {
                return;
            };
            let job = Job { folder: Some(folder), ..Job::new(user, archive, Target::Publish { version: None }) };
            if remarks.secrets.is_empty() && !remarks.omits_git {
                self.add_job(Job { title: format!("{}/", job.name), needs_name_check: true, ..job });
            } else {
                self.hold_for_review(job);
            }
        });
    }

    /// Returns whether uploads are possible now, and tells the user if they are not.
    fn may_upload(self) -> bool {
        if !self.session().may_act() {
            return false;
        }
        let may_write = untrack(permissions).write_files;
        if !may_write {
            self.session().say("Cannot upload files with read-only access.".to_owned());
        }
        may_write
    }

    /// Queues `content` as the next version of `file`, which keeps its name.
    pub(crate) fn replace(self, file: FileOut, content: File) {
        let job = Job::new(self.session().user.get_untracked(), content, next_version(&file));
        let title = if job.name == file.filename { job.name } else { format!("{} (from {})", file.filename, job.name) };
        self.add_job(Job { name: file.filename, title, needs_name_check: true, ..job });
    }

    fn next_id(self) -> Option<u32> {
        self.last_id.try_update_value(|last| {
            *last += 1;
            *last
        })
    }

    /// Signals created here must have no reactive owner, because the calling row may be unmounted before the upload
    /// ends.
    fn add_job(self, job: Job) {
        let Some(id) = self.next_id() else { return };
        let size = byte_count(job.file.size());
        let way = track_propagation(self.session(), job.phase.clone());
        let (replaces, base_version) = match &job.target {
            Target::New { .. } => (None, None),
            Target::Replace { id, .. } => (Some(id.clone()), None),
            Target::Publish { version } => (None, *version),
        };
        let item =
            UploadItem { id, title: job.title.clone(), size, replaces, base_version, phase: job.phase.clone(), way };
        self.jobs.update_value(|jobs| drop(jobs.insert(id, job)));
        self.list.update(|list| {
            list.insert(0, item);
            if list.len() > MAX_LISTED
                && let Some(oldest) = list.iter().rposition(|item| item.phase.with_untracked(UploadPhase::is_stored))
            {
                let gone = list.remove(oldest);
                self.jobs.update_value(|jobs| drop(jobs.remove(&gone.id)));
            }
        });
        self.enqueue(id);
    }

    /// Cancels an upload. The server discards it unless the whole body was already sent.
    pub fn cancel(self, id: u32) {
        self.waiting.update_value(|waiting| waiting.retain(|waits| *waits != id));
        self.running.update_value(|running| drop(running.remove(&id)));
        if let Some(job) = self.job(id) {
            job.phase.set(UploadPhase::Cancelled { has_begun: job.has_begun });
        }
        self.start_next();
    }

    pub fn retry(self, id: u32) {
        if let Some(job) = self.job(id) {
            job.phase.set(UploadPhase::Waiting);
            self.enqueue(id);
        }
    }

    /// Retries a conflicting replacement as a new file.
    pub fn keep_both(self, id: u32) {
        if let Some(job) = self.job(id) {
            self.dismiss(id);
            self.add_job(Job::new(job.user, job.file, Target::New { key: upload::new_key() }));
        }
    }

    /// Marks an upload as failed. After a conflict, a retry replaces the version that is current now, but no later one.
    fn fail(self, id: u32, error: &RestError) {
        let Some(mut job) = self.job(id) else { return };
        let mut phase = failed(error, job.folder.is_some());
        if matches!(job.target, Target::Publish { .. }) && phase.is_conflict() {
            // A retry looks up the name and asks again.
            job.target = Target::Publish { version: None };
            job.needs_name_check = true;
            phase = UploadPhase::Failed { detail: "this name changed in the meantime".to_owned(), conflict: false };
        }
        if let Target::Replace { id: file, version } = &mut job.target
            && phase.is_conflict()
            && let Some(latest) = self.latest(file)
        {
            if latest > *version {
                phase = UploadPhase::Failed {
                    detail: format!("someone uploaded v{latest} in the meantime"),
                    conflict: true,
                };
            }
            *version = latest;
            // That version may be a directory.
            job.needs_name_check = true;
        }
        self.is_open.set(true);
        if !self.is_tray_shown() {
            self.session().report(
                Err::<(), _>(RestError::File(format!("Could not upload {}: {error}", job.title))),
                String::new(),
            );
        }
        job.phase.set(phase);
        self.jobs.update_value(|jobs| drop(jobs.insert(id, job)));
    }

    pub fn dismiss(self, id: u32) {
        self.jobs.update_value(|jobs| drop(jobs.remove(&id)));
        self.list.update(|list| list.retain(|item| item.id != id));
    }

    fn session(self) -> Session {
        self.session.get_value()
    }

    fn job(self, id: u32) -> Option<Job> {
        self.jobs.with_value(|jobs| jobs.get(&id).cloned())
    }

    /// Returns a file's latest version according to the event stream.
    fn latest(self, file: &str) -> Option<Version> {
        let file = file.parse::<FileId>().ok()?;
        self.session().model.with_untracked(|model| Some(model.overview()?.files.get(&file)?.version))
    }

    fn enqueue(self, id: u32) {
        if self.job(id).is_some_and(|job| !job.needs_name_check) {
            self.waiting.update_value(|waiting| waiting.push_back(id));
        }
        self.start_next();
    }

    fn is_tray_shown(self) -> bool {
        untrack(|| has_tray(self.session()))
    }

    fn start_next(self) {
        self.check_next_name();
        while !self.session().stale.get_untracked() && self.running.with_value(BTreeMap::len) < MAX_CONCURRENT {
            let Some(id) = self.waiting.try_update_value(VecDeque::pop_front).flatten() else { return };
            let Some(mut job) = self.job(id) else { continue };
            let report = self.reporter(id, job.phase.clone(), job.file.clone());
            match upload::send(&job.target, &job.user, &job.file, &job.name, &job.terms, report) {
                Ok(running) => {
                    job.has_begun = true;
                    job.phase.set(UploadPhase::Sending { sent: 0, total: byte_count(job.file.size()), speed: None });
                    self.running.update_value(|all| drop(all.insert(id, running)));
                    self.jobs.update_value(|jobs| drop(jobs.insert(id, job)));
                }
                Err(error) => self.fail(id, &browser_error(&error)),
            }
        }
    }

    /// Returns the progress callback that updates an upload's phase.
    fn reporter(self, id: u32, phase: ArcRwSignal<UploadPhase>, file: File) -> impl Fn(Progress) + Clone + 'static {
        let meter = Rc::new(RefCell::new(SpeedMeter::new(now_ms())));
        move |progress| match progress {
            Progress::Sent { sent, total } => {
                let speed = meter.borrow_mut().note(now_ms(), sent);
                phase.set(UploadPhase::Sending { sent, total, speed });
            }
            Progress::AllSent => phase.set(UploadPhase::Storing),
            Progress::Ended(result) => {
                let is_network_error = matches!(result, Err(RestError::Unreachable));
                let pause = if is_network_error { ERROR_BACKOFF } else { Duration::ZERO };
                match result {
                    Ok(file) => {
                        self.jobs.update_value(|jobs| drop(jobs.remove(&id)));
                        if !is_candidate(&file) {
                            self.on_stored.run((*file).clone());
                        }
                        phase.set(UploadPhase::Stored(file));
                    }
                    Err(error) => self.fail(id, &error),
                }
                if is_network_error {
                    tasks::spawn(check_file_readable(file.clone(), phase.clone()));
                }
                // Defer the drop, because the upload owns this closure.
                set_timeout(move || drop(self.running.try_update_value(|running| running.remove(&id))), Duration::ZERO);
                set_timeout(move || self.start_next(), pause);
            }
        }
    }
}

/// Returns whether the current view shows the uploads. Reactive.
fn has_tray(session: Session) -> bool {
    matches!(session.tab(), Tab::Releases | Tab::Live | Tab::Files)
}

fn next_version(file: &FileOut) -> Target {
    Target::Replace { id: file.id.clone(), version: Version(file.version) }
}

/// Corrects the error message if the local file has become unreadable, which browsers report as a network error.
async fn check_file_readable(file: File, phase: ArcRwSignal<UploadPhase>) {
    let first_byte = file.slice_with_f64_and_f64(0.0, 1.0).map(|first| JsFuture::from(first.array_buffer()));
    let is_readable = match first_byte {
        Ok(read) => read.await.is_ok(),
        Err(_) => false,
    };
    if !is_readable && phase.with_untracked(|phase| matches!(phase, UploadPhase::Failed { .. })) {
        let detail = "the file was moved, changed or deleted after it was selected; select it again".to_owned();
        phase.set(UploadPhase::Failed { detail, conflict: false });
    }
}

fn failed(error: &RestError, is_folder: bool) -> UploadPhase {
    /// Precondition Failed: the version to replace is no longer the latest.
    const CONFLICT: u16 = 412;
    let conflict = matches!(error, RestError::Refused { status: CONFLICT, .. });
    let detail = match error {
        // `check_file_readable` reads only an archive's header, so it cannot tell these causes apart.
        RestError::Unreachable if is_folder => {
            "no response from the server, or a file in the folder changed. Retry, or select the folder again".to_owned()
        }
        RestError::Unreachable => {
            "no response from the server. Retrying is safe and will not create a duplicate".to_owned()
        }
        error => error.to_string(),
    };
    UploadPhase::Failed { detail, conflict }
}

/// Tracks the stored version's propagation, keeping the last known state once a newer version supersedes it.
fn track_propagation(session: Session, phase: ArcRwSignal<UploadPhase>) -> ArcMemo<(Trace, String)> {
    let latest = ArcMemo::new(move |before: Option<&(Trace, Option<Timeline>)>| {
        let Some((file, version)) = phase.with(UploadPhase::stored) else { return Default::default() };
        session.model.with(|model| {
            let way = model.overview().map(|overview| Trace::of(overview, &file, version)).unwrap_or_default();
            let timeline = views::trace::timeline_of(model, &file, version)
                .or_else(|| before.and_then(|(_, timeline)| timeline.clone()));
            (way.after(before.map(|(way, _)| way)), timeline)
        })
    });
    // A second memo renders the timeline only after a change, instead of on every stream frame.
    ArcMemo::new(move |_| {
        let (trace, timeline) = latest.get();
        (trace, timeline.as_ref().map(Timeline::html).unwrap_or_default())
    })
}
