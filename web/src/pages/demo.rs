//! The controls of `serve --demo`.

use dashboard::api::RestError;
use dashboard::format;
use dashboard::model::Model;
use dashboard::route::Tab;
use grapevine_control::demo::{NAME, OWNER, archive};
use leptos::prelude::*;

use crate::components::action::{ActionButton, request};
use crate::components::reactive::{memo, rows, text};
use crate::recent_frames::now_ms;
use crate::session::{self, Session};
use crate::{rest, user};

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
            <ActionButton session=session label=text(|| "Push a good release") request=request(move |_| push(session, false)) />
            <ActionButton session=session label=text(|| "Push a broken release") request=request(move |_| push(session, true)) />
            <p class="muted">"Open the site on"{rows(move || machines.get(), String::clone, link)}</p>
        </div>
    }
    .into_any()
}

async fn push(session: Session, is_broken: bool) -> Result<String, RestError> {
    let owner = user::parse_user(OWNER).ok_or_else(|| RestError::refusal("the demonstration has an invalid owner"))?;
    let quality = if is_broken { "broken" } else { "good" };
    let clock = format::clock(now_ms(), session::utc_offset_min());
    let content = archive(&format!("the {quality} release of {}", format::whole_seconds(&clock)), is_broken);
    if untrack(|| session.view()).has_rings {
        drop(location().set_hash(Tab::Live.address()));
    }
    rest::releases::publish(&owner, NAME, &format!("A {quality} release"), &content).await?;
    Ok(format!("Pushed a {quality} release."))
}
