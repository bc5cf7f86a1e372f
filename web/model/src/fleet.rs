//! Searches and orders the rows of the machine and delivery tables.

use grapevine_control::wire::delivery::{DeliveryMachine, DeliveryOut};
use grapevine_control::wire::machine::MachineOut;
use grapevine_control::wire::order::DrainOut;
use grapevine_control::wire::turn::HoldOut;
use shared::format::printable;
use shared::wire::fleet::{MachineCondition, MachineState};
use shared::wire::labels::Labels;

use crate::format::natural;
use crate::model::Model;

/// Shorter searches, such as `db` or `01`, would match unrelated IDs.
const MIN_ID_PREFIX: usize = 6;
/// The displayed state of a machine that a restarted server still expects, and the condition that marks it.
pub(crate) const RECONNECTING: &str = "reconnecting";

/// Shows holds and drains as conditions, and adds what only the event stream knows: undelivered changes, and machines that
/// are reconnecting.
pub fn annotated(model: &Model, mut machines: Vec<MachineOut>) -> Vec<MachineOut> {
    let held_up = model.held_up_changes();
    for machine in &mut machines {
        machine.files_behind = machine.files_behind.map(|behind| behind.max(held_up));
        if let Some(HoldOut { since, message, .. }) = &machine.hold {
            let detail = message.clone().unwrap_or_else(|| format!("since {since}"));
            machine.conditions.push(MachineCondition { name: "held".to_owned(), detail });
        }
        if let Some(DrainOut { state, since, user, error, .. }) = &machine.drain {
            let user = user.as_ref().map(|user| format!(" by {user}")).unwrap_or_default();
            let detail = error.clone().unwrap_or_else(|| format!("ordered{user} at {since}"));
            machine.conditions.push(MachineCondition { name: state.word().to_owned(), detail });
        }
        if machine.state == MachineState::Offline && machine.addr.is_some() && model.awaits_machines() {
            let detail = "the server has just started and is waiting for this machine's report".to_owned();
            machine.conditions.push(MachineCondition { name: RECONNECTING.to_owned(), detail });
        }
    }
    machines
}

pub(crate) fn condition_name(code: &str) -> String {
    printable(code).replace('_', " ")
}

pub(crate) fn is_reconnecting(machine: &MachineOut) -> bool {
    machine.state == MachineState::Offline && machine.conditions.iter().any(|condition| condition.name == RECONNECTING)
}

/// Returns whether the state filter selects `machine`.
pub(crate) fn is_in_state(machine: &MachineOut, state: Option<MachineState>) -> bool {
    state.is_none_or(|state| state == machine.state && !is_reconnecting(machine))
}

/// An empty `zone` means any.
pub(crate) fn is_in_zone(machine: &MachineOut, zone: &str) -> bool {
    zone.is_empty() || machine.zone.as_ref().is_some_and(|own| own.to_string() == zone)
}

/// Returns the machines in `state` and `zone` whose name, address, version or ID matches `search`, with problems first. An
/// empty `zone` means any. A search such as `role=db,env=prod` finds the machines with those labels.
pub fn matching<'a>(
    all: &'a [MachineOut],
    search: &str,
    state: Option<MachineState>,
    zone: &str,
) -> Vec<&'a MachineOut> {
    let selector = search.parse::<Labels>().ok();
    let search = fold(search.trim());
    let is_match = |machine: &&MachineOut| {
        if let Some(selector) = &selector {
            return machine.labels.has_all(selector);
        }
        fold(&machine.name).contains(&search)
            || machine.addr.is_some_and(|addr| addr.to_string().starts_with(&search))
            || machine.version.as_ref().is_some_and(|version| version.starts_with(&search))
            || (search.len() >= MIN_ID_PREFIX && machine.id.to_string().starts_with(&search))
    };
    let mut rows: Vec<_> = all.iter().filter(|machine| is_in_state(machine, state)).filter(is_match).collect();
    rows.retain(|machine| is_in_zone(machine, zone));
    // Being behind does not affect the order, because rows would move during every healthy delivery.
    rows.sort_by_cached_key(|machine| {
        let is_calm = machine.conditions.is_empty() && machine.rejected_updates == 0;
        (machine.files_failed == 0, machine.state, is_calm, natural(&machine.name))
    });
    rows
}

/// Returns the machines whose name or state matches `search`, the most urgent state first.
pub fn matching_delivery_rows<'a>(delivery: &'a DeliveryOut, search: &str) -> Vec<&'a DeliveryMachine> {
    let search = fold(search.trim());
    let is_match =
        |row: &&DeliveryMachine| fold(&row.name).contains(&search) || row.state.to_string().starts_with(&search);
    let mut rows: Vec<_> = delivery.machines.iter().filter(is_match).collect();
    rows.sort_by_cached_key(|row| (row.state, natural(&row.name)));
    rows
}

/// Returns a search key that ignores case and Unicode normalisation form, like the server's search.
pub(crate) fn fold(text: &str) -> String {
    if text.is_ascii() { text.to_ascii_lowercase() } else { fold_unicode(text).replace('ς', "σ") }
}

/// Uses the browser's Unicode tables, which keeps them out of the download.
#[cfg(target_family = "wasm")]
fn fold_unicode(text: &str) -> String {
    js_sys::JsString::from(text).to_lower_case().to_upper_case().to_lower_case().normalize("NFC").into()
}

#[cfg(not(target_family = "wasm"))]
fn fold_unicode(text: &str) -> String {
    use unicode_normalization::UnicodeNormalization as _;
    text.to_lowercase().to_uppercase().to_lowercase().nfc().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn names(search: &str, state: Option<MachineState>) -> Vec<String> {
        let machine = |(id, name, state, failed): (&str, &str, &str, u32)| {
            let machine = json!({
                "id": id.repeat(32), "name": name, "state": state, "addr": format!("10.0.0.{failed}:9001"),
                "local": false, "legacy": false, "ephemeral": false, "stores_content": true, "files_failed": failed,
                "neighbours": [], "conditions": [],
            });
            serde_json::from_str(&machine.to_string()).unwrap()
        };
        let all = [
            ("01", "DB-1", "online", 0),
            ("02", "db-2", "stopped", 0),
            ("db", "web-1", "offline", 0),
            ("04", "web-2", "online", 1),
        ];
        matching(&all.map(machine), search, state, "").iter().map(|machine| machine.name.clone()).collect()
    }

    #[test]
    fn search_ignores_case_and_normalisation_form() {
        assert_eq!(fold("BU\u{308}RO-1"), fold("büro-1"));
    }

    #[test]
    fn machines_with_problems_come_first() {
        assert_eq!(names("", None), ["web-2", "web-1", "db-2", "DB-1"]);
    }

    #[test]
    fn search_matches_name_address_or_id_within_the_state() {
        assert_eq!(names(" Db ", None), ["db-2", "DB-1"]);
        assert_eq!(names("db", Some(MachineState::Online)), ["DB-1"]);
        assert_eq!(names("dbdbdb", None), ["web-1"]);
        assert_eq!(names("10.0.0.1", None), ["web-2"]);
    }
}
