//! The list of problems, to which the header links.

use dashboard::model::headline::Headline;
use dashboard::problems::{self, Problem, Repair};
use dashboard::releases::Tone;
use leptos::prelude::*;

use crate::components::list_controls::{PAGE_ROWS, show_more};
use crate::components::reactive::{click, flag, keyed, memo, part};
use crate::components::row_order::RowOrder;
use crate::findings::Findings;
use crate::session::{self, Session};
use crate::{rest, server_url, tasks};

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
        let send = click(move |_| {
            if session.may_act() {
                tasks::spawn(async move {
                    session.report(rest::repair(path, &session.user.get_untracked()).await, done.to_owned());
                });
            }
        });
        let curl = format!("curl -X POST {}{path}", server_url::api());
        view! { <button type="button" class="needs-admin" title=curl data-testid=path on:click=send>{label}</button> }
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
