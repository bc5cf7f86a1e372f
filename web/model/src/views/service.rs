//! The history of a service.

use grapevine_control::wire::release_status::page_of;
use leptos::prelude::*;
use shared::format::printable;

use super::Age;
use super::list;
use super::releases::change;
use crate::releases::services::Change;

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
