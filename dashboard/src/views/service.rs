//! The parts of a service's page.

use grapevine_control::wire::release_status::page_of;
use grapevine_control::wire::service_status::{RestartState, ServiceMachine, ServiceName, ServiceStatus};
use grapevine_control::wire::verdict::VerdictState;
use leptos::prelude::*;
use shared::format::{age, counted, printable};

use super::list;
use super::releases::{Age, change, marked_word};
use super::table::headers;
use crate::model::headline::joined;
use crate::releases::services::Change;
use crate::releases::{Status, blockage};
use crate::route;

pub fn status(service: &ServiceStatus, age_s: Age) -> AnyView {
    let status = Status::of(&service.verdict);
    let restart = service.restarted_at.as_deref().map(|time| {
        let parts = service.machines.iter().filter_map(|machine| machine.restart);
        let done = parts.clone().filter(|state| *state == RestartState::Done).count();
        format!(
            "Restart ordered {} ago, done on {done} of {}",
            age(age_s(time)),
            counted(parts.count() as u64, "machine")
        )
    });
    view! {
        <p class="lead" data-tone=status.tone.name()>{status.marked()}</p>
        <p class="muted">{joined([Some(status.detail.clone()), restart])}</p>
    }
    .into_any()
}

pub fn machine_headers(names: &[ServiceName]) -> AnyView {
    let header = |ServiceName { name, version, .. }: &ServiceName| {
        let latest = version.map_or_else(|| "not published".to_owned(), |version| format!("latest v{version}"));
        let href = version.map(|_| page_of(name));
        view! { <th scope="col"><a class="name" href=href>{printable(name)}</a>" "<small>{latest}</small></th> }
            .into_any()
    };
    (headers(&["Machine", "State"]), list(names.iter().map(header)), headers(&["Details"])).into_any()
}

pub fn machine_row(machine: &ServiceMachine, names: &[ServiceName]) -> AnyView {
    let cell = |ServiceName { name, version, .. }: &ServiceName| {
        let (tone, runs) = match machine.runs.iter().find(|it| it.name == *name) {
            Some(it) if it.candidate && machine.state != VerdictState::Live => {
                (Some("new"), format!("v{} candidate", it.version))
            }
            Some(it) => ((Some(it.version) != *version).then_some("wait"), format!("v{}", it.version)),
            None => (None, "–".to_owned()),
        };
        view! { <td data-label=printable(name) data-tone=tone>{runs}</td> }.into_any()
    };

    let held = (machine.held && machine.state != VerdictState::Held).then(|| "held".to_owned());
    let restart = (machine.restart == Some(RestartState::Waiting)).then(|| "has yet to restart".to_owned());
    let detail = match &machine.wait {
        Some(wait) if machine.state > VerdictState::Unhealthy => Some(blockage::describe(wait)),
        Some(_) | None => machine.detail.as_deref().map(printable),
    };
    view! {
        <tr data-testid="service-machine">
            <th scope="row"><a class="name" href=route::machine(&machine.id)>{printable(&machine.name)}</a></th>
            <td>{marked_word(machine.state.word())}</td>
            {list(names.iter().map(cell))}
            <td class="reason muted">{joined([held, detail, restart])}</td>
        </tr>
    }
    .into_any()
}

pub fn change_row(
    Change { members, is_candidate, at, note, outcome: (tone, outcome) }: &Change,
    age_s: Age,
) -> AnyView {
    let kind = if *is_candidate { " candidate" } else { "" };
    let member = |(name, version): &(String, u64)| {
        view! { <div><a class="name" href=page_of(name)>{printable(name)}</a>{format!(" v{version}{kind}")}</div> }
            .into_any()
    };
    view! {
        <tr data-testid="service-change">
            <th scope="row">{list(members.iter().map(member))}</th>
            <td class="reason">{change(note, at, age_s)}</td>
            <td class="reason" data-tone=tone.name()>{outcome.clone()}</td>
        </tr>
    }
    .into_any()
}
