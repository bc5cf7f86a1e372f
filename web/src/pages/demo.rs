//! The controls of `serve --demo`.

use dashboard::format;
use dashboard::model::Model;
use dashboard::route::Tab;
use grapevine_control::demo::{NAME, OWNER, archive};
use leptos::prelude::*;

use crate::components::reactive::{click, memo, rows};
use crate::recent_frames::now_ms;
use crate::session::{self, Session};
use crate::{rest, tasks, user};

pub(crate) fn controls(session: Session) -> AnyView {
    let names = |model: &Model| {
        let machines =
            model.peers_by_address().iter().filter_map(|id| model.overview()?.peers.get(id)?.machine.as_ref());
        machines.filter(|machine| machine.local).map(|machine| machine.name.clone()).collect::<Vec<_>>()
    };
    let machines = memo(move || session.model.with(names));
    let link = |name: String| {
        let href = format!("../demo/{}", js_sys::encode_uri_component(&name));
        view! { " "<a href=href target="_blank" rel="noopener">{name}</a> }
    };
    view! {
        <div class="demo" role="group" aria-label="Demonstration" data-testid="demo">
            <button type="button" on:click=click(move |_| push(session, false))>"Push a good release"</button>
            <button type="button" on:click=click(move |_| push(session, true))>"Push a broken release"</button>
            <p class="muted">"Open the site on"{rows(move || machines.get(), String::clone, link)}</p>
        </div>
    }
    .into_any()
}

fn push(session: Session, is_broken: bool) {
    let Some(owner) = user::parse_user(OWNER).filter(|_| session.may_act()) else { return };
    let quality = if is_broken { "broken" } else { "good" };
    let clock = format::clock(now_ms(), session::utc_offset_min());
    let content = archive(&format!("the {quality} release of {}", format::whole_seconds(&clock)), is_broken);
    if untrack(|| session.view()).has_rings {
        drop(location().set_hash(Tab::Live.address()));
    }
    tasks::spawn(async move {
        let published = rest::releases::publish(&owner, NAME, &format!("A {quality} release"), &content).await;
        session.report(published, format!("Pushed a {quality} release."));
    });
}
