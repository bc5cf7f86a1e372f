//! What the pages of a service and of a name share: the three summaries, the machines, and the restart.

use dashboard::releases::machines::{self, Entry, Machine};
use dashboard::views;
use grapevine_control::wire::facts::FleetFacts;
use grapevine_control::wire::service_status::ServiceStatus;
use leptos::prelude::*;
use shared::format::printable;

use crate::components::confirm::confirmed;
use crate::components::list_controls::{PAGE_ROWS, search_field, show_more};
use crate::components::reactive::{flag, keyed, memo, part, rows};
use crate::components::row_order::RowOrder;
use crate::refetch::Fetched;
use crate::session::Session;
use crate::{rest, tasks};

const RESTART_CONSEQUENCE: &str =
    "Its machines drain, reload and return in turns. The first failure blocks the others.";

pub(super) type Facts = Memo<Option<FleetFacts>>;

/// Each summary keeps its place, whatever it says.
pub(super) fn summaries(facts: Facts, operation: AnyView) -> AnyView {
    view! {
        <div class="summaries" data-testid="summaries" hidden=flag(move || facts.read().is_none())>
            <div data-testid="health"><h3>"Health"</h3>{part(move || facts.read().as_ref().map(views::facts::health))}</div>
            <div data-testid="runs"><h3>"Runs"</h3>{part(move || facts.read().as_ref().map(views::facts::runs))}</div>
            <div class="operation" data-testid="operation">{operation}</div>
        </div>
    }
    .into_any()
}

pub(super) fn machines(facts: Facts, all: Memo<Vec<Machine>>) -> AnyView {
    let search = RwSignal::new(String::new());
    let limit = RwSignal::new(PAGE_ROWS);
    let total = memo(move || machines::matching(&all.read(), &search.get()).len());
    let has_names = memo(move || facts.read().as_ref().is_some_and(FleetFacts::has_names));

    let order = RowOrder::of("table.fact-machines");
    let entries = move || {
        let mut entries = machines::entries(machines::matching(&all.read(), &search.get()), limit.get());
        order.apply(&mut entries, Entry::key);
        entries.into_iter().map(|entry| (entry.key(), entry)).collect()
    };
    view! {
        <section aria-labelledby="fact-machines-title" hidden=flag(move || facts.read().is_none())>
            <div class="title"><h3 id="fact-machines-title">"Machines"</h3>{search_field("Search machines", search)}</div>
            <table class="stacked fact-machines" data-testid="release-machines">
                <thead><tr>{views::table::headers(&views::facts::MACHINE_COLUMNS)}</tr></thead>
                <tbody>{keyed(entries, move |entry: &Entry| views::facts::entry(entry, has_names.get()))}</tbody>
            </table>
            {show_more(limit, total)}
        </section>
    }
    .into_any()
}

/// Offers to restart `service`, if the server would agree. Reports the result even if the user has left the page.
pub(super) fn restart(session: Session, service: Fetched<ServiceStatus>) -> AnyView {
    let offered = memo(move || service.map(|it| (it.may_restart && it.facts.restartable).then(|| it.name.clone()))?);
    let button = move |name: String| {
        let send = move || {
            let name = name.clone();
            if session.may_act() {
                tasks::spawn(async move {
                    let result = rest::services::restart(&session.user.get_untracked(), &name).await;
                    session.report(result, format!("Restarting {}.", printable(&name)));
                });
            }
        };
        confirmed("Restart".to_owned(), RESTART_CONSEQUENCE, Box::new(send))
    };
    rows(move || Vec::from_iter(offered.get()), String::clone, button).into_any()
}
