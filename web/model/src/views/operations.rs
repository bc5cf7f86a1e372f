//! The list of the operations on an artifact or a service. The words are those of `grapevine history`.

use grapevine_control::wire::operation::Operation;
use leptos::prelude::*;
use shared::format::{age, printable};

use super::Age;
use super::facts::phrase;
use super::table::labelled_cell;
use crate::model::headline::capitalised;
use crate::releases::Line;

pub const COLUMNS: [&str; 5] = ["Change", "Started", "User", "Outcome", "Message"];

/// With `has_names`, the change names its artifact.
pub fn row(operation: &Operation, has_names: bool, age_s: Age) -> AnyView {
    let Operation { started_at, user, message, .. } = operation;
    let subject = message.as_deref().and_then(|message| message.lines().next()).map(printable);
    view! {
        <tr>
            <th scope="row">{capitalised(&operation.change(has_names))}</th>
            <td class="muted" title=started_at.clone()>{format!("{} ago", age(age_s(started_at)))}</td>
            {labelled_cell("by", user.as_deref().map(printable))}
            <td class="reason">{phrase(&Line::result(operation))}</td>
            <td class=if subject.is_some() { "reason" } else { "absent" }>
                <bdi title=message.as_deref().map(printable)>{subject.clone().unwrap_or_else(|| "–".to_owned())}</bdi>
            </td>
        </tr>
    }
    .into_any()
}
