//! A name's versions and aborted rollouts, each with its publisher and outcome.

use dashboard::releases::comparison::Comparison;
use dashboard::releases::history::{current_outcome, last_good, outcome};
use dashboard::releases::rights::Control;
use dashboard::views::releases::{change, older_hint, output};
use dashboard::views::table::headers;
use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_control::wire::release_status::ReleaseOut;
use grapevine_control::wire::releases::AbortedOut;
use grapevine_control::wire::rollout::{StagesOut, StagesState};
use leptos::prelude::*;

use super::changes;
use super::state::NamePage;
use crate::components::reactive::{click, keyed, part};
use crate::recent_frames::age_s;
use crate::rest::fleet::Page;

#[derive(PartialEq)]
enum Entry {
    /// The number is that of the version that the candidate would have become.
    Aborted(u64, AbortedOut),
    Version(u64),
}

pub(super) fn section(page: NamePage) -> AnyView {
    let entries = move |history: &Page<VersionOut>| {
        let mut entries = Vec::new();
        for version in &history.items {
            let number = version.file.version;
            let aborted = |it: &AbortedOut| (it.started_at.clone(), Entry::Aborted(number + 1, it.clone()));
            entries.extend(version.aborted.iter().map(aborted));
            entries.push((number.to_string(), Entry::Version(number)));
        }
        entries
    };
    let row = move |entry: &Entry| {
        // Heartbeats keep the age current.
        page.session.model.track();
        match entry {
            Entry::Aborted(number, rollout) => aborted_row(page, *number, rollout),
            Entry::Version(number) => page.history.map(|history| version_row(page, &history.items, *number)).into_any(),
        }
    };
    let has_older = move || page.history.map(|history| history.next.is_some()) == Some(true);
    view! {
        <section aria-labelledby="release-history-title">
            <h3 id="release-history-title">"History"</h3>
            {part(move || page.history.status("the history"))}
            <table class="stacked history" data-testid="release-history">
                <thead><tr>{headers(&["Version", "Change", "Outcome", "Actions"])}</tr></thead>
                <tbody>
                    {part(move || page.release.map(|release| candidate_row(page, release)).flatten())}
                    {keyed(move || page.history.map(entries).unwrap_or_default(), row)}
                </tbody>
            </table>
            {part(move || page.release.map(|release| older_hint(&release.name(), "versions")).filter(|_| has_older()))}
        </section>
    }
    .into_any()
}

fn row(label: String, change: AnyView, outcome: AnyView, actions: AnyView) -> AnyView {
    view! {
        <tr><th scope="row">{label}</th><td class="reason">{change}</td><td class="reason">{outcome}</td><td class="history-actions">{actions}</td></tr>
    }
    .into_any()
}

fn candidate_row(page: NamePage, release: &ReleaseOut) -> Option<AnyView> {
    let &StagesOut { version, state, .. } = release.open_stages()?;
    let (tone, state) = if state == StagesState::Paused { ("wait", "Paused") } else { ("new", "Rolling out") };
    let outcome = view! { <span data-tone=tone>{state}</span> }.into_any();
    let change = change(&release.note, &release.changed_at, age_s);
    Some(row(format!("v{version}"), change, outcome, changes_button(page, version, Comparison::Newest)))
}

fn aborted_row(page: NamePage, number: u64, rollout: &AbortedOut) -> AnyView {
    // The top of the page explains the latest rollout.
    let is_latest = page.release.map(|release| release.changed_at == rollout.started_at) == Some(true);
    let outcome = match &rollout.reason {
        Some(reason) => {
            view! { <span data-tone="bad">"✕ Aborted"</span>{(!is_latest).then(|| output(reason))} }.into_any()
        }
        None => view! { <span class="muted">"Superseded"</span> }.into_any(),
    };
    row(format!("v{number} candidate"), change(&rollout.note, &rollout.started_at, age_s), outcome, ().into_any())
}

fn version_row(page: NamePage, all: &[VersionOut], number: u64) -> Option<AnyView> {
    let index = all.iter().position(|version| version.file.version == number)?;
    let version = all.get(index)?;
    let has_other_content = version.file.content_hash != all.first()?.file.content_hash;
    let is_base_kept = all.get(index + 1).is_none_or(|base| !base.file.pruned);
    let has_failed = all.first()?.outcome.is_some_and(|outcome| outcome.bad() > 0);
    let good = last_good(all).filter(|_| has_failed);
    let is_kept = !version.file.pruned;
    let current = page.release.map(|release| current_outcome(version, release));
    let (tone, result) = current.unwrap_or_else(|| outcome(version));
    let remark = if is_kept { (good == Some(number)).then_some("Last good version") } else { Some("Pruned") };
    let outcome =
        view! { <span data-tone=tone.name()>{result}</span>" "<small class="muted">{remark}</small> }.into_any();
    let compare = (is_kept && is_base_kept).then(|| changes_button(page, number, Comparison::Version(number)));
    let roll_back = (is_kept && has_other_content && page.offers(Control::RollBack)).then(|| {
        let ask = click(move |_| changes::ask_rollback(page, number));
        view! { <button type="button" aria-label=format!("Roll back… to v{number}") data-roll-back=number.to_string() on:click=ask>"Roll back…"</button> }
    });
    let change = change(&version.note, &version.file.updated_at, age_s);
    Some(row(format!("v{number}"), change, outcome, (compare, roll_back).into_any()))
}

fn changes_button(page: NamePage, version: u64, comparison: Comparison) -> AnyView {
    let show = click(move |_| changes::show(page, comparison));
    let label = format!("Changes in v{version}");
    let button = view! { <button type="button" class="quiet" aria-label=label on:click=show>"Changes"</button> };
    page.may_download().then_some(button).into_any()
}
