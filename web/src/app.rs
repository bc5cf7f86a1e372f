//! The application shell: navigation, header and current view. Opens the event stream.

use dashboard::api::RestError;
use dashboard::model::Model;
use dashboard::model::headline::Headline;
use dashboard::route::{RELEASES, ReleasesRoute, Tab};
use leptos::callback::Callback;
use leptos::prelude::*;
use shared::format::printable;
use shared::wire::accounts::UserRole;
use shared::wire::identity::IdentityOut;
use shared::wire::rest::FileOut;
use wasm_bindgen::JsCast;
use wasm_bindgen::closure::Closure;
use web_sys::{HtmlElement, ResizeObserver};

use crate::components::action::ignore_double_clicks;
use crate::components::lazy::{Later, Loader};
use crate::components::navigation::Navigation;
use crate::components::reactive::{effect, flag};
use crate::findings::Findings;
use crate::pages::files::Listing;
use crate::pages::header::Header;
use crate::pages::live::{DemoControls, Live, ReleasePanel};
use crate::pages::live_commands::LiveCommands;
use crate::pages::uploads::Uploads;
use crate::session::Session;
use crate::{departure, lazy_modules, rest, server_url, sign_in, user};

/// Asks the server who is signed in, and then mounts what that user may see.
pub async fn start() {
    let identity = match rest::fleet::identity().await {
        Err(RestError::SignedOut) => return,
        identity => identity.ok(),
    };
    departure::guard_history();
    mount_to_body(move || match identity {
        Some(identity) if identity.role == UserRole::Monitor => sign_in::refusal(identity),
        identity => dashboard(identity.as_ref()).into_any(),
    });
}

/// Hidden views stay mounted so that they keep their state.
fn dashboard(identity: Option<&IdentityOut>) -> impl IntoView + use<> {
    let session = Session::new()?;
    sign_in::track(session, identity);
    session.connect();
    ignore_double_clicks();
    let findings = Findings::track(session, || Box::pin(lazy_modules::requests()));
    choose_landing_page(session, findings);
    track_title(session, findings);
    effect(|| {
        track_header_height();
    });
    let listing = Listing::new(session);
    let uploads = Uploads::new(session, Callback::new(move |file: FileOut| listing.insert(file)));
    let has_lessons = move || session.learns.get() && !user::are_experiments_disabled();
    let is_lab_disabled = move || session.tab() == Tab::Lab && user::are_experiments_disabled();
    // The layout of Live depends on whether this is the demonstration, and on whether a name is deployed.
    let is_unsettled = move || {
        let is_known = session.in_cluster.get().is_some() && findings.releases.map(|_| ()).is_some();
        !is_known && !session.stale.get() && !session.model.with(Model::is_a_peers)
    };
    provide_context(findings);
    provide_context(findings.releases);
    provide_context(ReleasePanel(|| Box::pin(lazy_modules::release_panel())));
    provide_context(DemoControls(|| Box::pin(lazy_modules::demo())));
    provide_context(LiveCommands(|| Box::pin(lazy_modules::live_commands())));
    provide_context(listing);
    provide_context(uploads);
    Some(view! {
        <div
            class="page"
            class:old=flag(move || session.stale.get())
            class:watching=flag(move || session.model.with(Model::is_a_peers))
            class:learning=flag(has_lessons)
            class:presented=flag(move || session.presents.get())
            class:no-admin=flag(|| !user::permissions().admin)
            class:no-experiments=flag(|| !user::may_experiment())
            class:scoped=flag(user::is_scoped)
            class:no-write=flag(|| !user::permissions().write_files)
            class:no-read-all=flag(|| !user::permissions().read_all)
            data-testid="page"
        >
            <a class="skip" href="#content">"Skip to content"</a>
            <Navigation session=session />
            <Header session=session />
            <main id="content" tabindex="-1">
                <div class="place live" class:unsettled=flag(is_unsettled) hidden=flag(move || session.tab() != Tab::Live)><Live session=session uploads=uploads faults=|| Box::pin(lazy_modules::faults()) /></div>
                {lazy_view(session, Tab::Releases, || Box::pin(lazy_modules::releases()))}
                {lazy_view(session, Tab::Machines, || Box::pin(lazy_modules::machines()))}
                {lazy_view(session, Tab::Files, || Box::pin(lazy_modules::files()))}
                {lazy_view(session, Tab::Time, || Box::pin(lazy_modules::time()))}
                <div hidden=flag(is_lab_disabled)>{lazy_view(session, Tab::Lab, || Box::pin(lazy_modules::lab()))}</div>
                <p class="place" hidden=flag(move || !is_lab_disabled())>"This server has disabled experiments."</p>
                {lazy_view(session, Tab::Simulator, || Box::pin(lazy_modules::simulator()))}
                <div class="dialogs" hidden=flag(move || uploads.first_draft().is_none())>
                    <Later session=session is_shown=flag(move || uploads.first_draft().is_some()) fetch=|| Box::pin(lazy_modules::publish()) />
                </div>
            </main>
            <aside class="lessons" aria-label="Lessons" hidden=flag(move || !has_lessons())>
                <Later session=session is_shown=flag(has_lessons) fetch=|| Box::pin(lazy_modules::lessons()) />
            </aside>
        </div>
    })
}

/// Renders a view whose code is loaded on the first visit.
fn lazy_view(session: Session, tab: Tab, loader: Loader) -> impl IntoView {
    let is_shown = move || session.tab() == tab;
    view! {
        <div class="place" class:live=matches!(tab, Tab::Simulator | Tab::Time) class:film=tab == Tab::Simulator hidden=flag(move || !is_shown())>
            <Later session=session is_shown=flag(is_shown) fetch=loader />
        </div>
    }
}

/// Opens the Releases view if a name is deployed, unless the URL or the user has chosen a view. The demonstration stays
/// on Live.
fn choose_landing_page(session: Session, findings: Findings) {
    let mut has_chosen = false;
    effect(move || {
        // `in_cluster` comes with the response that says whether this is the demonstration.
        if has_chosen || session.in_cluster.get().is_none() {
            return;
        }
        let Some(is_empty) = findings.releases.map(Vec::is_empty) else { return };
        has_chosen = true;
        if !is_empty && !user::has_demo() && server_url::fragment().is_empty() {
            drop(location().replace(RELEASES));
        }
    });
}

/// Shows any problem and the view in the browser tab's title.
fn track_title(session: Session, findings: Findings) {
    effect(move || {
        // A hidden browser tab gets no notice of a changed model, but still fetches the findings.
        findings.releases.map(|_| ());
        findings.deliveries.map(|_| ());
        let problems = session.model.with(Headline::parts).map(|(problems, _)| problems).unwrap_or_default();
        let problems = if session.stale.get() { "Disconnected" } else { &problems };
        let view = match session.address.with(|address| ReleasesRoute::at(address)) {
            Some(ReleasesRoute::Problems) => "Problems".to_owned(),
            Some(ReleasesRoute::Named(name) | ReleasesRoute::Service(name)) => printable(&name),
            Some(_) | None => session.tab().name().to_owned(),
        };
        let separator = if problems.is_empty() { "" } else { " · " };
        document().set_title(&format!("{problems}{separator}{view} · Grapevine"));
    });
}

/// Keeps the CSS property `--head` equal to the fixed header's height, which depends on its text.
fn track_header_height() -> Option<()> {
    let header = document().query_selector(".page > header").ok()??;
    let root: HtmlElement = document().document_element()?.unchecked_into();
    let measured = header.clone();
    let update = Closure::<dyn FnMut()>::new(move || {
        let height = measured.unchecked_ref::<HtmlElement>().offset_height();
        drop(HtmlElement::style(&root).set_property("--head", &format!("{height}px")));
    });
    ResizeObserver::new(update.into_js_value().unchecked_ref()).ok()?.observe(&header);
    Some(())
}
