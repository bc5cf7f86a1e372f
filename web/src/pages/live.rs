//! The Live view: topology graph, propagation trace, uploads and peers.

mod follow;
mod upload_inspector;

use std::collections::BTreeSet;

use dashboard::layout::scene::SelectionKind;
use dashboard::model::Model;
use dashboard::route::{HOPS, RIPPLE, Ripple, Tab, View};
use dashboard::views;
use grapevine_control::wire::delivery::DeliveryOut;
use leptos::prelude::*;

use crate::components::lazy::{Later, Loader};
use crate::components::peer_graph::{Hovered, marked_graph};
use crate::components::reactive::{click, dynamic, effect, flag, memo, part, text};
use crate::components::upload::Traced;
use crate::findings::Findings;
use crate::pages::network::Peers;
use crate::pages::uploads::{Uploading, Uploads};
use crate::refetch::{Fetched, refetch};
use crate::session::Session;
use crate::{rest, user};

/// Loads the panel that colours the map by what the machines run.
#[derive(Clone, Copy)]
pub(crate) struct ReleasePanel(pub(crate) Loader);

/// Loads the controls of `serve --demo`.
#[derive(Clone, Copy)]
pub(crate) struct DemoControls(pub(crate) Loader);

#[component]
pub fn Live(
    session: Session,
    uploads: Uploads,
    /// Loads the fault injection and inspector panels.
    faults: Loader,
) -> impl IntoView {
    let prefers_map = StoredValue::new(false);
    follow::follow_uploads(session, uploads, prefers_map);
    let findings = use_context::<Findings>();
    let overlay = findings.map_or_else(RwSignal::default, |findings| findings.overlay);
    let hovered = Hovered::default();
    provide_context(hovered);
    let has_trace = memo(move || {
        let Some(file) = session.traced_file() else { return false };
        // The panel above the map describes a deployed name.
        let is_on_map = !overlay.read().legend.is_empty() && findings.is_some_and(|it| it.is_deployed(&file));
        !is_on_map && session.model.with(|model| views::trace::is_available(model, &file))
    });
    // The server also knows the delivery of a file that is too old for a trace.
    let has_delivery = memo(move || {
        let has_file = has_trace.get() || session.view().has_rings && session.traced_file().is_some();
        has_file && session.tab() == Tab::Live && !session.model.with(Model::is_a_peers)
    });
    let rollout = track_rollout(session, has_delivery);
    provide_context(Traced(memo(move || {
        let file = session.traced_file()?;
        let version = session.model.with(|model| {
            let traced = model.overview()?.files.get(&file)?;
            traced.rollout.map(|_| traced.version)
        })?;
        (session.tab() == Tab::Live).then_some((file, version))
    })));
    let trace = part(move || {
        let file = session.traced_file()?;
        let name = rollout.map(|rollout| (rollout.id == file.as_str()).then(|| rollout.filename.clone()));
        let name = name.flatten().unwrap_or_else(|| session.called(&file));
        session.model.with(|model| views::trace::summary(model, &file, &name, true))
    });
    let ripple = memo(move || {
        let View { has_rings, is_by_hops, .. } = session.view();
        has_rings.then(|| session.traced_file().map(|file| Ripple { file, is_by_hops })).flatten()
    });
    let pipeline = dynamic(move || session.model.with(views::status::pipeline));
    view! {
        {use_context().map(|controls| demo_controls(session, controls))}
        <div class="stage">
            {findings.zip(use_context()).map(|(findings, panel)| release_panel(session, findings, panel))}
            <div class="picture">
                {marked_graph(session.model, ripple.into(), session.stale.into(), session.chosen, session.pointed, overlay, hovered)}
                <ol class="hidden" aria-label="Delivery pipeline" data-testid="parts">{pipeline}</ol>
                <Modes session=session ripple=ripple prefers_map=prefers_map />
            </div>
            <div class="delivery-of-file">
                <section class="way-of-file" aria-label="Propagation trace" data-testid="file-way" hidden=flag(move || !has_trace.get())>
                    {trace}
                </section>
                {upload_inspector::upload_inspector(session, rollout, flag(move || !has_delivery.get()))}
            </div>
            <p class="muted ledger" data-testid="ledger">{text(move || session.model.with(views::status::ledger))}</p>
        </div>
        <div class="side">
            <div class="panels">
                <Uploading session=session uploads=uploads />
            </div>
            <Peers session=session />
            <Tray session=session faults=faults />
        </div>
    }
}

fn demo_controls(session: Session, DemoControls(loader): DemoControls) -> AnyView {
    let has_demo = memo(user::has_demo);
    part(move || {
        has_demo.get().then(
            || view! { <div class="demo-place"><Later session=session is_shown=flag(|| true) fetch=loader /></div> },
        )
    })
    .into_any()
}

fn release_panel(session: Session, findings: Findings, ReleasePanel(loader): ReleasePanel) -> AnyView {
    let has_releases = move || findings.releases.or_default(|releases| !releases.is_empty());
    // The panel also fetches the zones, which matter only with machines in other processes.
    let has_remote =
        |model: &Model| model.overview().is_some_and(|it| it.machines().any(|(_, machine)| !machine.local));
    let is_needed = memo(move || session.tab() == Tab::Live && (has_releases() || session.model.with(has_remote)));
    view! { <div class="on-map-place" hidden=flag(move || !has_releases() || session.view().has_rings)><Later session=session is_shown=flag(move || is_needed.get()) fetch=loader /></div> }
        .into_any()
}

/// Keeps the traced file's delivery up to date while it is shown.
fn track_rollout(session: Session, is_shown: Memo<bool>) -> Fetched<DeliveryOut> {
    let rollout = Fetched::<DeliveryOut>::new();
    refetch(
        session,
        move || if is_shown.get() && !document().hidden() { session.traced_file() } else { None },
        move || rollout.map(|delivery| delivery.complete) != Some(true),
        move |file| async move { rollout.set(rest::fleet::delivery(&file).await) },
    );
    rollout
}

/// The inspector and fault injection panels, below the peer table.
#[component]
fn Tray(session: Session, faults: Loader) -> impl IntoView {
    // Open the tray when something is selected or a fault is active.
    let shows_tray = memo(move || {
        let has_fault =
            session.model.with(|model| model.overview().is_some_and(|overview| !overview.faults.is_empty()));
        let may_act = !session.model.with(Model::is_a_peers);
        let is_component = matches!(session.pointed.get(), SelectionKind::Part(_));
        may_act && (has_fault || is_component || session.chosen.with(|chosen| !chosen.is_empty()))
    });
    // Changing the selection in the peer table deselects a link or server component.
    effect(move || {
        let count = session.chosen.with(BTreeSet::len);
        let is_valid = match session.pointed.get_untracked() {
            SelectionKind::Peers => true,
            SelectionKind::Link => count == 2,
            SelectionKind::Part(_) => count == 0,
        };
        if !is_valid {
            session.pointed.set(SelectionKind::Peers);
        }
    });
    view! {
        <div class="tray" hidden=flag(move || !shows_tray.get())>
            <button type="button" class="quiet fold" on:click=click(move |_| session.point_at_nothing())>
                "Close"
            </button>
            <Later session=session is_shown=flag(move || shows_tray.get()) fetch=faults />
        </div>
    }
}

/// The graph's mode switch, with a notice if the trace is no longer available.
#[component]
fn Modes(session: Session, ripple: Memo<Option<Ripple>>, prefers_map: StoredValue<bool>) -> impl IntoView {
    let choose_map = click(move |_| prefers_map.set_value(prefers_map.get_value() || ripple.with(Option::is_some)));
    effect(move || {
        if ripple.with(Option::is_some) {
            prefers_map.set_value(false);
        }
    });
    // Keep tracing the selected file, if any. Otherwise follow the latest change.
    let href_for = move |newest: &'static str, chosen: &'static str| {
        text(move || match session.view().file {
            Some(file) => format!("{chosen}/{}", String::from(js_sys::encode_uri_component(file.as_str()))),
            None => newest.to_owned(),
        })
    };
    let notice = text(move || {
        let reason = |ripple: &Ripple| session.model.with(|model| views::trace::unavailable_notice(model, ripple));
        ripple.with(|ripple| ripple.as_ref().map(reason).unwrap_or_default())
    });
    let has_none = move || flag(move || session.traced_file().is_none());
    let is_current = move |rings: Option<bool>| {
        text(move || {
            let View { has_rings, is_by_hops, .. } = session.view();
            (has_rings.then_some(is_by_hops) == rings).to_string()
        })
    };
    view! {
        <div class="modes" role="group" aria-label="Graph mode">
            <a href=Tab::Live.address() aria-current=is_current(None) on:click=choose_map>"Map"</a>
            <a
                href=href_for(RIPPLE, Tab::Live.address())
                aria-current=is_current(Some(false))
                hidden=has_none()
                data-testid="ripple"
            >
                "Ripple"
            </a>
            <a href=href_for(HOPS, HOPS) aria-current=is_current(Some(true)) hidden=has_none() data-testid="hops">
                "Hops"
            </a>
            <small class="muted">{notice}</small>
        </div>
    }
}
