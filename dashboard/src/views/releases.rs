//! The list of deployed names, and the parts of a name's page.

use grapevine_control::wire::deploy_report::Definition;
use grapevine_control::wire::release_status::{ReleaseMachine, ReleaseOut, page_of};
use grapevine_control::wire::releases::Note;
use grapevine_control::wire::verdict::Verdict;
use leptos::prelude::*;
use shared::format::{age, printable};

use super::list;
use super::table::headers;
use crate::releases::stages::{self, Remaining, StageBox};
use crate::releases::{self, Status, Tone, has_failed_trial, live_version, named, qualified, tally};
use crate::route;

/// Above this number of machines, a bar replaces their cells.
const MAX_CELLS: u32 = 64;
/// Above this number of machines, only a tooltip shows the name of a cell.
const MAX_LABELLED: usize = 16;
/// Groups of errors that a page shows.
const MAX_GROUPS: usize = 10;

/// Returns the seconds since an RFC 3339 time.
pub(super) type Age = fn(&str) -> u64;

/// `rows` come from [`row`] and [`service_row`].
pub fn table(rows: AnyView) -> AnyView {
    view! {
        <table class="stacked releases">
            <thead><tr>{headers(&["Name", "Version", "State", "Machines", "Last change"])}</tr></thead>
            <tbody>{rows}</tbody>
        </table>
    }
    .into_any()
}

/// Renders the row that precedes the names of a service.
pub fn service_row(service: &str, verdict: Option<&Verdict>) -> AnyView {
    let status = verdict.map(Status::of);
    view! {
        <tr class="service" data-testid="service-row">
            <th scope="row" colspan="5">
                <span class="muted">"Service "</span><a class="name" href=route::service(service)>{printable(service)}</a>" "
                {status.map(|status| view! { <strong data-tone=status.tone.name()>{status.marked()}</strong> })}
            </th>
        </tr>
    }
    .into_any()
}

pub fn row(release: &ReleaseOut, age_s: Age) -> AnyView {
    let counts = releases::overall_counts(release);
    let status = releases::status(release);
    view! {
        <tr data-testid="release-row" class:member=!release.services.is_empty()>
            <th scope="row">{link(release)}{kind(release)}</th>
            <td>{versions(release)}</td>
            <td class="reason"><strong data-tone=status.tone.name()>{status.marked()}</strong>" "<small class="muted">{status.explanation()}</small></td>
            <td class="reason">{cells(&counts, release.total())}</td>
            <td class="reason">{change(&release.note, &release.changed_at, age_s)}</td>
        </tr>
    }
    .into_any()
}

/// Marks a fleet configuration.
pub fn kind(release: &ReleaseOut) -> Option<AnyView> {
    release.configuration.then(|| view! { " "<small class="kind">"fleet configuration"</small> }.into_any())
}

fn address(release: &ReleaseOut) -> String {
    page_of(&release.name())
}

fn link(release: &ReleaseOut) -> AnyView {
    view! { <a class="name" href=address(release)>{qualified(release)}</a> }.into_any()
}

/// Renders the latest version, and the one that an open rollout would create.
pub fn versions(release: &ReleaseOut) -> AnyView {
    let next = release.open_stages().map(|stages| format!(" → v{}", stages.version));
    view! { {format!("v{}", release.version)}<span data-tone="new">{next}</span> }.into_any()
}

/// Renders one large sentence, and the details below it. A page that `shows_errors` also shows who blocks a change, so the
/// details repeat neither.
pub fn status(release: &ReleaseOut, shows_errors: bool) -> AnyView {
    let status = releases::status(release);
    let tone = status.tone;
    let headline = status.marked();
    let is_explained = match release.stages {
        Some(_) => release.open_stages().is_none() && has_failed_trial(release),
        None => tone == Tone::Bad && release.machines.iter().any(|machine| machine.error.is_some()),
    };
    let detail = match (shows_errors, is_explained) {
        (true, true) => releases::remarks(release),
        (true, false) => status.detail,
        (false, _) => status.explanation(),
    };

    let (lead, state) = match releases::extent_of_abort(release) {
        Some(extent) => (extent, Some(headline)),
        None => (headline, None),
    };
    let lead_tone = state.is_none().then(|| tone.name());
    view! {
        <p class="lead" data-tone=lead_tone>{lead}</p>
        <p>{state.map(|state| view! { <strong data-tone=tone.name()>{state}</strong>" " })}<span class="muted">{detail}</span></p>
    }
    .into_any()
}

/// Renders a change's message, publisher and age.
pub fn change(note: &Note, time: &str, age_s: Age) -> AnyView {
    let publisher = note.publisher.as_deref().map(|user| format!("{} · ", printable(user))).unwrap_or_default();
    view! {
        <bdi title=note.message.as_deref().map(printable)>{note.subject()}</bdi>" "
        <small class="muted">{format!("{publisher}{} ago", age(age_s(time)))}</small>
    }
    .into_any()
}

fn cells(counts: &[(&'static str, u32)], fleet: u32) -> AnyView {
    let is_bar = fleet > MAX_CELLS;
    let run = |&(label, count): &(&'static str, u32)| {
        let share = is_bar.then(|| count.to_string());
        let cell = move |_| view! { <i data-cell=label style:flex-grow=share.clone()></i> }.into_any();
        (0..if is_bar { 1 } else { count }).map(cell)
    };
    if counts.is_empty() {
        return ().into_any();
    }
    let label = tally(counts);
    view! {
        <div class="fleet-cells" class:merged=is_bar role="img" aria-label=label.clone() title=label>
            {list(counts.iter().flat_map(run))}
        </div>
    }
    .into_any()
}

/// Renders a link for each machine, or a bar if there are many.
fn members(machines: &[&ReleaseMachine]) -> AnyView {
    if machines.len() > MAX_CELLS as usize {
        return cells(&stages::counts(machines), u32::MAX);
    }
    let cell = |machine: &&ReleaseMachine| {
        let name = printable(&machine.name);
        let state = releases::machine_label(machine);
        let label = format!("{name}: {state}");
        view! {
            <a href=route::machine(&machine.id) aria-label=label.clone() title=label>
                <i data-cell=state></i>
                {(machines.len() <= MAX_LABELLED).then(|| view! { <span>{name}</span> })}
            </a>
        }
        .into_any()
    };
    view! { <div class="fleet-cells">{list(machines.iter().map(cell))}</div> }.into_any()
}

/// Renders the stages of the rollout or, without one, all machines, with a legend. `action` goes into the current stage.
pub fn stages(release: &ReleaseOut, remaining_s: Remaining, mut action: Option<AnyView>) -> AnyView {
    let counts = stages::counts(&stages::by_name(release));
    let stage = |StageBox { title, tone, is_current, machines, detail }: StageBox<'_>| {
        let share = machines.len().clamp(1, MAX_LABELLED);
        view! {
            <li aria-current=is_current.then_some("step") style:flex-grow=share.to_string()>
                <strong data-tone=(tone != Tone::Idle).then(|| tone.name())>{title}</strong>
                {members(&machines)}
                <span class="muted">{detail}</span>
                {action.take_if(|_| is_current)}
            </li>
        }
        .into_any()
    };
    let picture = match &release.stages {
        Some(rollout) => {
            let boxes = stages::boxes(release, rollout, remaining_s).into_iter().map(stage);
            view! { <ol aria-label="Stages">{list(boxes)}</ol> }.into_any()
        }
        None => members(&stages::by_name(release)),
    };
    let key = |&(label, count): &(&'static str, u32)| {
        view! { <span><i data-cell=label></i>{tally(&[(label, count)])}</span> }.into_any()
    };
    view! {
        <div class="stages" data-testid="stages">{picture}</div>
        <p class="cell-key muted">{list(counts.iter().map(key))}</p>
    }
    .into_any()
}

pub fn errors(machines: &[ReleaseMachine]) -> AnyView {
    let groups = releases::error_groups(machines);
    let group = |(error, names): &(&str, Vec<String>)| {
        view! { <p><strong>{named(names)}</strong></p>{output(error)} }.into_any()
    };
    let more = groups.len().checked_sub(MAX_GROUPS).filter(|more| *more > 0);
    view! {
        <div class="errors" data-testid="release-errors">
            {list(groups.iter().take(MAX_GROUPS).map(group))}
            {more.map(|more| format!("… and {more} more; each machine's panel has its error"))}
        </div>
    }
    .into_any()
}

/// Renders the lines of an error or a command's output.
pub fn output(text: &str) -> AnyView {
    view! { <pre class="output">{text.lines().map(printable).collect::<Vec<_>>().join("\n")}</pre> }.into_any()
}

/// Renders the state and live version of a machine that deploys a name.
pub fn machine_row(machine: &ReleaseMachine) -> AnyView {
    view! {
        <tr>
            <th scope="row"><a class="name" href=route::machine(&machine.id)>{printable(&machine.name)}</a></th>
            <td>{state(machine)}</td>
            <td>{live_version(machine)}{drift(machine)}</td>
        </tr>
    }
    .into_any()
}

fn drift(machine: &ReleaseMachine) -> Option<AnyView> {
    let drift = printable(machine.drift.as_deref()?);
    Some(view! { " "<small class="drift" data-tone="wait">"drift: "{drift}</small> }.into_any())
}

/// Renders a link to a name's page that describes its rollout and drift, if it has either.
pub fn remark(release: &ReleaseOut) -> Option<AnyView> {
    let remark = release.remark()?;
    let tone = releases::status(release).tone.name();
    Some(
        view! { <a class="remark" data-testid="file-remark" data-tone=tone href=address(release)>{remark}</a> }
            .into_any(),
    )
}

fn state(machine: &ReleaseMachine) -> AnyView {
    marked_word(releases::machine_label(machine))
}

pub(super) fn marked_word(label: &'static str) -> AnyView {
    view! { <span class="cell-key"><span><i data-cell=label></i>{label}</span></span> }.into_any()
}

/// Renders the deployments of one machine, which each of `releases` lists. A name that is only `defined` has no version.
pub fn deployments(releases: &[ReleaseOut], defined: &[Definition]) -> AnyView {
    let place = |Definition { path, defined_in, .. }: &Definition| {
        view! { <p class="muted name">{printable(&format!("at {path} ({defined_in})"))}</p> }.into_any()
    };
    let is_unpublished = |it: &&Definition| releases.iter().all(|release| qualified(release) != it.name);
    let unpublished = |definition: &Definition| {
        let name = printable(&definition.name);
        view! { <li><span class="name">{name}</span><p class="muted">"not published yet"</p>{place(definition)}</li> }
            .into_any()
    };
    let item = |release: &ReleaseOut| {
        let machine = release.machines.first()?;
        let runs = format!("runs {}; the latest is v{}", live_version(machine), release.version);
        let error = machine.error.as_deref().map(output);
        let places = list(defined.iter().filter(|it| it.name == qualified(release)).map(place));
        Some(
            view! { <li>{link(release)}{state(machine)}<p class="muted">{runs}{drift(machine)}</p>{places}{error}</li> }
                .into_any(),
        )
    };
    view! {
        <div data-testid="machine-deployments" hidden=releases.is_empty() && defined.is_empty()>
            <h3>"Deployments"</h3>
            <ul class="rollouts">{list(releases.iter().filter_map(item).chain(defined.iter().filter(is_unpublished).map(unpublished)))}</ul>
        </div>
    }
    .into_any()
}
