//! The list of deployed names, and the parts of a name's page.

use grapevine_control::wire::deploy_report::Definition;
use grapevine_control::wire::operation::OperationState;
use grapevine_control::wire::release_status::{ReleaseMachine, ReleaseOut, page_of};
use grapevine_control::wire::releases::Note;
use grapevine_control::wire::service_status::ServiceStatus;
use leptos::prelude::*;
use shared::format::{age, printable};

use super::facts::{health_bar, lead, marked_word, phrase};
use super::table::headers;
use super::{Age, list, locks};
use crate::format::quoted;
use crate::releases::stages::{self, Remaining, StageBox};
use crate::releases::{self, Line, Tone, live_version, named, qualified};
use crate::route;

/// Above this number of machines, a bar replaces their cells.
const MAX_CELLS: usize = 64;
/// Above this number of machines, only a tooltip shows the name of a cell.
const MAX_LABELLED: usize = 16;
/// Groups of errors that a page shows.
const MAX_GROUPS: usize = 10;

/// `rows` come from [`row`] and [`service_row`].
pub fn table(rows: AnyView) -> AnyView {
    view! {
        <table class="stacked releases">
            <thead><tr>{headers(&["Name", "Health", "Runs", "Operation", "Last change"])}</tr></thead>
            <tbody>{rows}</tbody>
        </table>
    }
    .into_any()
}

/// Renders the row that precedes the names of a service. It has the locks of the artifacts that have no row of their own.
pub fn service_row(service: &str, status: Option<&ServiceStatus>, age_s: Age) -> AnyView {
    let unlisted = |status: &ServiceStatus| {
        let is_unpublished = |name: &str| status.names.iter().any(|it| it.name == name && it.id.is_none());
        locks::notices(status.facts.locks.iter().filter(|lock| is_unpublished(&lock.name)), true, age_s)
    };
    view! {
        <tr class="service" data-testid="service-row">
            <th scope="row" colspan="5">
                <span class="muted">"Service "</span><a class="name" href=route::service(service)>{printable(service)}</a>" "
                {status.map(|status| phrase(&Line::health(&status.facts)))}
                {status.map(unlisted)}
            </th>
        </tr>
    }
    .into_any()
}

/// `service` is the one that has no row of its own, because this name is all of it.
pub fn row(release: &ReleaseOut, service: Option<&String>, age_s: Age) -> AnyView {
    let facts = &release.facts;
    view! {
        <tr data-testid="release-row" class:member=service.is_none() && !release.services.is_empty()>
            <th scope="row">{link(release)}{kind(release, service)}</th>
            <td class="reason"><strong>{phrase(&Line::health(facts))}</strong>{health_bar(facts)}</td>
            <td data-label="Runs">{phrase(&Line::runs(facts))}</td>
            <td class="reason">{Line::operation(facts).as_ref().map(phrase)}{locks::notices(&facts.locks, false, age_s)}</td>
            <td class="reason">{change(&release.note, &release.changed_at, age_s)}</td>
        </tr>
    }
    .into_any()
}

/// Marks a fleet configuration, or the only artifact of a `service`.
pub fn kind(release: &ReleaseOut, service: Option<&String>) -> Option<AnyView> {
    let of_service = service.map(|name| format!("service {}", printable(name)));
    let kind = release.configuration.then(|| "fleet configuration".to_owned()).or(of_service)?;
    Some(view! { " "<small class="kind">{kind}</small> }.into_any())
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

/// Renders one large sentence, which is the operation until that has finished, and the other facts below it.
pub fn status(release: &ReleaseOut) -> AnyView {
    let facts = &release.facts;
    let health = Line::health(facts);
    let is_open = facts.operation.as_ref().is_some_and(|it| it.state <= OperationState::Aborted);
    let runs = Line { tone: Tone::Idle, text: format!("runs {}", facts.describe_runs()) };

    let operation = if is_open { Line::operation(facts) } else { None };
    let (first, second) = match (releases::extent_of_abort(release), operation) {
        (Some(extent), Some(operation)) => (Line { tone: Tone::Idle, text: extent }, vec![operation, health]),
        (None, Some(operation)) => (operation, vec![health, runs]),
        (_, None) => (health, vec![runs]),
    };
    view! { {lead(&first)}<p class="phrases">{list(second.iter().map(phrase))}</p> }.into_any()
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

/// Suggests the command that lists the `entries` which a page leaves out. `name` is `OWNER/NAME`, or that of a service.
pub fn older_hint(name: &str, entries: &'static str) -> AnyView {
    let command = format!("grapevine history {}", quoted(&printable(name)));
    view! { <p class="muted"><code>{command}</code>" lists older "{entries}"."</p> }.into_any()
}

fn bar(counts: &[(&'static str, u32)]) -> AnyView {
    let part = |&(label, count): &(&'static str, u32)| {
        view! { <i data-cell=label style:flex-grow=count.to_string()></i> }.into_any()
    };
    view! { <div class="fleet-cells merged" aria-hidden="true">{list(counts.iter().map(part))}</div> }.into_any()
}

/// Renders a link for each machine, or a bar if there are many.
fn members(machines: &[&ReleaseMachine]) -> AnyView {
    if machines.len() > MAX_CELLS {
        return bar(&stages::counts(machines));
    }
    let cell = |machine: &&ReleaseMachine| {
        let name = printable(&machine.name);
        let state = machine.facts.word();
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

/// Renders the stages of the rollout, if there is one.
pub fn stages(release: &ReleaseOut, remaining_s: Remaining) -> Option<AnyView> {
    let stage = |StageBox { title, tone, is_current, machines, detail }: StageBox<'_>| {
        let share = machines.len().clamp(1, MAX_LABELLED);
        view! {
            <li aria-current=is_current.then_some("step") style:flex-grow=share.to_string()>
                <strong data-tone=(tone != Tone::Idle).then(|| tone.name())>{title}</strong>
                {members(&machines)}
                <span class="muted">{detail}</span>
            </li>
        }
        .into_any()
    };
    let boxes = stages::boxes(release, release.stages.as_ref()?, remaining_s).into_iter().map(stage);
    Some(view! { <div class="stages" data-testid="stages"><ol aria-label="Stages">{list(boxes)}</ol></div> }.into_any())
}

/// Renders the errors of the machines, and those of a start that has yet to fail.
pub fn errors(machines: &[ReleaseMachine]) -> AnyView {
    let groups = releases::error_groups(machines);
    let group = |(error, names): &(&str, Vec<String>)| {
        view! { <p><strong>{named(names)}</strong></p>{output(error)} }.into_any()
    };
    let late = machines.iter().filter(|it| it.facts.activity.seconds_left.is_some()).take(MAX_GROUPS).map(|it| {
        view! { <p><strong>{printable(&it.name)}</strong>" "<span data-tone="wait">{it.facts.activity.describe()}</span></p> }.into_any()
    });
    let more = groups.len().checked_sub(MAX_GROUPS).filter(|more| *more > 0);
    view! {
        <div class="errors" data-testid="release-errors">
            {list(late)}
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

fn drift(machine: &ReleaseMachine) -> Option<AnyView> {
    let drift = printable(machine.drift.as_deref()?);
    Some(view! { " "<small class="drift" data-tone="wait">"drift: "{drift}</small> }.into_any())
}

/// Renders a link to a name's page that describes its rollout and drift, if it has either.
pub fn remark(release: &ReleaseOut) -> Option<AnyView> {
    let remark = release.remark()?;
    let tone = Tone::from(release.facts.level()).name();
    Some(
        view! { <a class="remark" data-testid="file-remark" data-tone=tone href=address(release)>{remark}</a> }
            .into_any(),
    )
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
            view! { <li>{link(release)}{marked_word(machine.facts.word())}<p class="muted">{runs}{drift(machine)}</p>{places}{error}</li> }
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
