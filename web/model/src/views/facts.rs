//! The three facts about a service or a name: its bars, and the rows of its machines.

use grapevine_control::wire::facts::{ActivityState, FleetFacts, MachineFacts, RunCount};
use leptos::prelude::*;
use shared::format::printable;

use super::list;
use crate::releases::machines::{Entry, Machine};
use crate::releases::{Line, Tone, tally};
use crate::route;

pub const MACHINE_COLUMNS: [&str; 4] = ["Machine", "Health", "Runs", "Activity"];

/// A part of a bar: its pattern, its words and its number of machines.
type Segment = (&'static str, String, u32);

fn tone(line: &Line) -> Option<&'static str> {
    (line.tone != Tone::Idle).then(|| line.tone.name())
}

pub fn lead(line: &Line) -> AnyView {
    view! { <p class="lead" data-tone=tone(line)>{line.marked()}</p> }.into_any()
}

pub(crate) fn phrase(line: &Line) -> AnyView {
    view! { <span data-tone=tone(line)>{line.marked()}</span> }.into_any()
}

pub(super) fn marked_word(label: &'static str) -> AnyView {
    view! { <span class="cell-key"><span><i data-cell=label></i>{label}</span></span> }.into_any()
}

fn bar(segments: &[Segment]) -> AnyView {
    let label = tally(&segments.iter().map(|(_, words, count)| (words.as_str(), *count)).collect::<Vec<_>>());
    let part =
        |(cell, _, count): &Segment| view! { <i data-cell=*cell style:flex-grow=count.to_string()></i> }.into_any();
    view! { <div class="fleet-cells merged" role="img" aria-label=label.clone() title=label>{list(segments.iter().map(part))}</div> }
        .into_any()
}

fn key(segments: &[Segment]) -> AnyView {
    let item = |(cell, words, _): &Segment| view! { <span><i data-cell=*cell></i>{words.clone()}</span> }.into_any();
    view! { <p class="cell-key muted" aria-hidden="true">{list(segments.iter().map(item))}</p> }.into_any()
}

/// The good machines come first, so that the bar fills from the left.
fn health_segments(facts: &FleetFacts) -> Vec<Segment> {
    let mut counts: Vec<_> = facts.health.iter().collect();
    counts.sort_by_key(|(health, _)| std::cmp::Reverse(health.rank()));
    counts.into_iter().map(|(health, count)| (health.word(), health.word().to_owned(), *count)).collect()
}

pub(crate) fn health_bar(facts: &FleetFacts) -> AnyView {
    bar(&health_segments(facts))
}

pub fn health(facts: &FleetFacts) -> AnyView {
    let segments = health_segments(facts);
    (lead(&Line::health(facts)), bar(&segments), key(&segments)).into_any()
}

/// Renders a bar for each name.
pub fn runs(facts: &FleetFacts) -> AnyView {
    let has_names = facts.has_names();
    let of_name = |counts: &[RunCount]| {
        let newest = counts.iter().find(|it| !it.release.candidate).map(|it| it.release.version);
        let segment = |RunCount { release, machines, absent, .. }: &RunCount| {
            let kind = if Some(release.version) == newest { "newest" } else { "older" };
            let name = if has_names { printable(&release.name) + " " } else { String::new() };
            (if release.candidate { "candidate" } else { kind }, name + &release.label(), machines - absent)
        };

        let mut segments: Vec<_> = counts.iter().filter(|it| it.machines > it.absent).map(segment).collect();
        let absent = counts.iter().map(|it| it.absent).sum();
        segments.extend((absent > 0).then(|| ("offline", "offline or stopped".to_owned(), absent)));
        let rest = facts.total().saturating_sub(counts.iter().map(|it| it.machines).sum());
        segments.extend((rest > 0).then(|| ("not started", "nothing".to_owned(), rest)));
        (bar(&segments), key(&segments)).into_any()
    };
    (lead(&Line::runs(facts)), list(facts.runs_by_name().map(of_name))).into_any()
}

/// With `has_names`, each release has its name.
pub fn entry(entry: &Entry, has_names: bool) -> AnyView {
    match entry {
        Entry::Zone { name, health } => {
            view! { <tr class="service"><th scope="rowgroup" colspan="4">{printable(name)}" "{phrase(health)}</th></tr> }.into_any()
        }
        Entry::Machine(machine) => machine_row(machine, has_names),
        Entry::Rest { count, .. } => view! { <tr><td class="muted" colspan="4">{format!("and {count} more")}</td></tr> }.into_any(),
    }
}

fn machine_row(Machine { id, name, facts, .. }: &Machine, has_names: bool) -> AnyView {
    let MachineFacts { health, reason, activity, .. } = facts;
    let activity_tone = match activity.state {
        ActivityState::Failed => Some("bad"),
        ActivityState::Reverting | ActivityState::Updating | ActivityState::Soaking => Some("new"),
        ActivityState::Waiting | ActivityState::Downloading | ActivityState::Passed | ActivityState::None => None,
    };
    let text = activity.describe();
    view! {
        <tr data-testid="fact-machine">
            <th scope="row"><a class="name" href=route::machine(id)>{printable(name)}</a></th>
            <td>{marked_word(health.word())}<small class="muted">{reason.as_deref().map(printable)}</small></td>
            <td data-tone=(facts.held || facts.drifted).then_some("wait")>{facts.describe_runs(has_names)}</td>
            <td class=if text.is_some() { "reason" } else { "absent" } data-tone=activity_tone>{text.clone().unwrap_or_else(|| "–".to_owned())}</td>
        </tr>
    }
    .into_any()
}
