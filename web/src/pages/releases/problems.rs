//! The list of problems, to which the header links.

use dashboard::model::headline::Headline;
use dashboard::problems::{self, Problem, Repair};
use dashboard::releases::Tone;
use leptos::prelude::*;

use crate::components::action::{ActionButton, request};
use crate::components::list_controls::{PAGE_ROWS, show_more};
use crate::components::reactive::{flag, keyed, memo, part, text};
use crate::components::row_order::RowOrder;
use crate::findings::Findings;
use crate::rest;
use crate::session::{self, Session};

pub(super) fn page(session: Session, findings: Findings) -> AnyView {
    let all = memo(move || {
        findings.read(|fetched| problems::list(&session.model.read(), fetched, session::utc_offset_min()))
    });
    let limit = RwSignal::new(PAGE_ROWS);
    let order = RowOrder::of(".problems");
    let entries = move || {
        let key = |problem: &Problem| format!("{} {}", problem.subject, problem.action.1);
        let mut problems = all.get();
        order.apply(&mut problems, key);
        problems.into_iter().take(limit.get()).map(|problem| (key(&problem), problem)).collect()
    };
    let row = move |it: &Problem| view! { <li data-testid="problem">{describe(session, it.clone())}</li> }.into_any();
    let is_calm = move || {
        let has_headline = session.model.with(Headline::parts).is_none_or(|(problems, _)| !problems.is_empty());
        !has_headline && all.read().is_empty() && findings.releases.map(|_| ()).is_some()
    };
    view! {
        <section aria-labelledby="problems-title">
            <div class="title"><h2 id="problems-title">"Problems"</h2></div>
            {part(move || findings.releases.status("the names"))}
            <p class="muted" hidden=flag(move || !is_calm())>"Nothing needs attention."</p>
            <ul class="problems" role="list">{keyed(entries, row)}</ul>
            {show_more(limit, memo(move || all.read().len()))}
        </section>
    }
    .into_any()
}

fn describe(session: Session, Problem { tone, subject, reason, action: (label, href), repair }: Problem) -> AnyView {
    let button = repair.map(|Repair { path, label, done }| {
        let send = request(move |user| async move { rest::repair(path, &user).await.map(|()| done.to_owned()) });
        view! { <ActionButton session=session label=text(move || label) request=send class="needs-admin" testid=path /> }
    });
    view! {
        <p>
            <strong data-tone=(tone != Tone::Idle).then(|| tone.name())>{subject}</strong>
            {reason}
        </p>
        {button}
        <a class="button" href=href>{label}</a>
    }
    .into_any()
}
